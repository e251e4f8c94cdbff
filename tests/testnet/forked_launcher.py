"""Run the testnet command with forked nodes."""

import os
import socket
import sys
import threading
from pathlib import Path

from akshi_mesh.program.main import main as akshi_node
from testnet import mesh
from testnet.processes import COMMAND
from tests import forks
from tests.fork_server import ForkServer, finish, serve

WITH_FORKS = """
from tests.testnet.forked_launcher import main
raise SystemExit(main())
"""


class _ForkedServer(ForkServer):
    """A server for nodes that is a fork of this process, which has already loaded a node."""

    def __init__(self) -> None:
        self._turn = threading.Lock()
        self._requests, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        if os.fork():
            theirs.close()
            return
        self._requests.close()
        os.setsid()
        with theirs, Path(os.devnull).open("wb") as nowhere:
            for number, stream in enumerate((theirs, nowhere, nowhere)):
                os.dup2(stream.fileno(), number)
        sys.argv[1:] = serve()[len(COMMAND) - 1 :]
        finish(akshi_node())


def main() -> int:
    server = _ForkedServer()
    forks._server = lambda _kind: server
    mesh.NodeProcess = forks.ForkedNode
    return akshi_node()
