"""Start nodes at an eighth of the cost, by forking a process that has already imported them.

Each process that runs tests has a server that forks and reaps nodes, and one for zygotes. They end
with the tests, and their forks end with them.

A fork has the environment, the directory, the session and the standard streams that a new process
would have, and no other open file. Its /proc/PID/cmdline and /proc/PID/environ are the server's, so
tests of the start itself use a plain `NodeProcess`.

`Fork` and `run` take the place of `Popen` and `run` of `subprocess`, for commands that begin with
this Python.
"""

import atexit
import contextlib
import functools
import gc
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

from sandbox.kernel import libc
from sandbox.runtimes.wasm.zygote import COMMAND, Zygote
from testnet.processes import NodeProcess
from tests import patient

ORDER_BYTES_MAX = 1 << 17
SAID_BYTES_MAX = 1 << 24
POLL_S = 0.005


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

    def _spawn(self, arguments: Sequence[str]) -> "subprocess.Popen[bytes]":
        is_ours = libc.LINUX and self.command[0] == sys.executable
        if not is_ours:
            return super()._spawn(arguments)
        pipe = subprocess.PIPE
        return Fork([*self.command, *arguments], stdout=pipe, stderr=pipe)


class ForkedZygote(Zygote):
    """A zygote that is forked, for tests of what agents do. Tests of the jail use `Zygote`."""

    def _execute(self) -> tuple["subprocess.Popen[bytes]", socket.socket]:
        ours, theirs = socket.socketpair()
        with theirs:
            return Fork(COMMAND, stdout=theirs.fileno()), ours


def run(
    command: Sequence[str], *, timeout: float, cwd: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run `command` to completion, without input, and return its output."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        fork = Fork(command, stdout=out.fileno(), stderr=err.fileno(), cwd=cwd)
        try:
            code = fork.wait(timeout)
        finally:
            fork.kill()
        said = [os.pread(file.fileno(), SAID_BYTES_MAX, 0).decode() for file in (out, err)]
    return subprocess.CompletedProcess(command, code, *said)


class Fork(subprocess.Popen[bytes]):
    """Runs `command`, which starts with this Python, as a child of the fork server."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        stdout: int = 1,
        stderr: int = 2,
        cwd: Path | None = None,
    ) -> None:
        assert command[0] == sys.executable, command
        self.args, self.returncode, self.stdin = command, None, None
        self._turn = threading.Lock()
        self._server = _server("zygote" if command == COMMAND else "node")
        order = {
            "words": command[1:],
            "directory": str(cwd or Path.cwd()),
            "environment": {**os.environ},
        }
        with contextlib.ExitStack() as theirs:
            self.stdout, its_out = _stream(stdout, theirs)
            self.stderr, its_err = _stream(stderr, theirs)
            self.pid = self._server.ask(order, its_out, its_err)

    def poll(self) -> int | None:
        with self._turn:
            if self.returncode is None:
                self.returncode = self._server.ask({"reap": self.pid})
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        until = None if timeout is None else time.monotonic() + timeout
        while (code := self.poll()) is None:
            if timeout is not None and until is not None and time.monotonic() > until:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(POLL_S)
        return code


def _stream(given: int, theirs: contextlib.ExitStack) -> tuple[IO[bytes] | None, int]:
    """Return our end, if `given` requests a pipe, and the child's end."""
    if given != subprocess.PIPE:
        return None, given
    ours, its = os.pipe()
    theirs.callback(os.close, its)
    return os.fdopen(ours, "rb"), its


class _Server:
    """The tests' handle on the fork server."""

    def __init__(self, kind: str) -> None:
        self._turn = threading.Lock()
        self._orders, its_orders = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with its_orders:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-m", "tests.forks", str(its_orders.fileno()), kind],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                pass_fds=[its_orders.fileno()],
                start_new_session=True,  # only the test runner should receive Ctrl-C
            )
        atexit.register(self._end)

    def _end(self) -> None:
        self._orders.close()
        self._process.communicate()

    def ask(self, order: dict[str, Any], *streams: int) -> Any:
        with self._turn:
            socket.send_fds(self._orders, [json.dumps(order).encode()], streams)
            try:
                answer = self._orders.recv(ORDER_BYTES_MAX)
            except ConnectionResetError:
                answer = b""
        assert answer, f"the server of forks has ended: {self._process.communicate()}"
        return json.loads(answer)


@functools.cache
def _server(kind: str) -> _Server:
    return _Server(kind)


def serve(orders: socket.socket) -> list[str]:
    """Fork and reap on request. In each fork, return the arguments after `python` in its
    command.
    """
    server = os.getpid()
    gc.freeze()  # otherwise, garbage collection makes each fork copy all objects
    while True:
        data, streams, _, _ = socket.recv_fds(orders, ORDER_BYTES_MAX, 2)
        if not data:
            os._exit(0)  # the tests have ended
        order = json.loads(data)
        if "reap" in order:
            pid, status = os.waitpid(order["reap"], os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if pid else None
        else:
            answer = os.fork()
            if answer == 0:
                orders.close()
                _reset_process_state(order, streams, server)
                return list(order["words"])
            for stream in streams:
                os.close(stream)
        orders.sendall(json.dumps(answer).encode())


def _reset_process_state(order: dict[str, Any], streams: Sequence[int], server: int) -> None:
    """Give this fork the state that a new process would have."""
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGTERM)
    if os.getppid() != server:
        os._exit(1)
    os.setsid()
    for number, stream in enumerate(streams, start=1):
        os.dup2(stream, number)
        os.close(stream)
    sys.stdout = os.fdopen(1, "w", errors=sys.stdout.errors, closefd=False)
    sys.stderr = os.fdopen(2, "w", errors=sys.stderr.errors, closefd=False, buffering=1)
    os.chdir(order["directory"])
    os.environ.clear()
    os.environ.update(order["environment"])


def load_node() -> None:
    """Import the modules that a node with agents imports at startup."""
    from akshi_mesh.program.run import lean_imports

    with lean_imports("rich", "h2"):
        import akshi_mesh.cli.passphrase
        import akshi_mesh.node
        import akshi_mesh.process.logs  # noqa: F401 - loaded for the forks
    from sandbox.advisories.engine import installed_engine
    from sandbox.runtimes.python.source import shared_digest
    from sandbox.runtimes.wasm.code_cache import engine_id

    # The first calls hash the Python runtime, list the installed packages and search the engine.
    shared_digest()
    engine_id()
    installed_engine()


def main() -> int:
    """Load a zygote or a node, and serve the tests."""
    orders = socket.socket(fileno=int(sys.argv[1]))
    if sys.argv[2] == "zygote":
        from sandbox.worker import guest, python, zygote  # noqa: F401 - loaded for the forks

        serve(orders)
        os.dup2(1, 0)  # its control socket
        return zygote.main()
    from akshi_mesh.program.main import main as akshi_node

    load_node()
    patient.extend_shutdown_timeout()
    match serve(orders):
        case ["-I", "-m", "akshi_mesh", *arguments]:
            return akshi_node(arguments)
        case ["-c", text, *arguments]:
            sys.argv = ["-c", *arguments]
            exec(text, {"__name__": "__main__"})
        case [script, *arguments]:
            sys.argv = [script, *arguments]
            runpy.run_path(script, run_name="__main__")
    return 0


if __name__ == "__main__":
    sys.exit(main())
