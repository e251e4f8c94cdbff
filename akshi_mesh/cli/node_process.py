"""Run temporary nodes as child processes that never outlive the command that started them."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType
from typing import IO, ClassVar, Literal, Self

from akshi_mesh.api.shapes import NodeStatus
from akshi_mesh.client import Client
from akshi_mesh.errors import CommandFailed
from akshi_mesh.presentation.diagnostics import PROGRAM
from akshi_mesh.process.home import Home
from identity.files import NODE_KEY, create_node_key

READY_S = 120.0  # Generous, because the first start compiles the agents.
STOP_S = 3.0
SECOND_SIGNAL_S = 0.5  # A second SIGTERM makes a node stop waiting for calls in progress.
LOG_LINES_KEPT = 40
_LOOP_BLOCKED_EVENT = "loop.held"  # See docs/reference/events.md.
# -I: ignore the current directory, the environment and the user's packages.
COMMAND = (sys.executable, "-I", "-m", "akshi_mesh")
# With PR_SET_PDEATHSIG, the kernel terminates a node when the thread that launched it exits. This
# prevents orphaned nodes even if the launcher is killed.
_EXIT_WITH_PARENT = """
import ctypes, os, signal, sys
PR_SET_PDEATHSIG = 1
ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
if os.getppid() == int(sys.argv[1]):  # Otherwise the parent has already exited.
    os.execvp(sys.argv[2], sys.argv[2:])
