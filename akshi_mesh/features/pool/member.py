"""The member side of a pool: report this node's capacity to senders, and support draining.

A query that finds the agent full stays pending for STANDS_S. When capacity frees up, the waiting
senders are notified one at a time, so that they do not all race for the same slot. `turns.py`
decides what a sender with a batch is offered.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass
from typing import Final, NamedTuple, NoReturn

import trio

from akshi_mesh.api.readiness import FAILURES_IN_ROW
from akshi_mesh.features.pool.messages import Room, RoomMessage, Standing
from akshi_mesh.features.pool.turns import Turns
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


class _PendingQuery(NamedTuple):
    query: RoomMessage
    until_s: float


@dataclass(eq=False, repr=False)
class PoolMember:
    """Reports the free capacity of this node's agents to nodes that send tasks to its pools.

    Attributes:
        capacity: returns how many tasks an agent runs concurrently.
        prefetch_capacity: returns how many it may hold, which is more if its tasks are short.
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
    prefetch_capacity: Callable[[str], int]
    may_ask: Callable[[bytes, str], bool]
    answer: Callable[[bytes, RoomMessage], None]
    on_change: Callable[[], None] = lambda: None
    lacks: Callable[[str], object] = lambda _agent: ()
    failures: Callable[[str], tuple[int, float]] = lambda _agent: (0, 0.0)

    def __post_init__(self) -> None:
        self.database.create([DRAINED])
        self.is_draining = self.database.value("SELECT 1 FROM pool_drained") is not None
        # For each agent, the waiting senders in FIFO order.
        self._askers: dict[str, dict[bytes, _PendingQuery]] = {}
        self._turns: defaultdict[str, Turns] = defaultdict(Turns)  # by agent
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

    def why_not_free(self, agent: str, peer: bytes) -> str | None:
        """Return why `agent` cannot accept a pool task from `peer` right now, or None if it can."""
        room = self.room(agent)
        if room.standing not in {Standing.OPEN, Standing.FAILING}:
            return _REFUSALS[room.standing]
        turns = self._turns[agent]
        now = trio.current_time()
        is_open = room.standing is Standing.OPEN
        if room.is_free or (is_open and turns.may_wait(peer, now, held=self._held(agent, peer))):
            turns.accepted(peer)
            return None
        turns.refused(peer, now)
        return _REFUSALS[room.standing]

    def _held(self, agent: str, peer: bytes) -> int:
        queues = self.received.queues(agent)
        return sum(count for (sender, _), count in queues.items() if sender == peer)

    def asked(self, peer: bytes, question: RoomMessage) -> None:
        """Answer a capacity query. Permissions are checked first, to keep agent names private."""
        agent = question.agent
        room = self.room(agent) if self.may_ask(peer, agent) else Room(Standing.NO_RIGHT)
        if room.standing in {Standing.NO_RIGHT, Standing.NO_AGENT}:
            self.answer(peer, RoomMessage(agent, question.number, room))
            return
        now = trio.current_time()
        if renewal := self._turns[agent].asked(peer, question.batch, now):
            withdrawal = Room(room.standing, free=0, busy=room.busy)
            self.answer(renewal.peer, RoomMessage(agent, renewal.number, withdrawal))
        response = self._response(peer, question, room)
        if response.slots(question.batch):
            self._askers.get(agent, {}).pop(peer, None)
            self._offer(peer, question, response)
            return
        askers = self._askers.setdefault(agent, {})
        if peer in askers or len(askers) < ASKERS_MAX:
            askers[peer] = _PendingQuery(question, now + STANDS_S)
        if room.is_free:  # it is promised to another sender, and no event reports the end of that
            self._changed.notify()
        self.answer(peer, response)

    def _response(self, peer: bytes, query: RoomMessage, room: Room) -> RoomMessage:
        if query.batch is None:
            return RoomMessage(query.agent, query.number, room)
        now = trio.current_time()
        waiting = {
            pending.query.batch
            for asker, pending in self._askers.get(query.agent, {}).items()
            if asker != peer and now < pending.until_s
        }
        ahead = self._ahead(query.agent, room)
        return self._turns[query.agent].respond(
            peer, query, room, now, ahead=ahead, waiting=waiting
        )

    def _ahead(self, agent: str, room: Room) -> int:
        """Return how many more tasks could wait for a slot. A failing agent only seems fast."""
        failures, _ = self.failures(agent)
        if room.standing is not Standing.OPEN or failures >= FAILURES_IN_ROW:
            return 0
        return max(0, self.prefetch_capacity(agent) - room.busy - room.free)

    def _offer(self, peer: bytes, query: RoomMessage, response: RoomMessage) -> None:
        held = self._held(query.agent, peer)
        self._turns[query.agent].gave(peer, query, response, trio.current_time(), held=held)
        self.answer(peer, response)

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
        # Places ahead go to one sender, since each response offers all of them.
        left = room.free or min(1, self._ahead(agent, room))
        for peer, (query, until_s) in list(askers.items()) if left else ():
            if until_s <= now or not self.may_ask(peer, agent):
                del askers[peer]
            elif (response := self._response(peer, query, room)).slots(query.batch):
                del askers[peer]
                self._offer(peer, query, response)
                left -= 1
                if not left:
                    break
        if not askers:
            del self._askers[agent]
        return bool(askers) and room.is_free
