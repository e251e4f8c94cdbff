"""Real nodes for end-to-end tests, started once per module and driven through the command line.

Each node is a separate process with a home in a short temporary directory, because pytest's paths
are too long for a socket. Commands run through `main`, as they would in a terminal.
"""

import contextlib
import io
import json
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.cli import node_process
from akshi_mesh.commands.node import commands as node_commands
from akshi_mesh.commands.task import follow
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.program.main import main
from testnet.processes import NodeProcess
from tests.forks import ForkedNode
from tests.patient import END_S
from tests.testnet.pair import reserved_port

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples" / "agents"
HOSTILE = ROOT / "tests" / "agents"
CALLERS = [HOSTILE / "caller.wasm", HOSTILE / "caller.py"]  # the same in both runtimes
ALL_CAPABILITIES = (
    "inference",
    "journal",
    "database",
    "http_fetch",
    "a2a",
    "mcp",
    "filesystem",
    "spend",
)
JSON_LOGS = '[telemetry]\nlog_format = "json"\n'
LOG_LINES = 20_000  # tests search the log, so keep more lines than a terminal would
WAIT_S = 120.0  # a generous timeout, so that a busy machine does not fail tests
ANSWER_S = 300.0  # agents have a low CPU priority, so other tests can slow them down tenfold
CAPS = ("a2a", "filesystem", "journal")  # the capabilities that these tests' agents use for peers
POLL_S = 0.02
POLL_PAUSE_RATIO = 30
POLL_S_MAX = 0.2  # a long wait polls less often, because each poll takes CPU time from the nodes
STOP_LIMITS = {"STOP_ANSWER_S": END_S, "STOP_END_S": END_S, "GIVE_UP_S": 2 * END_S}

# Run one command at a time, because output capture is process-wide.
_terminal = threading.Lock()


@dataclass(frozen=True, slots=True)
class Typed:
    """A command's exit code and output."""

    code: int
    out: str
    err: str

    @property
    def objects(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.out.splitlines()]


@contextlib.contextmanager
def long_timeouts(arguments: Sequence[str]) -> Iterator[None]:
    """Extend how long `stop` waits for the node, and the default wait for a task's answer."""
    with contextlib.ExitStack() as patches:
        patches.enter_context(patch.multiple(node_commands, **STOP_LIMITS))
        if not any(argument.startswith("--timeout") for argument in arguments):
            patches.enter_context(patch.object(follow, "span_s", lambda _: ANSWER_S))
        yield


def typed(home: Path, *arguments: str, stdin: bytes = b"", hangs: bool = False) -> Typed:
    """Run `akshi-node ARGUMENTS --home HOME`, with long timeouts unless the node `hangs`."""
    out, err = io.StringIO(), io.StringIO()
    end = arguments.index("--") if "--" in arguments else len(arguments)  # the end of the options
    with (
        _terminal,
        contextlib.nullcontext() if hangs else long_timeouts(arguments),
        patch.object(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin))),
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
    ):
        code = main([*arguments[:end], "--home", str(home), *arguments[end:]])
    # Hints include the `--home` option. Remove it, so that tests can compare the rest.
    hints = err.getvalue().replace(f"akshi-node --home {home} ", "akshi-node ")
    return Typed(code, out.getvalue(), hints)


@contextlib.contextmanager
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        yield Path(name).resolve()


