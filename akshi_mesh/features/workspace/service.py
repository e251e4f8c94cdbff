"""Create a workspace for each conversation, and remove it on expiry or on request."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.workspace.clone import clone
from akshi_mesh.features.workspace.operations import WorkspaceInfo
from akshi_mesh.features.workspace.sizes import WorkspaceSizes
from akshi_mesh.features.workspace.store import (
    Workspace,
    WorkspaceFacts,
    WorkspaceStore,
    not_stored,
)
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import settled, wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.keys import Did
from sandbox.agent_spec import KEEP_DAYS, AgentSpec
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.hints import run_on
from sandbox.pacing.ticks import wait_tick
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.native.copied_files import copy_files
from sandbox.runtimes.native.in_jail.acp.akshi_git import is_fetch
from sync.clock import DAY_MS

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode
    from sandbox.ports import TaskRun
    from sync.tasks.rows import ReceivedTask
    from sync.tasks.store import ReceivedTable

log = structlog.get_logger()

TABLES: Final = ()
WORKSPACES_MAX: Final = 64  # per agent; only workspaces of unnamed single tasks are evicted
SWEEP_S: Final = 600.0
ID_DIGITS_MIN: Final = 4


async def _end_nothing(_directory: Path) -> None:
    """Do nothing, because a stopped node has no agent processes to stop."""


@dataclass(eq=False, repr=False)
class WorkspaceService:
    """Manages a node's workspaces. Implements the sandbox's `WorkspacePort`.

    Attributes:
        agents: returns the configured agents by name.
        name_of: returns a node's display name.
        received: the table of received tasks; None if the node is stopped.
        end_program: stops the process that uses a directory, and waits for it to exit.
    """

    store: WorkspaceStore
    agents: Callable[[], Mapping[str, AgentSpec]]
    name_of: Callable[[bytes], str]
    now_ms: Callable[[], int] = wall_ms
    received: ReceivedTable | None = None
    end_program: Callable[[Path], Awaitable[None]] = _end_nothing
    last_run_ms: int = 0  # the latest time that the node's last run stored

    def __post_init__(self) -> None:
        self._busy: set[Path] = set()  # directories that are in use, being created or being deleted
        self._sizes = WorkspaceSizes()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Periodically remove expired workspaces, until cancelled."""
        task_status.started()
        while True:
            with contained("workspace.kept"):
                await self.sweep()
            await wait_tick(SWEEP_S)

    async def sweep(self) -> None:
        """Remove expired workspaces, and anything that a crash left in the trash directory."""
        now_ms = settled(self.now_ms())
        for directory in self.store.directories():
            if directory not in self._busy and self._info(Workspace(directory)).until_ms <= now_ms:
                await self._delete([directory], "expired")
            await trio.lowlevel.checkpoint()
        for left in self.store.trash():
            if left not in self._busy:
                await _erase(left)

    def _used_ms(self, workspace: Workspace) -> int:
        """Return the time to record for a use. A slow clock must not age the workspace."""
        return max(workspace.facts.used_ms, self.last_run_ms, self.now_ms())

    # --- for the owner ----------------------------------------------------------------------------

    async def listed(self, agent: str | None, measure_s: float) -> list[WorkspaceInfo]:
        """Return all workspaces, or one agent's, most recently used first."""
        found = {
            directory: self._info(Workspace(directory)) for directory in self._directories(agent)
        }
        with trio.move_on_after(measure_s if measure_s > 0 else 0):
            for directory, info in found.items():
                await self._sizes.measure(directory, None if info.is_busy else info.used_ms)
        sized = (
            replace(info, size_bytes=self._sizes.of(directory)) for directory, info in found.items()
        )
        return sorted(sized, key=lambda info: -info.used_ms)

    async def remove(self, which: str | None, agent: str | None) -> list[WorkspaceInfo]:
        """Delete one workspace, or all workspaces of `agent`. Raises ControlError, OSError."""
        if which is None and agent is None:
            raise BadRequest(
                "specify a workspace ID or --agent NAME", hint="akshi-node workspace list"
            )
        found = [Workspace(directory) for directory in self._directories(agent)]
        found = found if which is None else [_named(found, which)]
        for workspace in found:
            # A removed agent's task is already being stopped, so it does not block removal.
            if workspace.directory in self._busy and workspace.agent in self.agents():
                why = (
                    f"a task is running in workspace {workspace.directory.name[:8]}; cancel it "
                    "first"
                )
                raise Denied(why, hint="akshi-node task list")
        await self._delete([workspace.directory for workspace in found], "removed")
        return [self._info(workspace) for workspace in found]

    def directory_of(self, agent: str, key: bytes) -> Path:
        return self.store.directory_of(agent, key)

    async def forget(self, key: bytes) -> bool:
        """Delete a conversation's workspace, or return False if a task is running in it."""
        directories = self.store.directories_of(key)
        if self._busy.intersection(directories):
            return False
        await self._delete(directories, "forgotten")
        return True

    # --- for tasks --------------------------------------------------------------------------------

    @refuse_without_storage()
    def find(self, task: TaskRun) -> tuple[Path, int]:
        row = self._row(task)
        key = row.conversation_key
        return self.store.directory_of(row.agent, key), self._received.number_of(row.id)

    @asynccontextmanager
    async def open(self, task: TaskRun, spec: AgentSpec) -> AsyncIterator[Workspace]:
        directory, _ = self.find(task)
        self._busy.add(directory)
        try:
            is_new = not directory.exists()
            if is_new and is_fetch(json.loads(task.message_json)):
                why = "this conversation has no workspace: it has expired, or was removed"
                raise PortRefused(FaultCode.INVALID, why)
            if is_new:
                await self.end_program(directory)  # the directory may have been deleted manually
                await self._make_room(spec.name)
                await self._make(directory, self._first_facts(task, spec), spec.copy_files)
            workspace = Workspace(directory)
            if workspace.facts.repository != spec.workspace:
                why = (
                    "this conversation has a clone of another repository, not of the agent's "
                    "current `workspace`; start a new conversation"
                )
                raise PortRefused(FaultCode.INVALID, why)
            if not is_new:
                workspace.write(
                    replace(workspace.facts, is_named=True, used_ms=self._used_ms(workspace))
                )
            yield workspace
            with suppress(PortRefused):  # at worst, the workspace expires a little earlier
                workspace.write(replace(workspace.facts, used_ms=self._used_ms(workspace)))
        finally:
            self._busy.discard(directory)

    # --- inside -----------------------------------------------------------------------------------

    @property
    def _received(self) -> ReceivedTable:
        assert self.received is not None, "only a running node has tasks"
        return self.received

    def _row(self, task: TaskRun) -> ReceivedTask:
        row = self._received.get(task.id)
        assert row is not None, "an unfinished task is not purged"
        return row

    @refuse_without_storage()
    def _first_facts(self, task: TaskRun, spec: AgentSpec) -> WorkspaceFacts:
        row = self._row(task)
        return WorkspaceFacts(
            repository=spec.workspace,
            peer=str(Did(row.context.device)),
            caller=task.sender.partition("/")[2],
            conversation=row.context.name,
            is_named=bool(row.context_id),
            used_ms=max(self.last_run_ms, self.now_ms()),
            label=[[], []],
        )

    async def _make(self, directory: Path, facts: WorkspaceFacts, copied: tuple[str, ...]) -> None:
        """Clone the repository into a new workspace at `directory`. Raises PortRefused.

        It is built in the trash directory and then renamed, so a partial one gets cleaned up.
        """
        new = None
        try:
            new = self.store.new_directory()
            self._busy.add(new)
            (new / "home").mkdir(parents=True)
            await clone(facts.repository, new / "project")
            if copied:
                repository = Path(facts.repository)
                await trio.to_thread.run_sync(copy_files, repository, new / "project", copied)
            Workspace(new).write(facts)
            directory.parent.mkdir(exist_ok=True)
            new.rename(directory)
        except OSError as failure:
            raise not_stored(failure) from failure
        finally:
            self._busy.discard(new)  # after a failure, the next sweep deletes it
        log.info("workspace.made", agent=directory.parent.name, id=directory.name)

    async def _make_room(self, agent: str) -> None:
        """If `agent` has the maximum number of workspaces, delete one to make room for another.

        The least recently used one is chosen from those that are idle and belong to an unnamed
        conversation with a single task. Raises PortRefused if there is no such workspace.
        """
        directories = self.store.directories(agent)
        if len(directories) < WORKSPACES_MAX:
            return
        idle = (Workspace(directory) for directory in directories if directory not in self._busy)
        single = [workspace for workspace in idle if not workspace.facts.is_named]
        if not single:
            why = (
                f"{agent} has {WORKSPACES_MAX} workspaces, which is the limit; to remove some, "
                f"{run_on('its node')}"
            )
            raise PortRefused(FaultCode.UNAVAILABLE, f"{why} akshi-node workspace list")
        oldest = min(single, key=lambda workspace: workspace.facts.used_ms)
        try:
            await self._delete([oldest.directory], "displaced")
        except OSError as failure:
            raise not_stored(failure) from failure

    async def _delete(self, directories: list[Path], why: str) -> None:
        """Move `directories` to the trash before any task can reuse them, then delete them."""
        moved = {
            directory: directory.rename(self.store.new_directory()) for directory in directories
        }
        self._busy.update(moved.values())
        try:
            async with trio.open_nursery() as nursery:
                for directory in moved:
                    self._sizes.forget(directory)
                    nursery.start_soon(self._end, directory, why)
            for gone in moved.values():
                await _erase(gone)
        finally:
            self._busy.difference_update(moved.values())

    async def _end(self, directory: Path, why: str) -> None:
        if self.received is not None:  # a stopped node has no log and no agent processes
            log.info("workspace.removed", agent=directory.parent.name, id=directory.name, why=why)
            await self.end_program(directory)

    def _directories(self, agent: str | None) -> list[Path]:
        directories = self.store.directories(agent)
        if agent is not None and not directories and agent not in self.agents():
            raise NotFound(f"no agent {agent[:80]!r} on this node", hint="akshi-node agents list")
        return directories

    def _info(self, workspace: Workspace) -> WorkspaceInfo:
        facts = workspace.facts
        spec = self.agents().get(workspace.agent)
        node = self.name_of(Did.parse(facts.peer).public_key) if facts.peer else "unknown"
        return WorkspaceInfo(
            id=workspace.directory.name,
            agent=workspace.agent,
            sender=f"{node}/{facts.caller}" if facts.caller else node,
            conversation=facts.conversation,
            size_bytes=None,
            limit_bytes=spec.disk_mb << 20 if spec and spec.workspace else None,
            used_ms=facts.used_ms,
            until_ms=facts.used_ms + int((spec.keep_days if spec else KEEP_DAYS) * DAY_MS),
            is_busy=workspace.directory in self._busy,
        )