"""


@dataclass(slots=True)
class NodeProcess:
    """Runs one node as a subprocess, and keeps its most recent log lines.

    `testnet` exports this class, so the names of its attributes are public.
    """

    stop_s: ClassVar[float] = STOP_S  # Grace period before SIGKILL.

    name: str
    home: Home
    config: Path
    command: Sequence[str] = COMMAND
    process: subprocess.Popen[bytes] | None = None
    status: NodeStatus | None = None
    stderr_lines: list[str] = field(default_factory=list)
    held: list[str] = field(default_factory=list)  # Log lines that report a blocked event loop.
    listener: threading.Thread | None = None  # Reads the node's stderr.
    on_log: Callable[[str], None] | None = None  # Called in the listener thread for each line.

    @classmethod
    def create(cls, name: str, directory: Path, config: str) -> Self:
        """Prepare `directory` as a node's home, with `config` as the text of its runtime.toml.

        A node key is created unless one exists. The node is not started.
        """
        home = Home(directory.absolute())
        home.create()
        if not (home.security / NODE_KEY).exists():
            create_node_key(home.path)
        home.api_token()  # Creates the token if there is none.
        home.config_path.write_text(config, encoding="utf-8")
        return cls(name, home, home.config_path)

    @property
    def did(self) -> str:
        assert self.status is not None, "a node has a status once it has started"
        return self.status["did"]

    @property
    def address(self) -> str:
        assert self.status is not None, "a node has a status once it has started"
        return self.status["listen"] or ""

    @property
    def client(self) -> Client:
        return Client.at(self.home)

    @property
    def has_ended(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def launch(self, *, listen: str = "127.0.0.1:0") -> None:
        """Start the process without waiting. Call `wait_ready` before using its API."""
        self.process = self._spawn(["run", *self._options(), "--listen", listen, "--json"])
        assert self.process.stderr is not None, "the stream was opened as a pipe"
        self.listener = threading.Thread(
            target=self._read_stderr, args=(self.process.stderr,), daemon=True
        )
        self.listener.start()

    def wait_ready(self) -> NodeStatus:
        """Wait until the node is ready, and return its initial status.

        Raises:
            CommandFailed: The node exited, or was not ready within `READY_S` seconds.
        """
        assert self.process is not None, "the node must be running"
        assert self.process.stdout is not None, "the stream was opened as a pipe"
        deadline_s = time.monotonic() + READY_S
        timeout = threading.Timer(READY_S, self.process.kill)
        timeout.start()
        try:
            line = self.process.stdout.readline()
        finally:
            timeout.cancel()
        if not line:
            self.process.wait()
            if self.listener is not None:
                self.listener.join(STOP_S)  # Let the thread read the node's error message.
            limit = f" within {READY_S:g} s" if time.monotonic() >= deadline_s else ""
            raise node_failure(self, f"did not start{limit}")
        status: NodeStatus = json.loads(line)
        self.status = status
        return status

    def kill(self) -> None:
        """Kill the process without warning, as in a crash."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            if self.process.stdout is not None:
                self.process.stdout.close()

    def terminate(self) -> None:
        """Send SIGTERM without waiting for the process to exit."""
        if self.process is not None:
            self.process.terminate()

    def stop(self) -> None:
        """Stop the node without waiting for calls in progress, falling back to SIGKILL."""
        for wait_s in (SECOND_SIGNAL_S, self.stop_s):
            if self.process is not None and self.process.poll() is None:
                self.process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self.process.wait(wait_s)
        self.kill()

    def _spawn(self, arguments: Sequence[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [*leash(), *self.command, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            # Ctrl-C reaches only this process, which then stops the nodes in order.
            start_new_session=True,
        )

    def _options(self) -> list[str]:
        return ["--home", str(self.home.path), "-c", str(self.config)]

    def _read_stderr(self, stream: IO[bytes]) -> None:
        with stream:
            for line in stream:
                text = line.decode(errors="replace").rstrip()
                self.stderr_lines.append(text)
                if _LOOP_BLOCKED_EVENT in text:
                    self.held.append(text)
                if self.on_log is not None:
                    self.on_log(text)
                del self.stderr_lines[:-LOG_LINES_KEPT]


@contextlib.contextmanager
def running_nodes(
    nodes: Sequence[NodeProcess], *, listen: str, on_step: Callable[[str], None] = lambda _: None
) -> Iterator[None]:
    """Start the nodes; stop them at the end of the block, even after an error.

    `on_step` receives progress messages. Raises CommandFailed if a node does not start.
    """
    try:
        for node in nodes:
            node.launch(listen=listen)
        for node in nodes:
            node.wait_ready()
            on_step(f"{node.name} is ready")
        yield
    finally:
        with _handling([signal.SIGINT], signal.SIG_IGN):  # Ctrl-C must not leave a node running.
            for node in nodes:
                node.terminate()
            for node in nodes:
                node.stop()


@contextlib.contextmanager
def ended_by_signals() -> Iterator[None]:
    """Turn the first SIGTERM, SIGINT or SIGHUP within the block into `KeyboardInterrupt`.

    Later signals are ignored, so that cleanup can stop all nodes and delete their keys. SIGINT and
    SIGHUP stay ignored if they already were, for example under nohup.
    """
    handled = [
        number
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
        if number == signal.SIGTERM or signal.getsignal(number) is not signal.SIG_IGN
    ]

    def interrupt(number: int, frame: FrameType | None) -> None:  # noqa: ARG001 - fixed signature
        for later in handled:
            signal.signal(later, signal.SIG_IGN)
        raise KeyboardInterrupt

    with _handling(handled, interrupt):
        yield


@contextlib.contextmanager
def _handling(
    signals: Sequence[signal.Signals], handler: Callable[..., None] | signal.Handlers
) -> Iterator[None]:
    """Install `handler` within the block, unless this is a thread that signals never reach."""
    with contextlib.ExitStack() as restore:
        if threading.current_thread() is threading.main_thread():
            for number in signals:
                previous = signal.signal(number, handler)
                restore.callback(signal.signal, number, previous)
        yield


def leash() -> tuple[str, ...]:
    """Return a command prefix that terminates the child when its parent exits (Linux only)."""
    if sys.platform != "linux":
        return ()
    return (sys.executable, "-IS", "-c", _EXIT_WITH_PARENT, str(os.getpid()))


def node_failure(node: NodeProcess, what: str) -> CommandFailed:
    """Build an error from a failed node's stderr. `what` is a phrase like "did not start"."""
    last = node.stderr_lines[-1] if node.stderr_lines else "no error output"
    why = _first_message(node.stderr_lines, "error") or last
    # The node's own hint already includes --home.
    return CommandFailed(
        f"{node.name} {what}: {why}", hint=_first_message(node.stderr_lines, "hint")
    )


def _first_message(lines: Sequence[str], kind: Literal["error", "hint"]) -> str:
    """Return the first message of `kind` in `lines`, or an empty string.

    A node that fails to start has no API yet, so its stderr is the only source of the error.
    """
    prefix = f"{PROGRAM}: {kind}: "
    return next((line.removeprefix(prefix) for line in lines if line.startswith(prefix)), "")
