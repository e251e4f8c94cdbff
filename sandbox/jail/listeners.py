"""Set up a native agent's network: a private loopback interface on which the node listens.

A socket stays in the network namespace where it was created, no matter who holds it. The launcher
therefore creates the listeners in the program's namespace, and passes them to the node. No proxy
runs inside the jail, and the program inherits no descriptors.

Import this module before changing the root directory, which hides the standard library.
"""

import array  # noqa: F401 - `send_fds` of Python 3.14 imports it when it is called
import fcntl
import socket
import struct
from collections.abc import Sequence
from typing import Final

NAME_SERVER: Final = "127.0.0.1"
NAME_PORT: Final = 53
_BACKLOG: Final = 64
_SIOCSIFFLAGS: Final = 0x8914
_IFF_UP: Final = 1


def send_sockets(channel: int, ports: Sequence[int]) -> None:
    """Create sockets inside the jail's network namespace, and pass them to the node.

    This brings up the loopback interface, and sends these sockets over the Unix socket `channel`: a
    UDP socket for DNS, a TCP socket for connecting to the program, and a listener for each of
    `ports`. It needs Linux capabilities in the namespace, and closes `channel`.
    """
    sockets = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM)]
    fcntl.ioctl(sockets[0], _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))
    sockets[0].bind((NAME_SERVER, NAME_PORT))
    sockets.append(socket.socket(socket.AF_INET, socket.SOCK_STREAM))
    sockets += [socket.create_server(("0.0.0.0", port), backlog=_BACKLOG) for port in ports]  # noqa: S104 - private network
    with socket.socket(fileno=channel) as out:
        socket.send_fds(out, [b"s"], [sock.fileno() for sock in sockets])
    for sock in sockets:
        sock.close()
