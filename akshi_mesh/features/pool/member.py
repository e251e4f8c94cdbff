"""The member side of a pool: report this node's capacity to senders, and support draining.

A query that finds the agent full stays pending for STANDS_S. When capacity frees up, the waiting
senders are notified one at a time, so that they do not all race for the same slot.
"""

import math
from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass
from typing import Final, NoReturn

import trio

from akshi_mesh.api.readiness import FAILURES_IN_ROW
from akshi_mesh.features.pool.messages import Room, RoomMessage, Standing
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.storage.database import Database
from sync.tasks.receiver import TaskReceiver
from sync.tasks.store import ReceivedTable

DRAINED: Final = """
CREATE TABLE IF NOT EXISTS pool_drained (only INTEGER PRIMARY KEY CHECK (only = 0)) STRICT
"""
STANDS_S: Final = 5.0
TURN_S: Final = 0.1  # time for one sender to use a slot before the next is notified
ASKERS_MAX: Final = 1_024  # waiting senders per agent; the rest have to poll
ABLE_S: Final = 1.0  # cache lifetime of an agent's dependency check
# A circuit breaker: after this backoff, a failing agent offers one slot as if it were healthy.
_TRIALS: Final = Backoff(30.0, 600.0, jitter=0)
_REFUSALS: Final = {
    Standing.OPEN: "the member has no free capacity",
    Standing.DRAINING: "it is draining",
    Standing.STOPPED: "its agent is stopped",
    Standing.NO_AGENT: "it has no such agent",
    Standing.UNABLE: "its agent is missing a dependency",
    Standing.FAILING: "the member has no free capacity",
}


@dataclass(eq=False, repr=False)
class PoolMember:
    """Reports the free capacity of this node's agents to nodes that send tasks to its pools.

    Attributes:
        capacity: returns how many tasks an agent runs concurrently.
        may_ask: returns whether a node may send tasks to an agent.
        answer: sends a response to a node.
        on_change: called when an agent's capacity may have changed.
        lacks: returns a truthy value if an agent's model, secret, directory or server is missing.
        failures: returns an agent's consecutive failure count, and the time of its last failure.
    """

    database: Database
    receiver: TaskReceiver
    received: ReceivedTable
    _: KW_ONLY
    agents: Collection[str]
    capacity: Callable[[str], int]
    may_ask: Callable[[bytes, str], bool]
    answer: Callable[[bytes, RoomMessage], None]
    on_change: Callable[[], None] = lambda: None
    lacks: Callable[[str], object] = lambda _agent: ()
    failures: Callable[[str], tuple[int, float]] = lambda _agent: (0, 0.0)

    def __post_init__(self) -> None:
        self.database.create([DRAINED])
        self.is_draining = self.database.value("SELECT 1 FROM pool_drained") is not None
        # For each agent, the waiting senders in FIFO order, with (query number, expiry).
        self._askers: dict[str, dict[bytes, tuple[int, float]]] = {}
        self._changed = Signal()
        self._unable: dict[str, bool] = {}  # cached until `_found_until_s`
        self._found_until_s = -math.inf

    def room(self, agent: str) -> Room:
        if agent not in self.agents:
            return Room(Standing.NO_AGENT)
        if self.is_draining:
            return Room(Standing.DRAINING)
        if not self.receiver.is_ready(agent):
            return Room(Standing.STOPPED)
        if self._is_unable(agent):
            return Room(Standing.UNABLE)
        busy = self.received.unfinished(agent)
        (failures, failed_s) = self.failures(agent)
        free = max(0, self.capacity(agent) - busy)
        if failures < FAILURES_IN_ROW:
            return Room(Standing.OPEN, free, busy)
        pause_s = _TRIALS.pause_s(failures - FAILURES_IN_ROW + 1)
        if not busy and failed_s + pause_s <= trio.current_time():
            return Room(Standing.OPEN, 1)
        return Room(Standing.FAILING, free, busy)

    def _is_unable(self, agent: str) -> bool:
        if self._found_until_s <= (now := trio.current_time()):
            self._unable = {}
            self._found_until_s = now + ABLE_S
        if agent not in self._unable:
            self._unable[agent] = bool(self.lacks(agent))
            if self._unable[agent]:
                self._changed.notify()  # make `run` poll, as no event reports a fix
        return self._unable[agent]

    def why_not_free(self, agent: str) -> str | None:
        """Return why `agent` cannot accept a pool task right now, or None if it can."""
        room = self.room(agent)
        return None if room.is_free else _REFUSALS[room.standing]

    def asked(self, peer: bytes, question: RoomMessage) -> None:
        """Answer a capacity query. Permissions are checked first, to keep agent names private."""
        agent = question.agent
        room = self.room(agent) if self.may_ask(peer, agent) else Room(Standing.NO_RIGHT)
        if room.is_free:
            self._askers.get(agent, {}).pop(peer, None)
        elif room.standing not in {Standing.NO_RIGHT, Standing.NO_AGENT}:
            askers = self._askers.setdefault(agent, {})
            if peer in askers or len(askers) < ASKERS_MAX:
                askers[peer] = question.number, trio.current_time() + STANDS_S
        self.answer(peer, RoomMessage(agent, question.number, room))

    def set_draining(self, *, is_draining: bool) -> None:
        with self.database.transaction(fsync=True):
            self.database.execute("DELETE FROM pool_drained")
            if is_draining:
                self.database.execute("INSERT INTO pool_drained VALUES (0)")
        self.is_draining = is_draining
        self._changed.notify()
        self.on_change()

    def load_changed(self, agent: str) -> None:
        if agent in self._askers:
            self._changed.notify()
        self.on_change()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Notify waiting senders of free capacity, until cancelled."""
        task_status.started()
        pause_s = math.inf
        while True:
            with trio.move_on_after(pause_s):
                await self._changed.wait()
            are_left = [self._tell(agent) for agent in list(self._askers)]
            pause_s = TURN_S if any(are_left) else math.inf
            if any(self._unable.values()):
                if self._found_until_s <= trio.current_time():
                    self._unable = {}
                    self.on_change()
                else:
                    pause_s = min(pause_s, ABLE_S)

    def _tell(self, agent: str) -> bool:
        """Notify nodes that are waiting to send `agent` a task, one node per free slot.

        Return True if more nodes should be notified later.
        """
        room = self.room(agent)
        askers = self._askers[agent]
        now = trio.current_time()
        for _ in range(room.free):
            while askers:
                peer = next(iter(askers))
                number, until_s = askers.pop(peer)
                if until_s > now and self.may_ask(peer, agent):
                    self.answer(peer, RoomMessage(agent, number, room))
                    break
        if not askers:
            del self._askers[agent]
        return bool(askers) and room.is_free
