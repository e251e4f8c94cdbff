"""Serve registrar requests, and push revocations to members when there is no broker."""

import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.fleet.messages import PAGE_MAX, RequestKind, open_request
from akshi_mesh.features.fleet.registrar import Registrar
from akshi_mesh.features.fleet.registrar_broker import RegistrarBroker
from akshi_mesh.features.fleet.registrar_client import subject_of
from akshi_mesh.process.containment import contained
from akshi_mesh.storage.hold import AccessKind
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.circuit import BrokerMessage, key_of_name
from akshi_mesh.transport.errors import DialFailed, HandshakeFailed
from akshi_mesh.transport.limits import SourceBudgets
from sandbox.pacing.rate import LoopShare
from sandbox.pacing.signal import Signal

WAITING_MAX: Final = 1_024  # queued requests per connection; more are dropped and retried
AT_ONCE: Final = 16  # concurrent requests, since a join waits for its mailbox
MESSAGE_BYTES_MAX: Final = 4_096
# Rate limit per broker identity. All nodes that join with one invitation share an identity.
REQUESTS_BURST: Final = 512
REQUESTS_PER_S: Final = 500
DIALS_AT_ONCE: Final = 64
DIAL_S: Final = 3.0
SOURCE: Final = "fleet"  # the source label in the address book
ADDRESS_S: Final = 86_400.0  # how long an address from the member list stays valid


class RegistrarServer:
    """Serves fleet membership requests, such as joins and renewals, over TCP and NATS.

    Requests are ignored unless this node is the fleet's registrar.
    """

    def __init__(
        self, node: NodeContext, registrar: Callable[[], Registrar | None], broker: RegistrarBroker
    ) -> None:
        self._node = node
        self._registrar = registrar
        self._broker = broker
        self._budgets = SourceBudgets(burst=REQUESTS_BURST, per_s=REQUESTS_PER_S)
        self._share: LoopShare | None = None
        self._revoked = Signal()

    async def answer(self, message: bytes) -> bytes | None:
        """Handle an encrypted request. Return the encrypted response, or None to ignore it."""
        node = self._node
        self._share = share = self._share or LoopShare(takes_idle_time=lambda: True)
        await share.settle()
        if (registrar := self._registrar()) is None or node.hold.holds(AccessKind.MEMBERS):
            return None
        with contained("fleet.not_answered"), suppress(HandshakeFailed):
            with share:
                request, seal = open_request(
                    message, node.key, network=node.network, ephemeral=secrets.token_bytes(32)
                )
                answer = registrar.answer(request)
            if answer.chain and request.kind is RequestKind.JOIN:
                await self._broker.make_mailbox(request.key)
            for tell in node.hooks.on_member_seen if answer.chain else ():
                tell()
            if answer.chain and request.revocations > answer.revocations:
                self._suggest(request.key, request.addresses)
                node.links.need(request.key)  # it has revocations that we lost in a restore
            with share:
                return seal(answer)
        return None

    async def serve(self, session: BrokerSession) -> None:
        """Serve the registrar requests that arrive on one broker connection."""
        if self._registrar() is None:
            return
        put, waiting = trio.open_memory_channel[BrokerMessage](WAITING_MAX)

        def take(delivery: BrokerMessage) -> None:
            sender = delivery.subject.rpartition(".")[2]
            is_sound = delivery.replies_to_sender and len(delivery.data) <= MESSAGE_BYTES_MAX
            if is_sound and key_of_name(sender) and self._budgets.take(sender, trio.current_time()):
                with suppress(trio.WouldBlock):
                    put.send_nowait(delivery)

        async def work() -> None:
            async for delivery in waiting:
                if sealed := await self.answer(delivery.data):
                    session.publish(delivery.reply, sealed)

        session.subscribe(subject_of(self._node.me, "*"), take, queue="registrar")
        self._broker.make_due()
        async with trio.open_nursery() as nursery:
            for _ in range(AT_ONCE):
                nursery.start_soon(work)

    def spread_revocations(self) -> None:
        """Schedule direct delivery of the latest revocation list, in case there is no broker."""
        self._revoked.notify()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Deliver each new revocation list by connecting to every fleet member, until cancelled.

        This is skipped if a broker is connected, because the broker then distributes the list.
        """
        task_status.started()
        while True:
            await self._revoked.wait()
            registrar = self._registrar()
            if registrar is not None and not self._node.links.brokers.sessions:
                with contained("fleet.revocations_not_spread"):
                    await self._visit_members(registrar)

    async def _visit_members(self, registrar: Registrar) -> None:
        slots = trio.Semaphore(DIALS_AT_ONCE)
        after = b""

        async def visit(member: bytes) -> None:
            with trio.move_on_after(DIAL_S), suppress(DialFailed):
                await self._node.links.reach(member)
            slots.release()

        async with trio.open_nursery() as nursery:
            while rows := registrar.member_list.page(
                "", after=after, limit=PAGE_MAX, renewed_after_ms=0
            ):
                for row in rows:
                    if row.addresses and row.key != self._node.me:
                        await slots.acquire()
                        self._suggest(row.key, tuple(map(Address.parse, row.addresses.split())))
                        nursery.start_soon(visit, row.key)
                after = rows[-1].key

    def _suggest(self, member: bytes, addresses: tuple[Address, ...]) -> None:
        until = trio.current_time() + ADDRESS_S
        self._node.addresses.suggest(member, *addresses, source=SOURCE, until=until)
