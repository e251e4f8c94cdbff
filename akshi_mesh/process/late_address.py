"""Bind to addresses that appear after the node has started, such as a VPN address at boot.

An interactive start reports a missing address immediately. A service binds it anyway, and becomes
reachable once the address is assigned.
"""

import errno
import socket
import sys
from contextvars import ContextVar
from typing import Final

MAY_COME_LATE: Final = ContextVar("may_come_late", default=False)  # set before the loop starts
_IP_FREEBIND: Final = 15  # see ip(7); also applies to IPv6


def is_missing(host: str) -> bool:
    """Return whether `host` is not currently an address of this machine. May block on DNS."""
    try:
        family, kind, _, _, place = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as trial:
            trial.bind(place)
    except OSError, UnicodeError:
        return True
    return False


def bind_or_await(listener: socket.socket, host: str, port: int) -> bool:
    """Bind `listener` to an IP address, and return whether this machine has that address yet.

    On Linux, if the context variable `MAY_COME_LATE` is true, IP_FREEBIND is used to bind an
    address that is not assigned yet. The socket starts receiving connections once it is assigned.

    Raises:
        OSError: The address could not be bound.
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
