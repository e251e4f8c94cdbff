"""Addresses that this machine gets only after the node has started, such as one of a VPN at boot.

A person at a terminal learns at once that the machine lacks an address. A service goes on, and is
reached there when the address comes.
"""

import errno
import socket
import sys
from contextvars import ContextVar
from typing import Final

MAY_COME_LATE: Final = ContextVar("may_come_late", default=False)  # set before the loop starts
_IP_FREEBIND: Final = 15  # ip(7); it holds for IPv6, too


def is_missing(host: str) -> bool:
    """Return whether this machine has no address `host` now. Looking up a name blocks."""
    try:
        family, kind, _, _, place = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as trial:
            trial.bind(place)
    except (OSError, UnicodeError):
        return True
    return False


def bind_or_await(listener: socket.socket, host: str, port: int) -> bool:
    """Bind `listener` to an IP address, and return False if that has still to come.

    Raises:
        OSError: as `socket.bind`.
    """
    try:
        listener.bind((host, port))
    except OSError as failure:
        may_await = MAY_COME_LATE.get() and sys.platform == "linux"
        if failure.errno != errno.EADDRNOTAVAIL or not may_await:
            raise
        listener.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        listener.bind((host, port))
        return False
    return True
