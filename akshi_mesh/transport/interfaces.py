"""Ask the kernel for the addresses of this machine. Nothing here sends a packet."""

import errno
import fcntl
import re
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Address, IPv6Interface, ip_address, ip_interface
from pathlib import Path
from typing import Final, NamedTuple

from akshi_mesh.transport.address import Address

ADDRESSES_MAX: Final = 4  # as many as an invitation and an address record hold
_WILDCARDS: Final = {"0.0.0.0": (4,), "::": (6,), "": (4, 6)}  # noqa: S104 - only compared
# Addresses for documentation (RFC 5737, RFC 3849): the default route leads there.
_ELSEWHERE: Final = {4: (socket.AF_INET, "192.0.2.1"), 6: (socket.AF_INET6, "2001:db8::1")}
# Interfaces that lead only to containers or virtual machines, as their programs name them.
_FOR_GUESTS: Final = re.compile(
    r"br-[0-9a-f]{12}$|bridge1[0-9][0-9]$|docker|podman|cni|veth|virbr|lx[cd]br|incusbr|mpqemubr"
    r"|flannel|cali|cilium|kube-|vmnet|vboxnet"
)
_SIOCGIFFLAGS: Final = 0x8913  # netdevice(7), as are the next three
_IFREQ: Final = struct.Struct("16sH22x")
_IFF_POINTOPOINT: Final = 0x10
_IFF_RUNNING: Final = 0x40
_IPV6_TABLE: Final = Path("/proc/net/if_inet6")
_IFA_F_PASSING: Final = 0x01 | 0x08 | 0x20  # temporary, a duplicate, deprecated (linux/if_addr.h)


class _Assigned(NamedTuple):
    interface: str
    ip: IPv4Interface | IPv6Interface
    is_tunnel: bool


def reached_at(bound: Address) -> tuple[Address, ...]:
    """Return the addresses at which other machines may reach a listener at `bound`.

    For a wildcard, these are addresses in its families, one for each real network and each VPN. The
    best of each family come first: that of the default route, unless it leads into a tunnel.
    """
    if bound.host not in _WILDCARDS:
        return (bound,)
    assigned = list(_assigned())
    families = [_hosts(version, assigned) for version in _WILDCARDS[bound.host]]
    best = [host for hosts in families for host in hosts[:1]]
    others = [host for hosts in families for host in hosts[1:]]
    return tuple(Address(host, bound.port) for host in (*best, *others)[:ADDRESSES_MAX])


def own_networks() -> frozenset[IPv4Interface | IPv6Interface]:
    """Return the addresses of this machine in its local networks, each with its prefix."""
    return frozenset(one.ip for one in _assigned() if not (one.is_tunnel or _is_for_guests(one)))


def is_gone(host: str) -> bool:
    """Return True if this machine has lost the IP address `host`."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as trial:
            trial.bind((host, 0))
    except OSError as failure:
        return failure.errno == errno.EADDRNOTAVAIL
    return False


def _hosts(version: int, assigned: list[_Assigned]) -> list[str]:
    """Return one address of this family for each network of this machine, the best first."""
    routed = _routed(version)
    passing = _passing() if version == 6 else set()
    family = [one for one in assigned if one.ip.version == version]
    outward = {one.interface for one in family if str(one.ip.ip) == routed}
    real = [one for one in family if one.interface in outward or not _is_for_guests(one)]
    real.sort(
        key=lambda one: (
            one.is_tunnel,
            one.interface not in outward,
            str(one.ip.ip) in passing,
            str(one.ip.ip) != routed,
        )
    )
    by_network: dict[object, str] = {}
    for one in real:
        by_network.setdefault(one.ip.network, str(one.ip.ip))
    return list(by_network.values()) or ([routed] if routed else [])


def _is_for_guests(one: _Assigned) -> bool:
    return _FOR_GUESTS.match(one.interface) is not None


def _routed(version: int) -> str | None:
    """Return the address from which this machine reaches others; None without a default route."""
    family, elsewhere = _ELSEWHERE[version]
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((elsewhere, 9))  # finds the route
        host: str = probe.getsockname()[0]
        return None if ip_address(host).is_link_local else host
    return None


def _assigned() -> Iterator[_Assigned]:
    """Yield the addresses that other machines could use, of the interfaces that work."""
    from ifaddr import get_adapters  # a node that listens on loopback does not need it

    with suppress(OSError):  # a filter of system calls may refuse the question
        for adapter in get_adapters():
            flags = _flags(adapter.name)
            for entry in adapter.ips if flags & _IFF_RUNNING else ():
                host = entry.ip if isinstance(entry.ip, str) else entry.ip[0]
                ip = ip_interface(f"{host}/{entry.network_prefix}")
                if not (ip.ip.is_loopback or ip.ip.is_link_local):
                    yield _Assigned(adapter.name, ip, bool(flags & _IFF_POINTOPOINT))


def _flags(interface: str) -> int:
    """Return the flags of an interface; it counts as running if they are not known."""
    if sys.platform == "linux":
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            answer = fcntl.ioctl(any_socket, _SIOCGIFFLAGS, _IFREQ.pack(interface.encode(), 0))
            return int(_IFREQ.unpack(answer)[1])
    return _IFF_RUNNING | (_IFF_POINTOPOINT if interface.startswith("utun") else 0)


def _passing() -> set[str]:
    """Return the IPv6 addresses that end within days, such as those for privacy (RFC 8981)."""
    try:
        rows = [line.split() for line in _IPV6_TABLE.read_text(encoding="utf-8").splitlines()]
    except (OSError, UnicodeError):
        return set()
    return {str(IPv6Address(int(row[0], 16))) for row in rows if int(row[4], 16) & _IFA_F_PASSING}