@dataclass(slots=True)
class Node:
    """A running node, its command line and its log."""

    process: NodeProcess

    @property
    def did(self) -> str:
        return self.process.did

    @property
    def name(self) -> str:
        return self.process.name

    @property
    def address(self) -> str:
        return self.process.address

    @property
    def home(self) -> Path:
        return self.process.home.path

    @property
    def pid(self) -> int:
        assert self.process.process is not None, "it was started"
        return self.process.process.pid

    def type(self, *arguments: str, stdin: bytes = b"") -> Typed:
        return typed(self.home, *arguments, stdin=stdin)

    def must(self, *arguments: str) -> Typed:
        """Run a command that must succeed."""
        done = self.type(*arguments)
        assert done.code == 0, done
        return done

    def join(self, line: str, *options: str) -> Typed:
        """Use the invitation that another node has printed."""
        return self.type("join", *options, stdin=line.encode())

    def ask(self, target: str, text: str) -> dict[str, Any]:
        """Send a task, wait for it, and return its final state."""
        client = self.process.client
        task = client.call(task_operations.send, target, text)
        return dict(
            task if task["final"] else client.call(task_operations.wait, task["id"], wait_s=WAIT_S)
        )

    def trust(
        self, other: Node, *rights: str, address: bool = True, caps: tuple[str, ...] = CAPS
    ) -> None:
        at = ["--address", other.address] if address else []
        allow = [word for right in rights for word in ("--allow", right)]
        if any(right.startswith("a2a:") for right in rights):
            allow += [word for cap in caps for word in ("--cap", cap)]
        self.must("trust", "add", other.did, "--name", other.name, *at, *allow)

    def peer(self, did: str) -> dict[str, Any] | None:
        """Return the node's information on this peer, or None if it has none or does not
        respond.
        """
        try:
            found = self.process.client.call(node_api.peers)
        except Unavailable:  # the node is restarting
            return None
        return next((dict(peer) for peer in found if peer["did"] == did), None)

    def is_linked(self, did: str) -> bool:
        peer = self.peer(did)
        return peer is not None and peer["state"] == "linked"

    def events(self, name: str, **facts: object) -> list[dict[str, Any]]:
        """Return the logged events with this name and these fields."""
        lines = [
            json.loads(line) for line in list(self.process.stderr_lines) if line.startswith("{")
        ]
        return [
            line
            for line in lines
            if line["event"] == name and all(line.get(k) == v for k, v in facts.items())
        ]

    def wait_event(self, name: str, **facts: object) -> dict[str, Any]:
        wait_until(lambda: bool(self.events(name, **facts)), f"{name} {facts} of {self.name}")
        return self.events(name, **facts)[-1]

    def wait_linked(self, other: Node) -> None:
        """Wait until both ends have the link."""
        wait_until(
            lambda: self.is_linked(other.did) and other.is_linked(self.did),
            f"link between {self.name} and {other.name}",
        )

    def wait_indexed(self, journal: str) -> None:
        """Wait until every entry is searchable. A search spends little time indexing new ones."""
        search = partial(self.process.client.call, journals.search, journal, "a", mode="hybrid")
        wait_until(lambda: not search()["notes"], f"complete index of {journal}")

    def wait_agents_ready(self) -> None:
        """Wait until each agent has a worker. The node answers before that."""

        def states() -> set[str]:
            return {info["state"] for info in self.process.client.call(node_api.status)["agents"]}

        wait_until(lambda: states() == {"ready"}, f"workers of {self.name}")

    def workers(self) -> list[int]:
        """Return the worker pids: the children of the zygote, which is the node's only child."""
        return [worker for zygote in children(self.pid) for worker in children(zygote)]

    def start(self, *, listen: str = "127.0.0.1:0") -> None:
        """Start the node again, first stopping it if necessary."""
        self.process.stop()
        self.process.launch(listen=listen)
        self.process.wait_ready()


@contextlib.contextmanager
def running(*nodes: Node) -> Iterator[None]:
    """Start these nodes, and always stop them at the end.

    Their ports stay reserved until then, so a node can restart at the same address.
    """
    node_process.LOG_LINES_KEPT = LOG_LINES
    ports = [reserved_port() for _ in nodes]
    try:
        for node, port in zip(nodes, ports, strict=True):
            node.process.launch(listen=f"127.0.0.1:{port.getsockname()[1]}")
        for node in nodes:
            node.process.wait_ready()
        yield
    finally:
        for port in ports:
            port.close()
        for node in nodes:
            node.process.terminate()
        for node in nodes:
            node.process.stop()


def node(
    parent: Path, name: str, config: str = "", *, process: type[NodeProcess] = ForkedNode
) -> Node:
    """A node with a fresh home, not yet running. Give `NodeProcess` where the start matters."""
    return Node(process.create(name, parent / name, JSON_LOGS + config))


def agent(
    name: str,
    component: str | Path,
    *,
    capabilities: Sequence[str] = (),
    peers: Sequence[str] | None = None,
    files: Sequence[str] | None = None,
    limits: str = "",
    settings: str = "",
) -> str:
    """One `[[agents]]` entry; `component` is an example's name or a path."""
    path = EXAMPLES / f"{component}.wasm" if isinstance(component, str) else component
    key = "source" if path.suffix == ".py" else "wasm_path"
    lines = ["[[agents]]", f'name = "{name}"', f'{key} = "{path}"', settings]
    if capabilities:
        lines += ["[agents.capabilities]", *(f"{capability} = true" for capability in capabilities)]
    if peers is not None:
        lines += ["[agents.peers]", f"allowed = {json.dumps(list(peers))}"]
    if files is not None:
        lines += ["[agents.filesystem]", f"allowed = {json.dumps(list(files))}"]
    if limits:
        lines += ["[agents.limits]", limits]
    return "\n".join(lines) + "\n"


def wait_until(claim: Callable[[], object], what: str) -> None:
    """Return when `claim` holds; fail if that takes longer than WAIT_S."""
    start_s = time.monotonic()
    while True:
        cpu_s = time.thread_time()
        if claim():
            return
        # A poll that runs a command or calls a node would otherwise slow down what it waits for.
        pause_s = POLL_PAUSE_RATIO * (time.thread_time() - cpu_s)
        waited_s = time.monotonic() - start_s
        assert waited_s < WAIT_S, f"no {what} within {WAIT_S:g} s"
        time.sleep(min(max(POLL_S, waited_s / 20, pause_s), POLL_S_MAX))


def children(pid: int) -> list[int]:
    """Return the live child processes of `pid`."""
    found: list[int] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # an idle thread ends
            found += map(int, (thread / "children").read_text().split())
    return found


def jails(node: Node) -> int:
    """Count the node's jails, as the kernel lists them. A killed one takes a moment to go."""
    count = 0
    for pid in children(node.pid):
        with contextlib.suppress(OSError):
            count += b"launch" in Path(f"/proc/{pid}/cmdline").read_bytes()
    return count


def proc_status(pid: int) -> dict[str, str]:
    """/proc/PID/status by field."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
