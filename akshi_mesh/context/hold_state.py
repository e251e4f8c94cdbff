"""Let a node's services check and wait for its hold. `storage/hold.py` explains holds.

Each kind of access is refused where it is used: peers in the transport, secrets in the broker, and
money in the reservation. To keep tasks from failing on such a refusal, an agent starts no task
while any access that it could need is on hold. Delaying only the call is not enough, because the
agent's own HTTP client or database driver would time out and fail the task.
"""

from collections.abc import Callable, Set
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.storage.hold import CONFIRM, AccessKind, lift_hold, read_hold
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.errors import FaultCode, PortRefused

_OUTSIDE: Final = frozenset({Capability.HTTP_FETCH, Capability.MCP, Capability.SPEND})


class HoldState:
    """Reads the marker once, and decides which work has to wait.

    Attributes:
        current: The hold, or None.
        has_secrets: Returns whether the node has any secret.
        access_of_models: Returns the kinds of access that the node's models need.
    """

    def __init__(
        self,
        path: Path,
        *,
        has_secrets: Callable[[], bool] = lambda: True,
        access_of_models: Callable[[], Set[AccessKind]] = frozenset,
    ) -> None:
        self.current = read_hold(path)
        self.has_secrets = has_secrets
        self.access_of_models = access_of_models
        self._path = path
        self._lifted = trio.Event()

    def holds(self, kind: AccessKind) -> bool:
        return self.current is not None and kind in self.current.kinds

    def require(self, kind: AccessKind) -> None:
        """Raise PortRefused if `kind` is on hold."""
        if self.holds(kind):
            why = f"this node is on hold, and uses no {kind} until its owner runs `{CONFIRM}`"
            raise PortRefused(FaultCode.UNAVAILABLE, why)

    async def wait_for(self, kind: AccessKind) -> None:
        """Return once `kind` is not on hold."""
        if self.holds(kind):
            await self._lifted.wait()

    async def wait_for_agent(self, agent: AgentSpec | None) -> None:
        """Return once the hold does not delay `agent`."""
        if self.delays(agent):
            await self._lifted.wait()

    def delays(self, agent: AgentSpec | None) -> bool:
        """Return whether the tasks of `agent` wait, because they could need what is on hold."""
        if self.current is None or agent is None:
            return False
        needed: set[AccessKind] = set()
        if agent.capabilities & _OUTSIDE or agent.postgres or agent.s3 or agent.url:
            needed.add(AccessKind.AGENTS)
            if self.has_secrets():
                needed.add(AccessKind.SECRETS)
            if agent.spend is not None:
                needed.add(AccessKind.MONEY)
        if Capability.INFERENCE in agent.capabilities:
            needed |= self.access_of_models()
        return not needed.isdisjoint(self.current.kinds)

    def lift(self) -> None:
        """End the hold, first on disk. Raises OSError, and the hold then stays."""
        lift_hold(self._path)
        self.current = None
        self._lifted.set()
