"""Run the dials that the reconnect policy orders, and those that replace a relayed link."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.brokers import Brokers
from akshi_mesh.transport.dialer import Dialer
from akshi_mesh.transport.errors import DialFailed, HostUnreachable
from akshi_mesh.transport.live_link import LiveLink
from akshi_mesh.transport.refusal_policy import RefusalPolicy
from identity.keys import Did

# Interval between attempts to replace a relayed link with a direct one.
UPGRADE_EVERY_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class _OngoingDial:
    scope: trio.CancelScope
    known: tuple[Address, ...]  # the addresses of the peer when it began


@dataclass(eq=False, repr=False, kw_only=True)
class Dials:
    """The dials in progress. `Links` describes the callbacks that it passes on."""

    dialer: Dialer
    brokers: Brokers
    addresses: AddressBook
    refusals: RefusalPolicy
    may_dial: Callable[[bytes], bool]
    had_link: Callable[[bytes], bool]
    hint_if_moved: Callable[[bytes, HostUnreachable], str | None]
    start: Callable[[Callable[[], Awaitable[None]]], None]
    run_link: Callable[[Connection], Awaitable[None]]
    on_failed: Callable[[bytes, DialFailed, bool], None]  # True if it had an address or a broker
    _dials: dict[bytes, _OngoingDial] = field(default_factory=dict)

    async def dial(self, peer: bytes, addresses: tuple[Address, ...]) -> None:
        """Connect to `peer`, and run the link until it closes."""
        connection = None
        with trio.CancelScope() as scope:
            known = self.addresses.addresses(peer, trio.current_time())
            dial = self._dials[peer] = _OngoingDial(scope, known)
            try:
                connection = await self._connect(peer, addresses)
            except DialFailed as failure:
                self.on_failed(peer, failure, bool(addresses or self.brokers.urls))
            finally:
                if self._dials.get(peer) is dial:
                    del self._dials[peer]
        if connection:
            if scope.cancel_called:
                await trio.aclose_forcefully(connection.stream)
            else:
                await self.run_link(connection)

    def cancel(self, peer: bytes) -> None:
        if peer in self._dials:
            self._dials[peer].scope.cancel()

    def is_outdated(self, peer: bytes) -> bool:
        """Return whether the peer's addresses have changed since its running dial started."""
        dial = self._dials.get(peer)
        return bool(dial and dial.known != self.addresses.addresses(peer, trio.current_time()))

    async def _connect(self, peer: bytes, addresses: tuple[Address, ...]) -> Connection:
        """Return a connection to `peer`, unless it is untrusted or banned."""
        if not self.may_dial(peer):
            did = Did(peer)
            raise DialFailed(f"not trusted: {did}", hint=f"akshi-node trust add {did}")
        if (ban_s := self.refusals.banned_for_s(peer, trio.current_time())) > 0:
            raise DialFailed("this node has banned the peer", pause_s=ban_s)
        try:
            return await self.dialer.connect(peer, addresses)
        except HostUnreachable as failure:
            if self.had_link(peer):
                failure.hint = self.hint_if_moved(peer, failure)
            raise

    def upgrade_if_due(self, live: LiveLink, now: float) -> None:
        if live.is_direct or now < live.upgrade_at:
            return
        # An address may still be in its cooldown from an earlier dial.
        if addresses := self.addresses.to_dial(live.peer, now):
            live.upgrade_at = now + UPGRADE_EVERY_S
            self.start(partial(self._upgrade, live.peer, addresses))

    async def _upgrade(self, peer: bytes, addresses: tuple[Address, ...]) -> None:
        """Replace a relayed link by a direct one, if the peer answers at one of its addresses."""
        try:
            connection = await self.dialer.connect_directly(peer, addresses)
        except DialFailed:
            return
        await self.run_link(connection)
