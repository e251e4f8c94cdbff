"""Two real nodes that reconnect after every crash, and checks for leftover processes."""

import re
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Self

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.shapes import TaskCounts
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.features.trust import operations as trust
from testnet.processes import READY_S, NodeProcess
from tests.forks import ForkedNode

POLL_S = 0.02
GONE_S = 60.0  # the kernel ends an orphan within milliseconds; a busy machine takes longer
LINKED_S = 120.0


@dataclass(slots=True)
class Site:
    """One node with a fixed address, and every process that it ever had."""

    node: NodeProcess
    port: socket.socket
    family: set[tuple[int, int]] = field(default_factory=set)

    @property
    def listen(self) -> str:
        host, port = self.port.getsockname()
        return f"{host}:{port}"

    def start(self) -> None:
        self.node.launch(listen=self.listen)

    def wait_ready(self) -> None:
        """Return when the node that was started last answers."""
        wait_until(self._answers, READY_S, "node that answers")

    def _answers(self) -> bool:
        try:
            return bool(self.node.client.call(node_api.whoami))
        except Unavailable:
            return False

    def crash(self) -> None:
        """Send SIGKILL, after recording the node's descendants."""
        self.remember_family()
        self.node.kill()

    def remember_family(self) -> None:
        if self.node.process is not None:
            self.family |= descendants(self.node.process.pid)


def resume_what_waits(node: NodeProcess) -> None:
    """Resume the tasks that were paused after two crashes, as the owner would."""
    for line in node.client.call(node_api.status)["warnings"]:
        if found := re.search(r"akshi-node task resume ([0-9a-f]{8})", line):
            node.client.call(task_operations.resume, found[1])


@dataclass(slots=True)
class Pair:
    """Node `a` sends, node `b` hosts; both trust each other with all rights."""

    a: Site
    b: Site

    @classmethod
    def create(
        cls, directory: Path, *, of_a: str, of_b: str, process: type[NodeProcess] = ForkedNode
    ) -> Self:
        """Create two nodes without starting them. Pass `NodeProcess` if startup matters."""
        sites = (
            Site(process.create(name, directory / name, config), reserved_port())
            for name, config in (("a", of_a), ("b", of_b))
        )
        return cls(*sites)

    @contextmanager
    def running(self) -> Iterator[Self]:
        """Start and link both nodes, and stop them on exit."""
        try:
            for site in (self.a, self.b):
                site.start()
            for site in (self.a, self.b):
                site.node.wait_ready()
            for one, other in ((self.a, self.b), (self.b, self.a)):
                one.node.client.call(
                    trust.add,
                    other.node.did,
                    name=other.node.name,
                    address=other.listen,
                    allow=["a2a:*", "journal:*"],
                    caps=["a2a", "database", "filesystem", "journal"],
                )
            self.wait_linked()
            yield self
        except BaseException:
            for site in (self.a, self.b):
                print(f"--- {site.node.name} said last:", *site.node.stderr_lines, sep="\n")
            raise
        finally:
            for site in (self.a, self.b):
                site.remember_family()
                site.node.terminate()
            for site in (self.a, self.b):
                site.node.stop()
                site.port.close()

    def wait_linked(self) -> None:
        for site in (self.a, self.b):
            wait_until(partial(is_linked, site.node), LINKED_S, "link")

    def survivors(self) -> set[tuple[int, int]]:
        """Return the processes of killed runs that are still alive."""
        family = self.a.family | self.b.family
        return {(pid, began) for pid, began in family if began_at(pid) == began}


def is_linked(node: NodeProcess) -> bool:
    return any(peer["state"] == "linked" for peer in node.client.call(node_api.peers))


def wait_until[FoundT](claim: Callable[[], FoundT], limit_s: float, what: str) -> FoundT:
    """Return the first result of `claim` that is true; fail if that takes longer than `limit_s`."""
    until = time.monotonic() + limit_s
    while not (found := claim()):
        assert time.monotonic() < until, f"no {what} within {limit_s:g} s"
        time.sleep(POLL_S)
    return found


def conserved(tasks: TaskCounts) -> bool:
    """Sent tasks are all accounted for."""
    settled = tasks["acknowledged"] + tasks["expired"] + tasks["refused"]
    return tasks["sent"] == settled + tasks["queued"]


def reserved_port() -> socket.socket:
    """Reserve a port, which the kernel assigns to no other socket while this one is open.

    The socket never listens, and both sides set SO_REUSEADDR, so a node can listen on it.
    """
    port = socket.socket()
    port.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    port.bind(("127.0.0.1", 0))
    return port


def descendants(pid: int) -> set[tuple[int, int]]:
    """Return the descendants of `pid`, each with its start time to guard against pid reuse."""
    children: dict[int, list[int]] = {}
    for place in Path("/proc").iterdir():
        if place.name.isdigit() and (state := _stat(int(place.name))) is not None:
            children.setdefault(int(state[1]), []).append(int(place.name))
    found: set[tuple[int, int]] = set()
    below = [pid]
    while below:
        for child in children.get(below.pop(), []):
            began = began_at(child)
            if began is not None:
                found.add((child, began))
                below.append(child)
    return found


def began_at(pid: int) -> int | None:
    """When the process began, in ticks since boot; None if it has ended."""
    state = _stat(pid)
    return None if state is None or state[0] == "Z" else int(state[19])


def _stat(pid: int) -> list[str] | None:
    """/proc/PID/stat from its third field on (state, parent, …); None if the process is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return None
