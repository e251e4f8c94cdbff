"""Notice that a native agent has closed a connection on which it was waiting for a response.

Reading from the socket cannot show this. The request may be followed by unread data, such as a TLS
alert or the next request, so we ask epoll for the end of the stream (EPOLLRDHUP) instead.

The end of the stream is not enough either. Some clients, such as netcat, close only their sending
side and still read the response, and TCP reports both cases with the same FIN. The difference only
appears when we send something, because a closed socket answers with a reset. We therefore send one
byte of urgent data, which a client that is still reading never sees: `recv` skips it.
"""

import os
import select
import socket
from contextlib import suppress

import trio


class HangupWatch:
    """Watches one connection. `is_relayed` means that it passes through a microVM's relay.

    The relay passes on a FIN but never a reset, so there the end of the stream counts as a close.
    """

    def __init__(self, connected: trio.socket.SocketType, *, is_relayed: bool) -> None:
        self._connected = connected
        self._is_relayed = is_relayed
        self._has_probed = False

    async def wait_closed(self) -> None:
        """Return once the connection is closed. Raises OSError if the node has no descriptors."""
        if self._connected.fileno() < 0:  # the server closed it after a failed write
            return
        # Epoll forgets a descriptor that is closed, and the server may close its own at any time.
        with socket.socket(fileno=os.dup(self._connected.fileno())) as own, select.epoll() as epoll:
            epoll.register(own, select.EPOLLRDHUP)
            await trio.lowlevel.wait_readable(epoll.fileno())
            if self._is_relayed:
                return
            if not self._has_probed:  # a second urgent byte could turn the first into normal data
                self._has_probed = True
                with suppress(OSError):  # the connection is reset already
                    own.send(b"\0", socket.MSG_OOB | socket.MSG_DONTWAIT)
            epoll.modify(own, select.EPOLLHUP)
            await trio.lowlevel.wait_readable(epoll.fileno())
