"""Stop each agent whose lock has a namesake of a private library (see `origins.py`)."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.errors import OperatorError
from identity.errors import AkshiError
from sandbox.agent_spec import AgentSpec

RETRY_S: Final = 600.0


@dataclass(eq=False, repr=False)
class LockOrigins:
    """Checks the locks in the background, because a node must also start without its index.

    Attributes:
        agents: A live view of the node's agents.
        stop: Stops an agent, given its name, the reason and a hint.
    """

    agents: Mapping[str, AgentSpec]
    stop: Callable[[str, str, str], None]
    _unknown: dict[str, str] = field(default_factory=dict)  # why, by agent

    def warnings(self) -> Iterator[str]:
        for name, why in self._unknown.items():
            yield f"agent {name}: the origin of its private libraries is unknown: {why}"

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Check the agents that the node starts with. Commands check those that come later."""
        task_status.started()
        for name in list(self.agents):
            await self._check(name)
        while self._unknown:
            await trio.sleep(RETRY_S)
            for name in list(self._unknown):
                await self._check(name)

    async def _check(self, name: str) -> None:
        spec = self.agents.get(name)
        try:
            if spec and spec.is_own_python:
                found = await trio.to_thread.run_sync(_namesake, spec, abandon_on_cancel=True)
                if found:
                    self.stop(name, str(found), found.hint)
        except (OperatorError, AkshiError, OSError) as failure:
            self._unknown[name] = str(failure)
        else:
            self._unknown.pop(name, None)


def _namesake(spec: AgentSpec) -> OperatorError | None:
    source = Path(spec.source)
    if not any((source if source.is_dir() else source.parent).glob("*.lock")):
        return None  # most nodes never need the modules below
    from akshi_mesh.authoring.environments.origins import Namesake
    from akshi_mesh.authoring.environments.resolve import check_tier_2_origins
    from akshi_mesh.authoring.libraries import check_tier_1_origins

    try:
        (check_tier_2_origins if spec.uses_runner else check_tier_1_origins)(source)
    except Namesake as found:
        return found
    return None
