"""[embeddings] and [quota] of runtime.toml: the search by meaning, and the size of journals."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.model import Config
from akshi_mesh.config.section import Directory, Section
from identity.cbor import Between
from sync.journal.quota import QUOTA_MB_DEFAULT


@dataclass(frozen=True, slots=True)
class EmbeddingsConfig:
    """[embeddings]: the directory of a model for search by meaning; None for the built-in one."""

    model_path: Annotated[str | None, Directory()] = None


@dataclass(frozen=True, slots=True)
class QuotaConfig:
    """[quota]: the MiB of journal entries that each other node and each own agent may store."""

    journal_mb: Annotated[int, Between(1, 1 << 20)] = QUOTA_MB_DEFAULT


SECTIONS: Final = {"embeddings": EmbeddingsConfig, "quota": QuotaConfig}


def check(root: Section, config: Config) -> None:
    """Report a section that names no model."""
    if "embeddings" in root and config.section(EmbeddingsConfig).model_path is None:
        root.wrong("embeddings", why="[embeddings] needs a 'model_path'")
