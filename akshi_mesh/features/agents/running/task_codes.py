"""Track the code that each unfinished task started with, and keep it until the task finishes.

Starting a task writes no row, because the task uses its agent's current code. Only when that code
changes or its files disappear are the started tasks *pinned* to the old code.

A database or a mount bypasses the gate, and the owner may have granted it only because the code had
been replaced. So each version's grants are recorded while it is current. A pinned task gets those
that are both in that record and in the current configuration.

A task that an error has paused tries the current code when it is resumed. It loses its pin once
that code has repeated its calls.

Release 0.1.0 did not store code. Its tasks run the agent's approved files with the 0.1.0 SDK.
"""

import json
import math
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.features.agents.tables import CODE_TABLES
from sandbox.agent_spec import AgentSpec
from sandbox.errors import AuditUnavailable, InvalidAgent
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.runtimes.base import Image
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.wasm.compiler import WasmImage
from sandbox.runtimes.wasm.runtime import PythonImage, WasmRuntime
from sync.errors import DatabaseDamaged, StorageUnavailable, StoreError
from sync.storage.database import Database
from sync.tasks.fragments import is_unfinished
from sync.tasks.usage import begun_tasks, has_begun_task

log = structlog.get_logger()

# The interval between sweeps for unused code. It doubles while no pinned task runs.
PAUSE_S: Final = 1.0
PAUSE_S_MAX: Final = 600.0
RUNNER: Final = "runner:"  # followed by a CID, this is the code ID of a tier 2 Python agent
_DELETE_ENDED: Final = f"DELETE FROM task_codes WHERE NOT {is_unfinished('task_id')}"  # noqa: S608
_DELETE_UNUSED_GRANTS: Final = """
    DELETE FROM code_grants WHERE code NOT IN
    (SELECT code FROM agent_codes UNION ALL SELECT code FROM task_codes)
"""


