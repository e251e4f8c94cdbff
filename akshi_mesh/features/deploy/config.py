"""The [deploy] section of runtime.toml, which applies to agents deployed by other nodes."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DeployConfig:
    """[deploy]: the rules for agents that other nodes deploy here."""

    #: Enable [labels](#agentslabels) for every agent that is
    #: [deployed](../howto/sites.md#deploy-an-agent) here. Existing agents get them with their next
    #: version.
    require_labels: bool = False


SECTIONS: Final = {"deploy": DeployConfig}
