"""Give each order of this node to a member that has room.

    orders wait ──▶ ask the linked members ──▶ bind to the least busy one that is free
                         └── none is idle ──▶ search for more members

Each round looks at all queues anew, so a restart or a failed commit needs no care. The choice is
only a guess: `sync/tasks/placing.py` makes sure that a task runs once, whatever is chosen.
"""

import math
import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Final, NoReturn

import trio

from akshi_mesh.features.pool import words
from akshi_mesh.features.pool.claims import Claims
from akshi_mesh.features.pool.failover import Failover
from akshi_mesh.features.pool.messages import NUMBER_MAX, RoomMessage, Standing
from akshi_mesh.features.pool.search import MemberSearch
from akshi_mesh.process.containment import contained
from sandbox.pacing.signal import Signal
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.support import Feature
from sync.tasks.pools import OrderQueue

ASKED_MIN: Final = 16  # members that are asked for one order; for many, two for each
BOUND_AT_ONCE: Final = 16  # orders in one transaction
HOLD_S: Final = 0.5  # for a search to find an idle member, while a busy one has room
SEARCH_PAUSE_S: Final = 0.5  # after a search in vain, while no member has room
SEARCH_PAUSE_FREE_S: Final = 5.0  # the same, while one has
HELLO_S: Final = 0.05
ERROR_PAUSE_S: Final = 1.0
_NEVER: Final = {Standing.NO_RIGHT, Standing.NO_AGENT}


@dataclass(slots=True)
class _Search:
    """The searches for one queue; `member_list` is None until one has found nobody."""

    began_s: float | None = None  # of the one that runs
    ended_s: float = -math.inf  # of the last one that was in vain
    member_list: set[bytes] | None = None


