"""The [embeddings] and [quota] sections of runtime.toml: semantic search and journal size."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.model import Config
from akshi_mesh.config.section import Directory, Section
from identity.cbor import Between
from sync.journal.quota import QUOTA_MB_DEFAULT


@dataclass(frozen=True, slots=True)
class EmbeddingsConfig:
    """[embeddings]: the model directory for semantic search; None selects the built-in embedder."""

    #: A sentence encoder's directory, with `tokenizer.json` and `model.onnx`,
    #: `onnx/model_quantized.onnx` or `onnx/model.onnx`, in that order of preference. Default:
    #: required
    model_path: Annotated[str | None, Directory()] = None


@dataclass(frozen=True, slots=True)
class QuotaConfig:
    """[quota]: how many MiB of entries and files each peer and each local agent may store."""

    #: The MiB of journal entries to store per remote node, local agent and API client.
    journal_mb: Annotated[int, Between(1, 1 << 20)] = QUOTA_MB_DEFAULT
    #: The same for their files. It also applies to you. Default: ten times `journal_mb`
    files_mb: Annotated[int | None, Between(1, 1 << 30)] = None


SECTIONS: Final = {"embeddings": EmbeddingsConfig, "quota": QuotaConfig}


def check(root: Section, config: Config) -> None:
    """Report an [embeddings] section that has no `model_path`."""
    if "embeddings" in root and config.section(EmbeddingsConfig).model_path is None:
        root.wrong("embeddings", why="[embeddings] needs a 'model_path'")
