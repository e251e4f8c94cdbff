"""Launch real node processes on loopback and connect them.

Each node has its own home and listens on a free port. Addresses are known only after startup, so
trust entries are added through the API of the running nodes.
"""

import contextlib
import json
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Self

from akshi_mesh.api.shapes import TaskCounts
from akshi_mesh.cli.node_process import (
    COMMAND,
    READY_S,
    STOP_S,
    NodeProcess,
    ended_by_signals,
    leash,
    node_failure,
    running_nodes,
)
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.trust import operations as trust

__all__ = [
    "COMMAND",
    "LINKED_S",
    "POLL_S",
    "READY_S",
    "STOP_S",
    "WATCH_S",
    "NodeProcess",
    "Testnet",
    "agent",
    "agents_directory",
    "ended_by_signals",
    "leash",
    "mesh_journal",
    "node_failure",
    "running_nodes",
    "wait_for",
]

LINKED_S = 60.0
POLL_S = 0.02
WATCH_S = 0.5  # How often to check whether a node has exited.
_HERE = Path(__file__).parent


class Testnet:
    """Several nodes that all trust each other."""

    __test__ = False  # keeps pytest from collecting this class

    def __init__(self, nodes: Sequence[NodeProcess], *, listen: str = "127.0.0.1:0") -> None:
        self._listen = listen
        self.nodes = list(nodes)

    @contextlib.contextmanager
    def running(self, on_step: Callable[[str], None] = lambda _: None) -> Iterator[Self]:
        """Start and connect all nodes; stop them at the end of the block, even after an error."""
        with running_nodes(self.nodes, listen=self._listen, on_step=on_step):
            self.connect()
            on_step("all nodes are linked")
            yield self

    def connect(self) -> None:
        """Make the running nodes trust each other, and wait until all are connected."""
        self._introduce()
        self.wait_linked()

    def wait_linked(self) -> None:
        """Wait until every node is connected to every other node.

        Raises:
            CommandFailed: A link was still down after `LINKED_S` seconds.
        """
        until = time.monotonic() + LINKED_S
        for node in self.nodes:
            while (missing := self._missing(node)) and time.monotonic() < until:
                time.sleep(POLL_S)
            if missing:
                raise CommandFailed(f"{node.name} did not connect to {', '.join(missing)} in time")

    def counts(self) -> TaskCounts:
        """Return the sum of the task counts of all nodes."""
        total: TaskCounts = {"sent": 0, "acknowledged": 0, "queued": 0, "expired": 0, "refused": 0}
        for node in self.nodes:
            tasks = node.client.call(node_api.status)["tasks"]
            for name in total:
                total[name] += tasks[name]  # type: ignore[literal-required]
        return total

    def _introduce(self) -> None:
        for node in self.nodes:
            for other in self.nodes:
                if other is not node:
                    node.client.call(
                        trust.add,
                        other.did,
                        name=other.name,
                        address=other.address or None,
                        allow=["a2a:*", "journal:*"],
                        caps=["a2a", "filesystem", "journal"],
                    )

    def _missing(self, node: NodeProcess) -> list[str]:
        linked = {
            peer["did"] for peer in node.client.call(node_api.peers) if peer["state"] == "linked"
        }
        return [other.name for other in self.nodes if other is not node and other.did not in linked]


def wait_for[ResultT](check: Callable[[], ResultT | None], what: str) -> ResultT:
    """Poll `check` until it returns a truthy value, and return that value.

    Raises:
        CommandFailed: `LINKED_S` seconds passed. The message says "waiting for `what`".
    """
    deadline = time.monotonic() + LINKED_S
    while not (result := check()):
        if time.monotonic() > deadline:
            raise CommandFailed(f"timed out after {LINKED_S:g} s waiting for {what}")
        time.sleep(POLL_S)
    return result


def agent(
    name: str,
    *,
    capabilities: Sequence[str] = (),
    peers: Sequence[str] = (),
    files: Sequence[str] = (),
    wall_clock_s: float | None = None,
) -> str:
    """Return an `[[agents]]` entry of runtime.toml for the example agent `name`."""
    lines = ["[[agents]]", f"name = {_quoted(name)}"]
    lines.append(f"wasm_path = {_quoted(str(agents_directory() / f'{name}.wasm'))}")
    if capabilities:
        lines += ["[agents.capabilities]", *(f"{capability} = true" for capability in capabilities)]
    if peers:
        lines += ["[agents.peers]", f"allowed = [{', '.join(map(_quoted, peers))}]"]
    if files:
        lines += ["[agents.filesystem]", f"allowed = [{', '.join(map(_quoted, files))}]"]
    if wall_clock_s is not None:
        lines += ["[agents.limits]", f"wall_clock_s = {wall_clock_s}"]
    return "\n".join(lines) + "\n"


def mesh_journal(name: str) -> str:
    """Return a `[[journals]]` entry that shares this journal with peers."""
    return f'[[journals]]\nname = {_quoted(name)}\nscope = "mesh"\n'


def agents_directory() -> Path:
    """Return the directory of the example agents: the wheel's copy, or else examples/."""
    if _HERE.parent.name == "_packages":
        return _HERE.parents[2] / "testnet" / "components"
    return _HERE.parent / "examples" / "agents"


def _quoted(text: str) -> str:
    return json.dumps(text)  # a JSON string without control characters is a TOML basic string
