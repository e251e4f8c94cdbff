"""[discovery] in runtime.toml: where a node looks for its peers, and can be found by them."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DiscoveryConfig:
    """[discovery]: the ways to find trusted peers whose address has changed.

    `lan` announces this node on the local network, and finds peers there. Everybody on the local
    network then sees the DID of this node. `peers` tells the addresses of this node to its trusted
    peers, and asks them for those of others.
    """

    lan: bool = False
    peers: bool = False


SECTIONS: Final = {"discovery": DiscoveryConfig}


def lan_hint(*, is_on: bool) -> str:
    """Return how two nodes get to find each other; `is_on` if this one has `lan` already."""
    where = "on the other machine, too" if is_on else "on both machines"
    return f"to find it on the local network, write [discovery] lan = true {where}, and reload"
