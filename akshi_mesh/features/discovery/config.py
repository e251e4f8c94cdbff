"""The [discovery] section of runtime.toml, which controls how peers find each other."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DiscoveryConfig:
    """[discovery]: how to find trusted peers whose address has changed.

    `lan` announces this node on the local network and looks for peers there, which reveals its DID
    to everyone on that network. `peers` shares this node's addresses with its trusted peers, and
    asks them for the addresses of others.
    """

    lan: bool = False
    peers: bool = False


SECTIONS: Final = {"discovery": DiscoveryConfig}


def lan_hint(*, is_on: bool) -> str:
    """Return a hint that explains how to enable LAN discovery.

    `is_on` is True if LAN discovery is already enabled on this node.
    """
    where = "on the other machine as well" if is_on else "on both machines"
    return f"to find the peer on the local network, set [discovery] lan = true {where}, and reload"
