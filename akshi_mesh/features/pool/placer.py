"""Assign each of this node's queued pool tasks to a member with capacity.

    tasks are queued ──▶ query the connected members ──▶ assign to the least busy free one
                               └── none is idle ──▶ search for more members

Each round rereads all queues, so restarts and failed commits need no special handling. The choice
is only a heuristic: `sync/tasks/placing.py` ensures that a task runs once, whichever member is
chosen.
"""

import math
import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Final, NoReturn

import trio

from akshi_mesh.features.pool import explanations
from akshi_mesh.features.pool.claims import Claims
from akshi_mesh.features.pool.failover import Failover
from akshi_mesh.features.pool.messages import NUMBER_MAX, BatchKind, RoomMessage, Standing
from akshi_mesh.features.pool.search import MemberSearch
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.tasks.placing import MemberAnswer
from sync.tasks.pools import OrderQueue

ASKED_MIN: Final = 16  # members queried, or two per queued task if that is more
BOUND_AT_ONCE: Final = 64  # tasks assigned per transaction
HOLD_S: Final = 0.5  # how long to search for an idle member before using a busy one
SEARCH_PAUSE_S: Final = 0.5  # after an unsuccessful search, if no member has capacity
SEARCH_PAUSE_FREE_S: Final = 5.0  # after an unsuccessful search, if one has
ERROR_PAUSE_S: Final = 1.0
_NEVER: Final = {Standing.NO_RIGHT, Standing.NO_AGENT}


@dataclass(slots=True)
class _Search:
    """The state of the search for pool members that can run one queue's tasks.

    `member_list` is None unless a search had to fetch the full list of members.
    """

    began_s: float | None = None  # start of the running search
    ended_s: float = -math.inf  # end of the last unsuccessful search
    member_list: set[bytes] | None = None  # None unless a search had to fetch all members


