"""Send indexing tasks to each `documents` agent.

    scan directories ─────changed──▶ a task ──more to read──▶ the next task
           ▲  └─unchanged─┐            ├──finished──────┐
           └──── sleep ◀──┴────────────┴──failed: exponential backoff

Each task commits what it has indexed, so queries see it early and a crash loses only seconds of
work. This service stores nothing: after a restart, the first task finds out what is left.
"""

import json
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Any, Final, NoReturn

import structlog
import trio

from akshi_mesh.assistant.documents import own_agents
from akshi_mesh.assistant.documents.folders import digest_of
from akshi_mesh.assistant.documents.notes import changes
from akshi_mesh.assistant.documents.notes import service as notes
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.process.machine_clock import now
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import DOCUMENTS
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable, SubmitRefused, UnknownTask
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from sync.tasks.views import TaskView

TABLES: Final = changes.TABLES
TEXT: Final = "Read what is new in your folders."
# Indexing time per task. The first task is short, so that queries get results early.
FIRST_S = 3.0
LATER_S = 20.0
PAUSE_S = 20.0
PAUSE_FACTOR: Final = 200  # limits scanning a large directory to 0.5% of a core
RETRY: Final = Backoff(30.0, 3_600.0, jitter=0)

log = structlog.get_logger()


@dataclass(eq=False, slots=True)
class _Reader:
    """The indexing state of one agent. `line` is the status that its last task returned."""

    changed: Signal = field(default_factory=Signal)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    generation: int = 0
    task: bytes | None = None
    line: str = "starting to read"


