"""Connect to more pool members: those that claim an offer, and a sample of the member list."""

import random
from collections.abc import Awaitable, Callable, Collection
from dataclasses import KW_ONLY, dataclass
from functools import partial
from typing import Final

import trio

from akshi_mesh.features.pool.offers import Offers
from akshi_mesh.transport.errors import DialFailed
from sandbox.pacing.rate import TokenBucket
from sync.tasks.pools import OrderQueue

OFFERS_MAX: Final = 8  # concurrent offers
FROM_LIST_MAX: Final = 8  # concurrent dials
LINKED_ENOUGH: Final = 32  # with this many connected members, only claims trigger dials
DIAL_S: Final = 10.0
WAIT_S: Final = 1.0  # how long a search waits for dials; slower ones continue in the background
REDIAL_S: Final = 10.0  # delay after a dial that failed or did not reach a pool member
TRIED_MAX: Final = 4_096  # keys; beyond this, all may be dialled again
# Anyone on the broker can send a claim, so rate-limit the dials that claims trigger.
CLAIMED_BURST: Final = 32
CLAIMED_PER_S: Final = 4.0


@dataclass(eq=False, repr=False)
class MemberSearch:
    """Finds and connects to more members of a task pool.

    A node is only a candidate until the handshake confirms its membership.

    Attributes:
        member_list: returns all nodes that have a given tag, including those that are offline.
        reach: connects to a node, or raises DialFailed.
        start: runs a function in the background.
    """

    offers: Offers
    _: KW_ONLY
    me: bytes
    linked: Collection[bytes]
    member_list: Callable[[str], Awaitable[set[bytes]]]
    reach: Callable[[bytes], Awaitable[None]]
    start: Callable[[Callable[[], Awaitable[None]]], None]

    def __post_init__(self) -> None:
        self._tried: dict[bytes, float] = {}  # when each key may be dialled again
        self._claimed = TokenBucket(burst=CLAIMED_BURST, per_s=CLAIMED_PER_S, now_s=0.0)

    async def search(
        self, queue: OrderQueue, count: int, members: Callable[[], Collection[bytes]]
    ) -> set[bytes] | None:
        """Find and connect to pool members that could run `count` tasks from `queue`.

        First ask for free members through the brokers. If that is not enough, fetch the pool's full
        member list and try some of those. `members` returns the members that are already connected.

        Returns:
            The keys in the full member list, or None if the list was not needed.
        """
        before = set(members())
        claims = await self.offers.find(queue.tag, queue.agent, min(count + 1, OFFERS_MAX))
        now = trio.current_time()
        claimed = [key for key in self._new(claims) if self._claimed.take(now)]
        if len(claimed) >= count:
            await self.dial(claimed)
            if not before.issuperset(members()):
                return None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.dial, claimed)
            member_list = await self.member_list(queue.tag)
            if len(before) < LINKED_ENOUGH:
                new = self._new(member_list.difference(claimed))
                await self.dial(random.sample(new, min(len(new), FROM_LIST_MAX)))
        return member_list

    async def dial(self, keys: Collection[bytes]) -> None:
        """Connect to the nodes in `keys` that were not tried recently, waiting only briefly."""
        ends = {key: trio.Event() for key in self._new(keys)}
        if len(self._tried) > TRIED_MAX:
            self._tried.clear()
        for key, end in ends.items():
            self._tried[key] = trio.current_time() + REDIAL_S
            self.start(partial(self._dial, key, end))
        with trio.move_on_after(WAIT_S):
            for end in ends.values():
                await end.wait()

    async def _dial(self, key: bytes, end: trio.Event) -> None:
        try:
            with trio.move_on_after(DIAL_S):
                await self.reach(key)
                self._tried.pop(key, None)
        except DialFailed:
            pass  # `peers` shows why
        finally:
            end.set()

    def _new(self, keys: Collection[bytes]) -> list[bytes]:
        now = trio.current_time()
        unlinked = (key for key in keys if key != self.me and key not in self.linked)
        return [key for key in unlinked if self._tried.get(key, now) <= now]
