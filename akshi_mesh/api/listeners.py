"""Find out which local user owns the other end of a TCP connection.

While a node is stopped, any user can listen on its port, and a client without TLS would send its
token to that user. Linux lists the owner of every socket (see proc_net(5)), so the client can check
before it sends anything.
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
ROOT: Final = 0  # root's UID; root can read the token anyway


def check_listener(connected: socket.socket) -> None:
    """Raise PermissionError if an unexpected user owns the other end of a loopback connection.

    The current user, root and the user in AKSHI_NODE_USER are accepted. Only Linux is checked.
    """
    if not TABLES[0].exists():
        return
    host, port = connected.getpeername()[:2]
    users = socket_owner_uids(_lines(), host, port, from_port=connected.getsockname()[1])
    if not users:
        raise PermissionError(
            "could not identify the local process that listens on this port; use https"
        )
    for name in strangers(users):
        why = f"user {name} is listening on this port and would receive the token"
        raise PermissionError(f"{why}; if that user runs the node, set {USER_VARIABLE}={name}")


def other_users_listening_on(host: str, port: int) -> list[str]:
    """Return the names of other local users who are listening on this address.

    Root and the user in the AKSHI_NODE_USER environment variable are trusted, and are not listed.
    """
    return strangers(socket_owner_uids(_lines(), host, port))


def strangers(users: Iterable[int]) -> list[str]:
    """Return the names of `users`, excluding root, the current user and AKSHI_NODE_USER."""
    names = sorted(map(_name, set(users) - {ROOT, os.geteuid()}))
    return [name for name in names if name != os.environ.get(USER_VARIABLE)]


def socket_owner_uids(
    lines: Iterable[str], host: str, port: int, *, from_port: int = 0
) -> set[int]:
    """Return the uids that own the server sockets at `host` and `port`.

    `lines` are rows of /proc/net/tcp. The result covers listening sockets, and the accepted
    connection from the client port `from_port`. Both are needed, because a listener may close after
    it accepts, and a connection has no owner until it is accepted.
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
        with suppress(FileNotFoundError):  # IPv6 is disabled, or this is not Linux.
            yield from table.read_text(encoding="ascii").splitlines()


def _endpoint(text: str) -> tuple[IPv4Address | IPv6Address, int]:
    """Parse a /proc address such as 0100007F:0C8B, whose 32-bit words are in host byte order."""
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