@dataclass(eq=False, repr=False)
class Placer:
    """Chooses a node for each task that this node sends to a pool (the nodes with a given tag).

    Implements `LinkObserver`.

    Attributes:
        tags_of: returns a node's tags, from its membership or assigned by the owner.
        may_join: returns whether nodes that are still unknown could turn up with a tag.
        ask: sends a capacity query to a member.
        need: requests a link to a node.
        is_deploying: returns whether this node's deployment may still bring an agent to a member.
    """

    mesh: SyncEngine
    _: KW_ONLY
    me: bytes
    linked: Collection[bytes]
    tags_of: Callable[[bytes], Collection[str]]
    may_dial: Callable[[bytes], bool]
    may_join: Callable[[], bool]
    name_of: Callable[[bytes], str]
    ask: Callable[[bytes, RoomMessage], None]
    search: MemberSearch
    clock: Callable[[], Moment]
    need: Callable[[bytes], None] = lambda _peer: None
    is_deploying: Callable[[bytes, str], bool] = lambda _member, _agent: False

    def __post_init__(self) -> None:
        self._placing = self.mesh.tasks.placing
        self._placing.on_change.fill(self._wake)
        self._placing.on_answer.fill(self._settled)
        self._claims = Claims(self._placing.orders.bound_to)
        self.failover = Failover(self._placing.movable)
        self._searches: dict[OrderQueue, _Search] = {}
        self._changed = Signal()
        self._wake_at = math.inf
        self._nursery: trio.Nursery | None = None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Assign pool tasks until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            while True:
                self._changed.clear()
                is_done = False
                with contained("pool.not_placed"):
                    await self._round()
                    is_done = True
                if is_done:
                    with trio.move_on_at(self._wake_at):
                        await self._changed.wait()
                else:
                    await trio.sleep(ERROR_PAUSE_S)
        raise AssertionError("unreachable: the placer runs until it is cancelled")

    def start(self, work: Callable[[], Awaitable[None]]) -> None:
        assert self._nursery is not None, "only rounds and their searches start work"
        self._nursery.start_soon(work)

    def answered(self, member: bytes, answer: RoomMessage) -> None:
        self.failover.heard(member, trio.current_time())
        if self._claims.answered(member, answer, trio.current_time()):
            self._wake()

    def members_changed(self) -> None:
        if self._searches:
            self._wake()

    def link_up(self, _peer: bytes) -> None:
        self.members_changed()

    def link_room(self, peer: bytes) -> None:
        """Do nothing when a link can send again, because dropped capacity queries are retried."""

    def link_down(self, peer: bytes) -> None:
        self._claims.forget(peer)

    def standings(self, queue: OrderQueue) -> dict[bytes, Standing | explanations.NoResponseReason]:
        """Return each known member's last reported state, or why it has not responded."""
        search = self._searches.get(queue, _Search())
        found: dict[bytes, Standing | explanations.NoResponseReason] = {}
        for key in {*self._members(queue), *(search.member_list or ())}:
            standing = self._claims.standing_of(key, queue.agent)
            found[key] = self._unheard(key) if standing is None else standing
            if standing in _NEVER and self.is_deploying(key, queue.agent):
                found[key] = explanations.NoResponseReason.DEPLOYING
        return found

    def could_prefetch(self, agent: str) -> bool:
        return self._claims.could_prefetch(agent)

    def has_searched(self, queue: OrderQueue) -> bool:
        return self._searches.get(queue, _Search()).member_list is not None

    def _unheard(self, key: bytes) -> Standing | explanations.NoResponseReason:
        if key != self.me and key not in self.linked:
            return explanations.NoResponseReason.ABSENT
        return explanations.NoResponseReason.SILENT

    def _wake(self) -> None:
        self._changed.notify()

    def _settled(self, member: bytes, answer: MemberAnswer) -> None:
        self._claims.settled(member, trio.current_time(), answer)

    def _members(self, queue: OrderQueue) -> list[bytes]:
        return [key for key in (self.me, *self.linked) if queue.tag in self.tags_of(key)]

    async def _round(self) -> None:
        # A longer backlog changes no decision, since every member is then asked already.
        queues = self._placing.orders.queues(count_max=BOUND_AT_ONCE + len(self.linked) + 1)
        began_s = trio.current_time()
        self._watch(began_s)
        waiting = [*(queue for queue, _ in self.failover.lost), *queues]
        self._claims.keep_only({queue.agent for queue in waiting})
        self._searches = {queue: self._searches.get(queue) or _Search() for queue in waiting}
        self._wake_at = self.failover.deadline
        for (queue, former), task_ids in list(self.failover.lost.items()):
            self._move(queue, former, task_ids)
        for queue, count in queues.items():
            if queue.home is None:
                self._place(queue, count)
            else:
                self._send_home(queue, queue.home)
            await trio.lowlevel.checkpoint()
        self._wake_at = min(self._wake_at, self._claims.deadline(began_s))

    def _watch(self, now: float) -> None:
        """Check that the pool members that hold reassignable tasks are still alive."""
        for member, agent in self.failover.poll(now):
            if member == self.me or member in self.linked:
                self.ask(member, RoomMessage(agent, NUMBER_MAX))  # never a real query's number
            else:
                self.need(member)

    def _move(self, queue: OrderQueue, former: frozenset[bytes], task_ids: list[bytes]) -> None:
        """Reassign the first of `task_ids` to an available pool member that is not in `former`."""
        if not task_ids:
            return
        others = [key for key in self._members(queue) if key not in former]
        self._ask(others, queue.agent, len(task_ids))
        member = self._choose(queue, others, len(task_ids))
        if member and self.failover.may_move(now := trio.current_time()):
            self._claims.chosen(member, now)
            with self.mesh.transaction():
                tags = self.tags_of(member)
                effects = self.mesh.tasks.move(task_ids.pop(0), member, tags, self.clock())
                self.mesh.after_commit(effects)
            self._claims.settled(member, now, MemberAnswer.TAKEN)  # its capacity is now stale
            self._wake()

    def _place(self, queue: OrderQueue, count: int) -> None:
        """Fill the members' free slots from the `count` tasks in `queue`, in one transaction."""
        members = self._members(queue)
        limit = min(count, BOUND_AT_ONCE)
        prefetched = self._placing.count_prefetched(queue, limit)
        # A round places tasks of one kind, so that no ordinary task waits at a member.
        limit = prefetched or limit
        batch = BatchKind.PLAIN if count > 1 else None
        if prefetched:
            batch = BatchKind.PREFETCHED
        self._ask(members, queue.agent, count, batch)
        member = self._choose(queue, members, count, batch)
        if member is None:
            return
        bound = 0
        with self.mesh.transaction():
            while member is not None:
                self._bind(queue, member)
                bound += 1
                is_last = bound == limit
                member = None if is_last else self._choose(queue, members, count - bound, batch)
        # Usually the members are now full, and their answers start the next round. But more slots
        # may be free, and `failover` has to learn of the tasks that it must watch.
        if bound == limit or self._placing.movable.has_rows:
            self._wake()

    def _choose(
        self, queue: OrderQueue, members: list[bytes], count: int, batch: BatchKind | None = None
    ) -> bytes | None:
        """Pick the member for a queue's next task, or return None if it is better to wait."""
        agent = queue.agent
        now = trio.current_time()
        best = self._claims.best(members, agent, now, batch)
        # `best[1]` is the load. With a backlog, use an idle member without waiting for the rest.
        if self._claims.is_awaiting_reports(members, agent, now) and (
            count == 1 or not best or best[1]
        ):
            return None
        if best is None or best[1]:
            is_held = self._search(queue, count, has_room=best is not None)
            if best is None or is_held:
                return None
        return best[0]

    def _ask(
        self, members: list[bytes], agent: str, count: int, batch: BatchKind | None = None
    ) -> None:
        """Ask a random sample of pool `members` how much capacity their `agent` has.

        The sample is sized so that about two members have been asked for each of `count` waiting
        tasks.
        """
        now = trio.current_time()
        due = [key for key in members if self._claims.is_due(key, agent, now)]
        wanted = max(ASKED_MIN, 2 * count) - (len(members) - len(due))
        for key in random.sample(due, max(0, min(wanted, len(due)))):
            self.ask(key, self._claims.ask(key, agent, now, batch))

    def _bind(self, queue: OrderQueue, member: bytes) -> None:
        self._claims.chosen(member, trio.current_time())
        tags = self.tags_of(member)
        self.mesh.after_commit(self._placing.bind(queue, member, tags, self.clock()))

    def _send_home(self, queue: OrderQueue, home: bytes) -> None:
        """Assign a conversation's follow-up tasks to `home`, the pool member that holds it.

        The tasks go there even if that member is busy, and fail if it has left the pool.
        """
        if queue.tag in self.tags_of(home):
            with self.mesh.transaction():
                for _ in range(BOUND_AT_ONCE):
                    self._bind(queue, home)
            self._wake()
        elif home == self.me or home in self.linked or not self.may_dial(home):
            self._give_up(queue, explanations.home_is_gone(queue, self.name_of(home)))
        else:  # our copy of its membership expired; a handshake may bring a new one
            self._search(queue, 0, has_room=True)

    def _search(self, queue: OrderQueue, count: int, *, has_room: bool) -> bool:
        """Start looking for more pool members for `queue`, if a search is due.

        Return True if a running search began recently enough to be worth waiting for.
        """
        search = self._searches[queue]
        now = trio.current_time()
        next_s = search.ended_s + (SEARCH_PAUSE_FREE_S if has_room else SEARCH_PAUSE_S)
        if search.began_s is None and next_s <= now:
            search.began_s = now
            self.start(partial(self._run_search, queue, count, search))
        until_s = next_s if search.began_s is None else search.began_s + HOLD_S
        if until_s > now:
            self._wake_at = min(self._wake_at, until_s)
        return search.began_s is not None and until_s > now

    async def _run_search(self, queue: OrderQueue, count: int, search: _Search) -> None:
        has_found = False
        with contained("pool.not_searched"):
            before = set(self._members(queue))
            if queue.home is not None:
                await self.search.dial([queue.home])
            else:
                search.member_list = await self.search.search(
                    queue, count, partial(self._members, queue)
                )
            has_found = not before.issuperset(self._members(queue))
            if search.member_list is not None and self._searches.get(queue) is search:
                self._give_up_if_hopeless(queue)
        search.began_s = None
        search.ended_s = -math.inf if has_found else trio.current_time()
        self._wake()

    def _give_up_if_hopeless(self, queue: OrderQueue) -> None:
        """Fail the tasks in `queue` if no pool member will ever run them.

        This is so if every member lacks the agent or denies this node permission, or if the pool is
        empty and no node can join it later.
        """
        standings = self.standings(queue)
        if _NEVER.issuperset(standings.values()) and (standings or not self.may_join()):
            self._give_up(queue, explanations.why_unplaced(queue, standings))

    def _give_up(self, queue: OrderQueue, why: str) -> None:
        with self.mesh.transaction():
            self.mesh.after_commit(self.mesh.tasks.give_up(queue, why, self.clock()))
