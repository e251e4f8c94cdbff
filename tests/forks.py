"""Start nodes, commands and zygotes at a fraction of the cost, from `tests/fork_server.py`.

Each process that runs tests has one server for nodes and commands, and one for zygotes. Tests of
the start itself use a plain `NodeProcess`.

`Fork` and `run` take the place of `Popen` and `run` of `subprocess`, for commands that begin with
this Python.
"""

import functools
import runpy
import socket
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from sandbox.kernel import libc
from sandbox.runtimes.wasm.zygote import COMMAND, Zygote
from testnet.processes import NodeProcess
from tests import patient, preloaded
from tests.fork_server import ForkServer, ServerChild, finish, serve


class ForkedNode(NodeProcess):
    """A node that is forked, if its command starts with this Python."""

    stop_s = patient.END_S

    def stop(self) -> None:
        """Stop the node, and fail if it survived an internal error that no test noticed
        (ADR 0032).
        """
        super().stop()
        bugs = [line for line in self.stderr_lines if "link.bug" in line or "discovery.bug" in line]
        assert not bugs, bugs[0]

    def _spawn(self, arguments: Sequence[str]) -> subprocess.Popen[bytes]:
        is_ours = libc.LINUX and self.command[0] == sys.executable
        if not is_ours:
            return super()._spawn(arguments)
        pipe = subprocess.PIPE
        return Fork([*self.command, *arguments], stdout=pipe, stderr=pipe)


def running_fleet(*arguments: Any, **options: Any) -> Any:
    """Run a fleet of forked nodes."""
    from testnet import fleet  # not in the zygote's server

    return fleet.running_fleet(*arguments, **{"node_class": ForkedNode, **options})


class ForkedZygote(Zygote):
    """A zygote that is forked, for tests of what agents do. Tests of the jail use `Zygote`."""

    def _execute(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = socket.socketpair()
        with theirs:
            return Fork(COMMAND, stdin=theirs.fileno(), stdout=subprocess.DEVNULL), ours


def run(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[str]:
    """Run `command` to completion, and return its output."""
    assert command[0] == sys.executable, command
    return _server("node").run(command, **options)


class Fork(ServerChild):
    """Runs `command`, which starts with this Python, as a child of the fork server."""

    def __init__(self, command: Sequence[str], **options: Any) -> None:
        assert command[0] == sys.executable, command
        super().__init__(_server("zygote" if command == COMMAND else "node"), command, **options)


@functools.cache
def _server(kind: str) -> ForkServer:
    return ForkServer([sys.executable, "-I", "-m", "tests.forks", kind])


def reserve_default_client_port() -> socket.socket:
    """Replace the default port of `[clients]`, so that parallel tests do not compete for it."""
    from akshi_mesh.features.client.config import PORT_DEFAULT, ClientsConfig

    reserved = socket.socket()  # it never listens, so a node can, with SO_REUSEADDR
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    defaults = list(ClientsConfig.__init__.__defaults__)
    defaults[defaults.index(PORT_DEFAULT)] = reserved.getsockname()[1]
    ClientsConfig.__init__.__defaults__ = tuple(defaults)
    return reserved


def main() -> int:
    """Load a zygote or a node, and serve the tests."""
    if sys.argv[1] == "zygote":
        from sandbox.worker import guest, python, zygote  # noqa: F401 - loaded for the forks

        serve()
        return zygote.main()
    from akshi_mesh.program.main import main as akshi_node

    preloaded.load_node()
    shared_work = preloaded.SharedWork()
    patient.extend_shutdown_timeout()
    with reserve_default_client_port():  # only the forks leave this block
        words = serve()
    shared_work.use_runtime()
    match words:
        case ["-I", "-m", "akshi_mesh", *arguments] | ["-m", "akshi_mesh", *arguments]:
            sys.argv = ["akshi_mesh", *arguments]
            shared_work.use_probe()  # the other programs may change what the kernel allows
            return akshi_node()
        case ["-I", "-c", text, *arguments]:  # the command line of tests/releases
            sys.argv = ["-c", *arguments]
            shared_work.use_probe()
            exec(text, {"__name__": "__main__"})
        case ["-c", text, *arguments]:
            sys.argv = ["-c", *arguments]
            exec(text, {"__name__": "__main__"})
        case [script, *arguments]:
            sys.argv = [script, *arguments]
            runpy.run_path(script, run_name="__main__")
    return 0


if __name__ == "__main__":
    try:
        finish(main())
    except SystemExit as request:
        if not isinstance(request.code, int):
            raise
        finish(request.code)