@dataclass(eq=False, repr=False)
class Placer:
    """Places the orders of this node; a `LinkObserver`.

    Attributes:
        linked: the nodes that have a link now.
        tags_of: returns the tags that a node has proven, or that the owner has given it.
        may_join: returns whether nodes that are unknown here may show a tag.
        ask: sends a question to a member.
        need: dials a node.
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
        """Place orders until cancelled."""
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
        raise AssertionError("unreachable: it runs until it is cancelled")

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
        """Do nothing: a question that was lost is asked again."""

    def link_down(self, peer: bytes) -> None:
        self._claims.forget(peer)

    def standings(self, queue: OrderQueue) -> dict[bytes, Standing | words.NoResponseReason]:
        """Return what each known member has said last, or why it has said nothing."""
        search = self._searches.get(queue, _Search())
        found: dict[bytes, Standing | words.NoResponseReason] = {}
        for key in {*self._members(queue), *(search.member_list or ())}:
            standing = self._claims.standing_of(key, queue.agent)
            found[key] = self._unheard(key) if standing is None else standing
        return found

    def has_searched(self, queue: OrderQueue) -> bool:
        return self._searches.get(queue, _Search()).member_list is not None

    def _unheard(self, key: bytes) -> Standing | words.NoResponseReason:
        if key != self.me and key not in self.linked:
            return words.NoResponseReason.ABSENT
        is_old = self.mesh.support.lacks(key, Feature.POOLS)
        return words.NoResponseReason.OLD if is_old else words.NoResponseReason.SILENT

    def _wake(self) -> None:
        self._changed.notify()

    def _settled(self, member: bytes, is_refusal: bool) -> None:
        self._claims.settled(member, trio.current_time(), is_refusal=is_refusal)

    def _members(self, queue: OrderQueue) -> list[bytes]:
        return [key for key in (self.me, *self.linked) if queue.tag in self.tags_of(key)]

    async def _round(self) -> None:
        queues = self._placing.orders.queues()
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
                if member := self._choose(queue, self._members(queue), count):
                    self._bind(queue, member)
            else:
                self._send_home(queue, queue.home)
            await trio.lowlevel.checkpoint()
        self._wake_at = min(self._wake_at, self._claims.deadline(began_s))

    def _watch(self, now: float) -> None:
        """Ask the members that have tasks which may move, to hear whether they are there."""
        for member, agent in self.failover.poll(now):
            if member == self.me or member in self.linked:
                self.ask(member, RoomMessage(agent, NUMBER_MAX))  # no claim has this number
            else:
                self.need(member)

    def _move(self, queue: OrderQueue, former: frozenset[bytes], task_ids: list[bytes]) -> None:
        """Give the first of these tasks to a free member that has not had it."""
        others = [key for key in self._members(queue) if key not in former]
        member = self._choose(queue, others, len(task_ids)) if task_ids else None
        if member and task_ids and self.failover.may_move(now := trio.current_time()):
            self._claims.chosen(member, now)
            with self.mesh.transaction():
                tags = self.tags_of(member)
                effects = self.mesh.tasks.move(task_ids.pop(0), member, tags, self.clock())
                self.mesh.after_commit(effects)
            self._claims.settled(member, now, is_refusal=False)  # it has less room than it said
            self._wake()

    def _choose(self, queue: OrderQueue, members: list[bytes], count: int) -> bytes | None:
        """Return the one of `members` that gets the next task of a queue, if that is clear now."""
        agent = queue.agent
        now = trio.current_time()
        self._ask(members, agent, count)
        best = self._claims.best(members, agent, now)
        if self._claims.is_gathering(members, agent, now) and (count == 1 or not best or best[1]):
            return None
        if best is None or best[1]:
            is_held = self._search(queue, count, has_room=best is not None)
            if best is None or is_held:
                return None
        return best[0]

    def _ask(self, members: list[bytes], agent: str, count: int) -> None:
        """Let a question stand at enough members for `count` orders."""
        now = trio.current_time()
        support = self.mesh.support
        due = [key for key in members if self._claims.is_due(key, agent, now)]
        wanted = max(ASKED_MIN, 2 * count) - (len(members) - len(due))
        for key in random.sample(due, max(0, min(wanted, len(due)))):
            if support.supports(key, Feature.POOLS):
                self.ask(key, self._claims.ask(key, agent, now))
            elif not support.lacks(key, Feature.POOLS):  # its first hello is on its way
                self._wake_at = min(self._wake_at, now + HELLO_S)

    def _bind(self, queue: OrderQueue, member: bytes, count: int = 1) -> None:
        self._claims.chosen(member, trio.current_time())
        tags = self.tags_of(member)
        with self.mesh.transaction():
            for _ in range(count):
                self.mesh.after_commit(self._placing.bind(queue, member, tags, self.clock()))
        self._wake()

    def _send_home(self, queue: OrderQueue, home: bytes) -> None:
        """Bind the orders of conversations to their member, however busy or far it is."""
        if queue.tag in self.tags_of(home):
            self._bind(queue, home, BOUND_AT_ONCE)
        elif home == self.me or home in self.linked or not self.may_dial(home):
            self._give_up(queue, words.home_is_gone(queue, self.name_of(home)))
        else:  # its membership has ended here; the next handshake may show a new one
            self._search(queue, 0, has_room=True)

    def _search(self, queue: OrderQueue, count: int, *, has_room: bool) -> bool:
        """Begin a search if one is due; return True if it is worth waiting for."""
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
        search.began_s, search.ended_s = None, -math.inf if has_found else trio.current_time()
        self._wake()

    def _give_up_if_hopeless(self, queue: OrderQueue) -> None:
        """End the orders if each node with the tag has said that it will never take them."""
        standings = self.standings(queue)
        if _NEVER.issuperset(standings.values()) and (standings or not self.may_join()):
            self._give_up(queue, words.why_unplaced(queue, standings))

    def _give_up(self, queue: OrderQueue, why: str) -> None:
        with self.mesh.transaction():
            self.mesh.after_commit(self.mesh.tasks.give_up(queue, why, self.clock()))
