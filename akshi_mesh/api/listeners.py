"""Find out which users of this machine have the other end of a TCP port.

While a node is stopped, any user can listen at its port. Without TLS, a program would give that
user its token. Linux lists each socket with its user (proc_net(5)), so a program can look first.
"""

import os
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

USER_VARIABLE: Final = "AKSHI_NODE_USER"
TABLES: Final = (Path("/proc/net/tcp"), Path("/proc/net/tcp6"))
ROOT: Final = 0  # can read the token anyway


def check_listener(connected: socket.socket) -> None:
    """Raise PermissionError unless a user whom we expect has the other end of a local connection.

    These are our own user, root, and the one in AKSHI_NODE_USER. Only Linux is checked.
    """
    if not TABLES[0].exists():
        return
    host, port = connected.getpeername()[:2]
    users = users_at(_lines(), host, port, from_port=connected.getsockname()[1])
    if not users:
        raise PermissionError("no process of this machine is known to listen there; use https")
    for name in strangers(users):
        why = f"the user {name} listens there, and would get the token"
        raise PermissionError(f"{why}; if that user runs the node, set {USER_VARIABLE}={name}")


def strangers_at(host: str, port: int) -> list[str]:
    """Return the names of the users who listen at this address, although nobody expects them."""
    return strangers(users_at(_lines(), host, port))


def strangers(users: Iterable[int]) -> list[str]:
    """Return the names of those users who are not expected to run a node for us."""
    names = sorted(map(_name, set(users) - {ROOT, os.geteuid()}))
    return [name for name in names if name != os.environ.get(USER_VARIABLE)]


def users_at(lines: Iterable[str], host: str, port: int, *, from_port: int = 0) -> set[int]:
    """Return the users who listen at an address, or have accepted a connection `from_port` there.

    Both count: a listener may close once it has accepted, and until then a connection has no user.
    """
    wanted = _plain(ip_address(host))
    hexadecimal = f":{port:04X} "
    users = set()
    for line in lines:
        if hexadecimal in line:
            _, local, remote, _, _, _, _, user, _, inode, *_ = line.split()
            (address, at), (_, other) = _endpoint(local), _endpoint(remote)
            is_there = at == port and (address == wanted or address.is_unspecified)
            if is_there and other in {0, from_port} and inode != "0":
                users.add(int(user))
    return users


def _lines() -> Iterator[str]:
    for table in TABLES:
        with suppress(FileNotFoundError):  # no IPv6, or no Linux
            yield from table.read_text(encoding="ascii").splitlines()


def _endpoint(text: str) -> tuple[IPv4Address | IPv6Address, int]:
    """Return an address and a port such as 0100007F:0C8B; each 32 bits are in the host's order."""
    digits, _, port = text.partition(":")
    words = (int(digits[at : at + 8], 16) for at in range(0, len(digits), 8))
    packed = b"".join(word.to_bytes(4, sys.byteorder) for word in words)
    return _plain(ip_address(packed)), int(port, 16)


def _plain(address: IPv4Address | IPv6Address) -> IPv4Address | IPv6Address:
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _name(user: int) -> str:
    import pwd  # not on Windows

    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)
