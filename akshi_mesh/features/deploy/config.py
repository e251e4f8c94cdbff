"""The [deploy] section of runtime.toml, which applies to agents deployed by other nodes."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DeployConfig:
    """The [deploy] section of runtime.toml.

    `require_labels` enables information flow labels ([agents.labels]) for every agent that another
    node deploys here.
    """

    require_labels: bool = False


SECTIONS: Final = {"deploy": DeployConfig}
