"""Listen on a Unix socket for a reverse proxy.

While the node is stopped, another user could bind its TCP port and receive paired browsers' cookies
from the proxy. A socket in the owner's directory cannot be hijacked this way.
"""

import os
import socket
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.gateways.listen import BACKLOG


@contextmanager
def listening_at(path: str) -> Iterator[list[socket.socket]]:
    """Yield a socket listening at `path`. As with a TCP port, any user may connect.

    Raises:
        Unavailable: Other users can write to its directory, or the path is unusable.
    """
    target_path = Path(path)
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            folder = target_path.parent.stat()
            if folder.st_uid != os.geteuid() or folder.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                why = f"other users can write to {target_path.parent}; choose a private directory"
                raise Unavailable(f"[dashboard] socket: {why}")
            if target_path.is_socket():  # left over from the previous run
                target_path.unlink()
            listener.bind(path)
            target_path.chmod(0o666)
        except OSError as failure:
            why = f"[dashboard] socket: {path}: {failure.strerror or failure}"
            raise Unavailable(why) from failure
        listener.listen(BACKLOG)
        listener.setblocking(False)
        yield [listener]