class TaskCodes:
    """Tracks which version of an agent's code each task uses (the node's `CodePort`).

    Start it with ``await nursery.start(codes.run)``.

    `agents` is a live view of the node's agent names. `runner_image` loads a stored
    version of a tier 2 Python agent by its CID. `tries_current` returns whether a task ignores its
    pin.
    """

    def __init__(
        self,
        database: Database,
        runtime: WasmRuntime,
        agents: Collection[str],
        runner_image: Callable[[AgentSpec, str], Awaitable[Image]],
        tries_current: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        database.create(CODE_TABLES)
        self._database = database
        self._runtime = runtime
        self._agents = agents
        self._runner_image = runner_image
        self._tries_current = tries_current
        self._shared: dict[tuple[str, str], tuple[AgentSpec, Image]] = {}  # by agent and code
        self._pinned: dict[bytes, str] = {}
        self._grants: dict[tuple[str, str], list[str]] = {}  # by agent and code
        self._read_pinned()
        self._used = Signal()

    def change(self, agent: AgentSpec, image: Image | None, *, waiting: Collection[bytes]) -> None:
        """Record `image` as an agent's new code. Tasks that have started keep the previous code.

        `waiting` holds the IDs of tasks that are waiting for a worker. They get the new code unless
        they have already made a host call.
        """
        code = image.code_id if isinstance(image, WasmImage | PythonImage) else ""
        if isinstance(image, NativeImage) and image.code:
            code = RUNNER + image.cid
        try:
            if code.startswith(RUNNER):
                self._record_grants(agent, code)
            before = self.code_of(agent.name)
            if before == code or (before is None and image is None):
                return
            with self._database.transaction():
                if before is None and isinstance(image, PythonImage) and code:
                    before = self._runtime.as_released(code)
                if before:
                    self._pin(agent.name, before, set(waiting))
                if image is not None:
                    row = (agent.name, code)
                    self._database.execute("INSERT OR REPLACE INTO agent_codes VALUES (?, ?)", row)
                self._database.execute(_DELETE_UNUSED_GRANTS)
            self._read_pinned()
        except DatabaseDamaged:
            raise
        except StoreError as error:
            raise AuditUnavailable(why=str(error)) from error
        self._used.notify()

    def _record_grants(self, agent: AgentSpec, code: str) -> None:
        grants = [*(grant.secret_place for grant in agent.postgres), *agent.filesystem_mounted]
        if grants != self._grants.get((agent.name, code), []):
            with self._database.transaction():
                row = (agent.name, code, json.dumps(grants))
                self._database.execute("INSERT OR REPLACE INTO code_grants VALUES (?, ?, ?)", row)
            self._grants[agent.name, code] = grants

    def narrowed(self, agent: AgentSpec, task_id: bytes) -> AgentSpec:
        """Return `agent` without the databases and mounts that the task's code never had."""
        if not ((agent.postgres or agent.filesystem_mounted) and self.is_pinned(task_id)):
            return agent
        had = self._grants.get((agent.name, self._pinned[task_id]), [])
        return replace(
            agent,
            postgres=tuple(grant for grant in agent.postgres if grant.secret_place in had),
            filesystem_mounted=tuple(path for path in agent.filesystem_mounted if path in had),
        )

    async def copy_of(self, agent: AgentSpec, cid: str) -> Image:
        """Return the stored version `cid` of a Python agent. The caller closes it."""
        if agent.uses_runner:
            return await self._runner_image(agent, cid)
        code = self.code_of(agent.name)
        if not code or code.startswith(RUNNER):
            raise InvalidAgent(agent.path, why="the node has no copy of the approved code")
        return await self._runtime.prepare_kept(agent, code, cid)

    def is_pinned(self, task_id: bytes) -> bool:
        """Return whether a task must run on an earlier version of its agent's code."""
        return task_id in self._pinned and not self._tries_current(task_id)

    def unpin(self, task_id: bytes) -> None:
        """Let a task run its agent's current code from now on, in the open transaction."""
        # If the transaction fails, the task still tries the current code, and so needs no pin.
        self._database.execute("DELETE FROM task_codes WHERE task_id = ?", (task_id,))
        self._pinned.pop(task_id, None)

    async def image(self, agent: AgentSpec, task_id: bytes) -> Image | None:
        """Return the earlier version of its agent's code that a task must keep running on.

        Return None if the task is not tied to an earlier version, or that code is lost.
        """
        code = self._pinned.get(task_id)
        if code is None:
            return None
        try:
            if code.startswith(RUNNER):
                return await self._shared_image(self.narrowed(agent, task_id), code)
            return await self._runtime.kept(agent, code)
        except (InvalidAgent, OSError) as lost:
            log.warning("task.code_lost", id=task_id.hex(), agent=agent.name, why=str(lost))
            self._pinned.pop(task_id, None)
            return None
        finally:
            self._used.notify()

    async def _shared_image(self, agent: AgentSpec, code: str) -> Image:
        """Return one image for all tasks with this code, so that they can share its processes."""
        image = await self._runner_image(agent, code.removeprefix(RUNNER))
        spec, shared = self._shared.setdefault((agent.name, code), (agent, image))
        if spec == agent:
            return shared
        shared.close()
        self._shared[agent.name, code] = agent, image
        return image

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Delete stored code that no agent or task needs. Runs until cancelled."""
        task_status.started()
        backoff = Backoff(PAUSE_S, PAUSE_S_MAX, jitter=0)
        sweeps = 1
        while True:
            await trio.sleep(PAUSE_S)
            used = self._used.watch()
            try:
                await self._runtime.keep_only(self._wasm_codes)
            except (StorageUnavailable, OSError) as error:
                log.warning("code.not_removed", why=str(error))
            with trio.move_on_after(backoff.pause_s(sweeps) if self._pinned else math.inf):
                await used.wait()
            sweeps = 1 if used.is_set() else sweeps + 1

    def runner_cids(self) -> set[str]:
        """Return the versions of tier 2 Python agents that an agent or a task needs."""
        return {code.removeprefix(RUNNER) for code in self._needed() if code.startswith(RUNNER)}

    def _wasm_codes(self) -> set[str]:
        return {code for code in self._needed() if not code.startswith(RUNNER)}

    def _needed(self) -> set[str]:
        if self._pinned:
            with self._database.transaction():
                self._database.execute(_DELETE_ENDED)
            self._read_pinned()
        codes = self._database.rows("SELECT agent, code FROM agent_codes")
        return {*self._pinned.values()} | {
            code
            for agent, code in codes
            if code and (agent in self._agents or has_begun_task(self._database, agent))
        }

    def code_of(self, agent: str) -> str | None:
        found = self._database.value("SELECT code FROM agent_codes WHERE agent = ?", (agent,))
        return None if found is None else str(found)

    def _pin(self, agent: str, code: str, waiting: set[bytes]) -> None:
        for task_id, has_called in begun_tasks(self._database, agent):
            if has_called or task_id not in waiting:
                row = (task_id, code)
                self._database.execute("INSERT OR IGNORE INTO task_codes VALUES (?, ?)", row)

    def _read_pinned(self) -> None:
        self._pinned = dict(self._database.rows("SELECT task_id, code FROM task_codes"))
        rows = self._database.rows("SELECT agent, code, grants FROM code_grants")
        self._grants = {(agent, code): json.loads(grants) for agent, code, grants in rows}
        for name, code in list(self._shared):
            if code not in self._pinned.values():
                self._shared.pop((name, code))[1].close()