@dataclass(eq=False, repr=False)
class ReadingService:
    """Sends indexing tasks to `documents` agents whenever their files change.

    Start it with ``await nursery.start(service.run)``.
    """

    mesh: SyncEngine
    _: KW_ONLY
    agents: Callable[[], Iterable[AgentSpec]]
    model: Callable[[], str]  # returns the embedding model's name, or ""
    held: Callable[[str], list[bytes]]  # returns the tasks of an agent that wait for `task resume`
    wait_changed: Callable[[Iterable[bytes]], Awaitable[None]]  # until a task changes
    home: str
    is_own_agent: Callable[[bytes, str], bool]  # see `DocumentsProvider`
    _readers: dict[str, _Reader] = field(default_factory=dict, init=False)
    _changed: Signal = field(default_factory=Signal, init=False)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Keep the index of each agent up to date, until cancelled."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                specs = self._specs()
                for name in self._readers.keys() - specs.keys():
                    self._readers.pop(name).scope.cancel()
                for name in specs.keys() - self._readers.keys():
                    self._readers[name] = _Reader()
                    nursery.start_soon(self._keep, name, self._readers[name])
                await self._changed.wait()
        raise AssertionError("unreachable: the nursery ends only by raising")

    def change(self) -> None:
        """Rescan the document directories immediately. Call this after a configuration reload."""
        self._changed.notify()
        for reader in self._readers.values():
            reader.changed.notify()

    def renew(self, agent: str) -> None:
        """Force an indexing pass for a new or changed agent, whose index may have been purged."""
        if agent in self._readers:
            self._readers[agent].generation += 1
        self.change()

    def progress(self, agent: str) -> str:
        """Return an agent's indexing progress, or "" if it is not a `documents` agent."""
        reader = self._readers.get(agent)
        if reader is None:
            return ""
        view = self._view(reader.task)
        if view is None or view.is_ended or not view.progress:
            return reader.line
        parts = json.loads(view.progress)["status"].get("message", {}).get("parts", ())
        return _text(parts) or reader.line

    def _specs(self) -> dict[str, AgentSpec]:
        return {
            spec.name: spec
            for spec in self.agents()
            if spec.builtin == DOCUMENTS and Capability.DATABASE in spec.capabilities
        }

    async def _keep(self, name: str, reader: _Reader) -> None:
        done: object = None
        failures = 0
        with reader.scope:
            while spec := self._specs().get(name):
                reader.changed.clear()
                scan = partial(_timed_digest, spec.filesystem_allowed, self.home)
                digest, cost_s = await trio.to_thread.run_sync(scan, abandon_on_cancel=True)
                seen = (reader.generation, spec, self.model(), digest)
                if seen != done:
                    failures = 0 if await self._read_all(name, reader) else failures + 1
                    done = None if failures else seen
                pause_s = RETRY.pause_s(failures) if failures else PAUSE_S
                with trio.move_on_after(max(pause_s, PAUSE_FACTOR * cost_s)):
                    await reader.changed.wait()
            if self._readers.get(name) is reader:  # `run` may have woken first, and dropped it
                del self._readers[name]

    async def _read_all(self, name: str, reader: _Reader) -> bool:
        """Send a `documents` agent indexing tasks until it is done. Return False on failure."""
        seconds = FIRST_S
        while spec := self._specs().get(name):
            try:
                reader.task = self._send(spec, seconds)
            except (SubmitRefused, StorageUnavailable) as error:
                return _failed(name, reader, str(error))
            while (view := self._view(reader.task)) is not None and not view.is_ended:
                await self.wait_changed([view.id])
            artifacts = json.loads(view.result or "{}").get("artifacts") if view else None
            if not artifacts:
                return _failed(name, reader, (view.reason or view.state.value) if view else "lost")
            parts = artifacts[0]["parts"]
            reader.line = _text(parts)
            state = parts[-1].get("data", {})
            if not state.get("has_more") or state.get("is_stuck"):
                return not state.get("is_stuck")
            seconds = LATER_S
        return True

    def _send(self, spec: AgentSpec, seconds: float) -> bytes:
        """Ask the agent `spec` to index its documents for about `seconds`. Return the task ID.

        Earlier indexing tasks that are still paused after a node shutdown are cancelled first.
        """
        has_folders = Capability.FILESYSTEM in spec.capabilities and bool(spec.filesystem_allowed)
        model = self.model() if Capability.INFERENCE in spec.capabilities else ""
        metadata = {"reading": {"seconds": seconds, "model": model, "has_folders": has_folders}}
        task = NewTask(self.mesh.me, spec.name, text_parts(TEXT), metadata=metadata)
        with self.mesh.transaction():
            for view in filter(None, map(self._view, self.held(spec.name))):
                if view.title == TEXT and view.peer == self.mesh.me:
                    self.mesh.after_commit(self.mesh.tasks.cancel(view.id, now()))
            task_id, effects = self.mesh.tasks.submit(task, now())
            self.mesh.after_commit(effects)
        return task_id

    def _view(self, task_id: bytes | None) -> TaskView | None:
        try:
            return None if task_id is None else self.mesh.tasks.views.get(task_id)
        except UnknownTask:
            return None


def _timed_digest(folders: tuple[str, ...], home: str) -> tuple[bytes, float]:
    began_s = time.thread_time()
    return digest_of(folders, hidden=home), time.thread_time() - began_s


def _text(parts: Iterable[Mapping[str, Any]]) -> str:
    return " ".join(part["text"] for part in parts if "text" in part)


def _failed(name: str, reader: _Reader, why: str) -> bool:
    log.warning("documents.not_read", agent=name, why=why)
    reader.line = f"reading failed and will be retried: {why}"
    return False


def build(node: NodeContext) -> ReadingService:
    service = ReadingService(
        node.mesh,
        agents=node.agents.values,
        model=lambda: node.models.vector_model,
        held=node.tasks.running.waiting,
        wait_changed=node.router.wait_changed,
        home=str(node.home.path.resolve()),
        is_own_agent=own_agents.attach(node).includes,
    )
    node.documents = service
    notes.attach(node)
    node.runs.append(service.run)
    node.agent_added.append(service.renew)
    node.follow(lambda _: service.change(), after_agents=True)
    return service
