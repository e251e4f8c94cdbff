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
# Documentation addresses (RFC 5737, RFC 3849), used to look up the default route.
_ELSEWHERE: Final = {4: (socket.AF_INET, "192.0.2.1"), 6: (socket.AF_INET6, "2001:db8::1")}
# Conventional names of interfaces that only lead to containers or virtual machines.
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
    """Return the addresses at which other machines may reach a listener bound to `bound`.

    If `bound` is a wildcard address, the result has this machine's address on each physical network
    or VPN. The preferred IPv4 and IPv6 addresses come first. Physical networks are preferred over
    tunnels, and then the default route's interface over others.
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
    return frozenset(
        entry.ip for entry in _assigned() if not (entry.is_tunnel or _is_for_guests(entry))
    )


def is_gone(host: str) -> bool:
    """Return True if this machine has lost the IP address `host`."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as trial:
            trial.bind((host, 0))
    except OSError as failure:
        return failure.errno == errno.EADDRNOTAVAIL
    return False


def _hosts(version: int, assigned: list[_Assigned]) -> list[str]:
    """Return this machine's address on each of its networks, for IP `version` 4 or 6.

    Physical networks come before tunnels, and the default route's interface is preferred.
    """
    routed = _routed(version)
    temporary = _passing() if version == 6 else set()
    family = [entry for entry in assigned if entry.ip.version == version]
    outward = {entry.interface for entry in family if str(entry.ip.ip) == routed}
    real = [entry for entry in family if entry.interface in outward or not _is_for_guests(entry)]
    real.sort(
        key=lambda entry: (
            entry.is_tunnel,
            entry.interface not in outward,
            str(entry.ip.ip) in temporary,
            str(entry.ip.ip) != routed,
        )
    )
    by_network: dict[object, str] = {}
    for entry in real:
        by_network.setdefault(entry.ip.network, str(entry.ip.ip))
    return list(by_network.values()) or ([routed] if routed else [])


def _is_for_guests(entry: _Assigned) -> bool:
    return _FOR_GUESTS.match(entry.interface) is not None


def _routed(version: int) -> str | None:
    """Return the source address of the default route, or None if there is none."""
    family, elsewhere = _ELSEWHERE[version]
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((elsewhere, 9))  # finds the route
        host: str = probe.getsockname()[0]
        return None if ip_address(host).is_link_local else host
    return None


def _assigned() -> Iterator[_Assigned]:
    """Yield the addresses of running interfaces, except loopback and link-local ones."""
    from ifaddr import get_adapters  # a node that listens on loopback does not need it

    with suppress(OSError):  # a seccomp filter may block the query
        for adapter in get_adapters():
            flags = _flags(adapter.name)
            for entry in adapter.ips if flags & _IFF_RUNNING else ():
                host = entry.ip if isinstance(entry.ip, str) else entry.ip[0]
                ip = ip_interface(f"{host}/{entry.network_prefix}")
                if not (ip.ip.is_loopback or ip.ip.is_link_local):
                    yield _Assigned(adapter.name, ip, bool(flags & _IFF_POINTOPOINT))


def _flags(interface: str) -> int:
    """Return a network interface's IFF_* flags. If they cannot be read, assume that it is up."""
    if sys.platform == "linux":
        with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            answer = fcntl.ioctl(any_socket, _SIOCGIFFLAGS, _IFREQ.pack(interface.encode(), 0))
            return int(_IFREQ.unpack(answer)[1])
    return _IFF_RUNNING | (_IFF_POINTOPOINT if interface.startswith("utun") else 0)


def _passing() -> set[str]:
    """Return the short-lived IPv6 addresses, such as privacy addresses (RFC 8981)."""
    try:
        rows = [line.split() for line in _IPV6_TABLE.read_text(encoding="utf-8").splitlines()]
    except OSError, UnicodeError:
        return set()
    return {str(IPv6Address(int(row[0], 16))) for row in rows if int(row[4], 16) & _IFA_F_PASSING}
