"""Take the orders of other nodes, have each carried out, and report on it.

An order is stored before its work begins, and goes on after a restart. A later order of the same
sender for the same agent interrupts it, unless runtime.toml is being changed.
"""

from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from typing import Final, NoReturn

import trio

from akshi_mesh.features.deploy.messages import (
    DeployOrder,
    DeployReport,
    OrderKind,
    OrderState,
)
from akshi_mesh.features.deploy.orders import HeldOrder, HeldOrders, Place
from akshi_mesh.features.deploy.question import question_id
from akshi_mesh.features.deploy.rights import DeployRights
from akshi_mesh.features.deploy.transfer import Send
from akshi_mesh.process.containment import contained
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.signal import Signal

NOT_FOR_YOU: Final = "it takes deployments only from peers on file and from its own fleet"
OUTDATED: Final = "a later order for this agent has come; deploy again to replace that"
NO_ROOM: Final = "too many orders wait there"
PAUSE_S: Final = 0.05  # between two rounds of reports
ERROR_PAUSE_S: Final = 5.0
ORDERS_BURST: Final = 64  # new orders of one sender, and refusals of all strangers in the audit log
ORDERS_PER_S: Final = 0.1


@dataclass(eq=False)
class Interruption:
    """Ends the work on an order, until that may no longer be ended."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_possible: bool = True

    def request(self) -> None:
        if self.is_possible:
            self.scope.cancel()

    async def forbid(self) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        self.is_possible = False


@dataclass(eq=False, repr=False)
class DeployReceiver:
    """The orders of other nodes.

    Attributes:
        carry_out: brings an order to a final state, or to `busy`.
        report_on: returns the reports on orders, with what their agents do now.
        withdraw: closes the question with this id.
        sponsor_of: returns the node whose limits a sender shares.
    """

    orders: HeldOrders
    rights: DeployRights
    _: KW_ONLY
    send: Send
    carry_out: Callable[[HeldOrder, Interruption], Awaitable[None]]
    report_on: Callable[[list[HeldOrder]], list[DeployReport]]
    withdraw: Callable[[bytes, str], None]
    sponsor_of: Callable[[bytes], bytes]
    now_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._working: dict[Place, Interruption] = {}
        self._untold: set[Place] = set()
        self._buckets: dict[bytes, TokenBucket] = {}
        self._changed = Signal()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Work on orders, and report on them, until cancelled."""
        self._untold.update(place for place, row in self.orders.rows.items() if row.is_at_work)
        async with trio.open_nursery() as nursery:
            task_status.started()
            while True:
                self._changed.clear()
                places = self._untold
                self._untold = set()
                rows = [self.orders.rows[place] for place in places if place in self.orders.rows]
                for row in rows:
                    if row.is_at_work and row.place not in self._working:
                        self._working[row.place] = Interruption()
                        nursery.start_soon(self._work, row.place)
                with contained("deploy.not_reported"):
                    for row, report in zip(rows, self.report_on(rows), strict=True):
                        self.send(row.peer, report)  # if it is lost, the order comes again
                await trio.sleep(PAUSE_S)
                await self._changed.wait()
        raise AssertionError("unreachable: it runs until cancelled")

    def take(self, peer: bytes, order: DeployOrder) -> None:
        """Handle an order. One that cannot be stored gets no answer, and comes again."""
        row = self.orders.rows.get((peer, order.agent))
        with contained("deploy.delayed", agent=order.agent):
            if not self.rights.may_ask(peer):
                self._refuse(peer, order, NOT_FOR_YOU, account=b"")
            elif row and order != row.order and order.serial <= row.order.serial:
                self._refuse(peer, order, OUTDATED, account=peer, latest=row.order.serial)
            elif row and order == row.order and row.state != OrderState.BUSY:
                self.tell(row.place)
            elif self._has_room(peer, order):
                self._begin(peer, order, row)
            else:
                self.send(peer, DeployReport(order.agent, order.serial, OrderState.BUSY, NO_ROOM))

    def tell(self, place: Place) -> None:
        """Report on an order soon."""
        self._untold.add(place)
        self._changed.notify()

    def poll_again(self) -> None:
        """Review the orders that wait for a person, since rights have changed."""
        for place, interruption in self._working.items():
            if self.orders.rows[place].state == OrderState.WAITING:
                interruption.request()

    def account_of(self, peer: bytes) -> tuple[bool, bytes]:
        """Return whether a sender has a right, and whose limits it uses."""
        return (True, peer) if self.rights.of(peer) else (False, self.sponsor_of(peer))

    def _begin(self, peer: bytes, order: DeployOrder, row: HeldOrder | None) -> None:
        state = OrderState.FETCHING if order.kind == OrderKind.INSTALL else OrderState.INSTALLING
        if row is not None:
            self.withdraw(question_id(peer, row.order), "the sender has changed its order")
        row = replace(
            row or HeldOrder(peer, order, state, 0),
            order=order,
            state=state,
            changed_ms=self.now_ms(),
            why="",
            cause="",
            approved=b"",
        )
        detail = f"{order.kind} {order.digest.hex()}".strip()
        self.orders.save(row, code="deploy-received", detail=detail)
        if interruption := self._working.get(row.place):
            interruption.request()
        self.tell(row.place)

    def _has_room(self, peer: bytes, order: DeployOrder) -> bool:
        return self._bucket(self.account_of(peer)[1]) and self.orders.make_room(
            peer, order, account_of=self.account_of, now_ms=self.now_ms()
        )

    def _refuse(
        self, peer: bytes, order: DeployOrder, why: str, *, account: bytes, latest: int = 0
    ) -> None:
        if self._bucket(account):
            self.orders.note(peer, order.agent, "deploy-refused", why)
        report = DeployReport(order.agent, order.serial, OrderState.REFUSED, why, latest=latest)
        self.send(peer, report)

    def _bucket(self, account: bytes) -> bool:
        now_s = trio.current_time()
        new = TokenBucket(burst=ORDERS_BURST, per_s=ORDERS_PER_S, now_s=now_s)
        return self._buckets.setdefault(account, new).take(now_s)

    async def _work(self, place: Place) -> None:
        while (row := self.orders.rows.get(place)) and row.is_at_work:
            interruption = self._working[place] = Interruption()
            await self._tidy(row)
            pause_s = ERROR_PAUSE_S
            with contained("deploy.delayed", agent=place[1]):
                with interruption.scope:
                    await self.carry_out(row, interruption)
                pause_s = 0.0
            await self._tidy(self.orders.rows.get(place, row))
            await trio.sleep(pause_s)
        del self._working[place]

    async def _tidy(self, row: HeldOrder) -> None:
        kept = [*row.kept, *[row.order.digest] * row.is_at_work]
        await trio.to_thread.run_sync(partial(self.orders.delete_packages, row.place, but=kept))
