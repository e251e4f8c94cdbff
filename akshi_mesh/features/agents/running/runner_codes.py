"""Provide the code of agents that use the runner, and rebuild their missing environments."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn

import structlog
import trio

from akshi_mesh.errors import OperatorError
from akshi_mesh.process.home import Home
from identity.errors import AkshiError
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.pacing.backoff import Backoff

if TYPE_CHECKING:
    from akshi_mesh.authoring.environments.store import CodeStore
    from sandbox.runtimes.native.runner.code import RunnerCode

log = structlog.get_logger()

RETRY: Final = Backoff(5.0, 600.0, jitter=0)
FAILURES_TO_ANNOUNCE: Final = 7  # about five minutes, which outlasts a network that starts late
FIRST_SWEEP_S: Final = 60.0  # after the agents have started
SWEEP_S: Final = 3_600.0
_FAILURES: Final = (OperatorError, AkshiError, OSError)


@dataclass(eq=False, slots=True)
class _Rebuild:
    """The installation of one environment, for the versions in `waiting`."""

    waiting: list[RunnerCode] = field(default_factory=list)
    turn: trio.Lock = field(default_factory=trio.Lock)
    failure: str = ""


@dataclass(eq=False, repr=False)
class RunnerCodes:
    """The node's `RunnerCodePort`.

    Attributes:
        agents: A live view of the node's agents.
        needed: Returns the CIDs that agents, rollbacks and unfinished tasks need.
        announce: Notifies the owner of an agent's problem.
    """

    home: Home
    agents: Mapping[str, AgentSpec]
    needed: Callable[[], set[str]]
    announce: Callable[[str, str], None]

    def __post_init__(self) -> None:
        self._rebuilds: dict[Path, _Rebuild] = {}
        self._users: dict[str, set[str]] = {}  # the names of agents, by CID

    @cached_property
    def _store(self) -> CodeStore:
        """Imported on first use, which is in a thread, because most nodes never need it."""
        from akshi_mesh.authoring.environments.store import CodeStore

        return CodeStore(self.home)

    async def cid(self, agent: AgentSpec) -> str:
        return await trio.to_thread.run_sync(lambda: self._store.current(agent).cid)

    async def copy(self, agent: AgentSpec) -> RunnerCode:
        others = [spec for spec in self.agents.values() if spec.name != agent.name]
        code = await trio.to_thread.run_sync(lambda: self._store.copy(agent, others))
        self._users.setdefault(code.cid, set()).add(agent.name)
        return code

    async def kept(self, agent: AgentSpec, cid: str) -> RunnerCode:
        """Return an earlier version of an agent. Raises InvalidAgent, OSError."""
        if not agent.uses_runner:  # the owner no longer allows this code to run natively
            raise InvalidAgent(agent.path, why="the task started in tier 2, which the agent left")
        self._users.setdefault(cid, set()).add(agent.name)
        return await trio.to_thread.run_sync(lambda: self._store.kept(cid))

    async def wait_installed(self, code: RunnerCode) -> None:
        """Install what is missing, and retry until that succeeds or the caller is cancelled."""
        if await trio.to_thread.run_sync(lambda: self._store.is_installed(code)):
            return
        rebuild = self._rebuilds.setdefault(code.environment, _Rebuild())
        rebuild.waiting.append(code)
        try:
            async with rebuild.turn:
                await self._install(code, rebuild)
        finally:
            rebuild.waiting.remove(code)
            if not rebuild.waiting:
                del self._rebuilds[code.environment]

    async def _install(self, code: RunnerCode, rebuild: _Rebuild) -> None:
        for failures in count(1):
            try:
                await trio.to_thread.run_sync(
                    self._store.install, code, lambda _: None, trio.from_thread.check_cancelled
                )
            except _FAILURES as failure:
                rebuild.failure = str(failure)
                if isinstance(failure, OperatorError) and failure.hint:
                    rebuild.failure += f"; {failure.hint}"
            else:
                return
            names = ", ".join(self._names(rebuild))
            log.warning("libraries.not_installed", agent=names, why=rebuild.failure)
            if failures == FAILURES_TO_ANNOUNCE:  # the reason could reveal the index's address
                problem = f"Tasks for {names} are waiting: libraries could not be installed."
                self.announce(names, f"{problem} See `akshi-node status`.")
            await trio.sleep(RETRY.pause_s(failures))

    def _names(self, rebuild: _Rebuild) -> list[str]:
        names = {name for code in rebuild.waiting for name in self._users.get(code.cid, ())}
        return sorted(names & self.agents.keys())

    def installing(self, agent: str) -> str:
        """Return the state of the installation that `agent` waits for, or "" if there is none."""
        for rebuild in self._rebuilds.values():
            if agent in self._names(rebuild):
                failure = rebuild.failure and f"; retrying after an error: {rebuild.failure}"
                return f"its tasks wait while its libraries are installed{failure}"
        return ""

    def warnings(self) -> Iterator[str]:
        return (f"agent {name}: {why}" for name in self.agents if (why := self.installing(name)))

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Delete the copies and environments that nothing needs. Runs until cancelled."""
        task_status.started()
        await trio.sleep(FIRST_SWEEP_S)
        while True:
            try:
                if self.home.sources_path.exists():
                    await trio.to_thread.run_sync(self._remove_unused, self.needed())
            except _FAILURES as error:
                log.warning("code.not_removed", why=str(error))
            await trio.sleep(SWEEP_S)

    def _remove_unused(self, cids: set[str]) -> None:
        self._store.remove_unused(cids)
