"""The [deploy] section of runtime.toml, which applies to agents deployed by other nodes."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DeployConfig:
    """[deploy]: `require_labels` turns on information flow labels for agents deployed here."""

    require_labels: bool = False


SECTIONS: Final = {"deploy": DeployConfig}