def _named(workspaces: list[Workspace], which: str) -> Workspace:
    """Return the workspace whose id begins with `which`, or whose conversation has that name."""
    found = [
        workspace
        for workspace in workspaces
        if workspace.facts.conversation == which
        or (len(which) >= ID_DIGITS_MIN and workspace.directory.name.startswith(which))
    ]
    if not found:
        raise NotFound(f"no workspace {which[:80]!r}", hint="akshi-node workspace list")
    if len(found) > 1:
        why = f"{len(found)} workspaces match {which[:80]!r}; specify one by its id"
        raise BadRequest(why, hint="akshi-node workspace list")
    return found[0]


async def _erase(path: Path) -> None:
    await trio.to_thread.run_sync(workspace_jail.remove, path, abandon_on_cancel=True)


def build(node: NodeContext) -> WorkspaceService:
    service = WorkspaceService(
        WorkspaceStore(node.home.workspaces_path),
        agents=lambda: {spec.name: spec for spec in node.config.agents},
        name_of=node.name_of,
        now_ms=lambda: min(wall_ms(), node.passed_ms()),  # a clock jump must not expire workspaces
        received=node.tasks.received,
        end_program=node.programs.end_in,
        last_run_ms=node.last_run_ms,
    )
    node.ports.workspaces = service
    node.workspace = service
    node.runs.append(service.run)
    return service


def build_offline(node: StoppedNode) -> WorkspaceService:
    return WorkspaceService(
        WorkspaceStore(node.home.workspaces_path),
        agents=lambda: {spec.name: spec for spec in node.config.agents},
        name_of=node.name_of,
    )
