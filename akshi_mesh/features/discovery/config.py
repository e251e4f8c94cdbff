"""The [discovery] section of runtime.toml, which controls how peers find each other."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class DiscoveryConfig:
    """[discovery]: how to find trusted peers whose address has changed."""

    #: Announce this node with mDNS, and [find trusted peers](connections.md#address-discovery) on
    #: the local IPv4 network.
    lan: bool = False
    #: Exchange [address records](../spec/addresses.md) through trusted peers.
    peers: bool = False


SECTIONS: Final = {"discovery": DiscoveryConfig}


def lan_hint(*, is_on: bool) -> str:
    """Return a hint that explains how to enable LAN discovery.

    `is_on` is True if LAN discovery is already enabled on this node.
    """
    where = "on the other machine as well" if is_on else "on both machines"
    return f"to find the peer on the local network, set [discovery] lan = true {where}, and reload"
