"""[deploy] in runtime.toml: what holds for all agents that other nodes put here."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DeployConfig:
    """[deploy]: with `require_labels`, each deployment leaves its agent with [agents.labels]."""

    require_labels: bool = False


SECTIONS: Final = {"deploy": DeployConfig}
