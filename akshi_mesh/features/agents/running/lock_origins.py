"""Keep an agent from running until its old lock is known to have no namesake (see `origins.py`)."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass, field
from itertools import count
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.errors import OperatorError
from identity.errors import AkshiError
from sandbox.agent_spec import AgentSpec
from sandbox.pacing.backoff import Backoff

RETRY: Final = Backoff(5.0, 600.0, jitter=0)  # the network may start after the node
UNCHECKED: Final = "its lock must first be compared with the index of its private libraries"


@dataclass(eq=False, repr=False)
class LockOrigins:
    """Checks the locks in the background, because a node must also start without its index.

    It covers the agents that the node starts with. Commands check those that come later.

    Attributes:
        agents: A live view of the node's agents.
        hold: Keeps an agent from starting. Its tasks wait.
        release: Starts an agent, unless it has since been stopped for another reason.
        stop: Stops an agent, given its name, the reason and a hint.
    """

    agents: Mapping[str, AgentSpec]
    _: KW_ONLY
    hold: Callable[[str], None]
    release: Callable[[str], None]
    stop: Callable[[str, str, str], None]
    _unchecked: dict[str, str] = field(default_factory=dict)  # the latest failure, by agent

    def warnings(self) -> Iterator[str]:
        for name, why in self._unchecked.items():
            if why:
                yield f"agent {name}: the origin of its private libraries is unknown: {why}"

    async def hold_unchecked(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Hold the agents that need the check. This reads only files, before any agent starts."""
        for name, spec in list(self.agents.items()):
            if spec.is_own_python and await trio.to_thread.run_sync(_is_unchecked, spec):
                self._unchecked[name] = ""
                self.hold(name)
        task_status.started()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Ask the indexes, until each held agent is released or stopped."""
        task_status.started()
        for rounds in count(1):
            for name in list(self._unchecked):
                await self._check(name)
            if not self._unchecked:
                return
            await trio.sleep(RETRY.pause_s(rounds))

    async def _check(self, name: str) -> None:
        spec = self.agents.get(name)
        namesake = None
        try:
            if spec and spec.is_own_python:
                namesake = await trio.to_thread.run_sync(_namesake, spec, abandon_on_cancel=True)
        except (OperatorError, AkshiError, OSError) as failure:
            self._unchecked[name] = str(failure)
            return
        del self._unchecked[name]
        if name not in self.agents:  # it was removed meanwhile
            return
        if namesake:
            self.stop(name, str(namesake), namesake.hint)
        else:
            self.release(name)


def _is_unchecked(spec: AgentSpec) -> bool:
    source = Path(spec.source)
    if not any((source if source.is_dir() else source.parent).glob("*.lock")):
        return False  # most nodes never need the modules below
    from akshi_mesh.authoring.environments.resolve import unchecked_tier_2_lock
    from akshi_mesh.authoring.libraries import unchecked_tier_1_lock

    find = unchecked_tier_2_lock if spec.uses_runner else unchecked_tier_1_lock
    return find(source) is not None


def _namesake(spec: AgentSpec) -> OperatorError | None:
    from akshi_mesh.authoring.environments.origins import Namesake
    from akshi_mesh.authoring.environments.resolve import check_tier_2_origins
    from akshi_mesh.authoring.libraries import check_tier_1_origins

    try:
        (check_tier_2_origins if spec.uses_runner else check_tier_1_origins)(Path(spec.source))
    except Namesake as found:
        return found
    return None
