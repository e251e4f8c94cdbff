"""Open a connection to a peer: at one of its addresses, or else through a neighbour or a broker.

A neighbour is a peer with a direct link. `reconnect_policy.py` decides when to dial.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib import import_module
from typing import Final

import trio

from akshi_mesh.transport.address import SCHEMES, Address
from akshi_mesh.transport.authenticator import ANSWER_S, Authenticator
from akshi_mesh.transport.base import Connection, Transport
from akshi_mesh.transport.brokers import Brokers
from akshi_mesh.transport.errors import (
    DialFailed,
    NoAddressAnswers,
    NotReached,
    Unanswered,
    no_address,
)
from akshi_mesh.transport.limits import THROUGH
from akshi_mesh.transport.reconnect_policy import JitterSource
from akshi_mesh.transport.relay import Relay, RelayStream
from identity.keys import Did

DIRECT_S: Final = 2.0  # timeout for all direct addresses, if a relayed path is available
RELAYS_TRIED: Final = 3  # relaying peers tried per dial
JOIN_RELAYS_MAX: Final = 8  # a peer that cannot relay fails fast, but a timeout takes 5 s
REPLACING_S: Final = 60.0  # on a slow link, the notice of its replacement waits behind other data

MakeTransport = Callable[[Authenticator], Transport]


def load_transports() -> dict[str, MakeTransport]:
    """Return the constructor of each transport, by the scheme of its addresses."""
    return {name: import_module(f"akshi_mesh.transport.{name}").TRANSPORT for name in SCHEMES}


@dataclass(frozen=True, slots=True)
class Dialer:
    """Tries each network path to a peer in turn. It does not check trust."""

    transports: Mapping[str, Transport]  # by the scheme of their addresses
    relay: Relay
    authenticator: Authenticator
    neighbours: Callable[[], list[bytes]]
    random: JitterSource
    brokers: Brokers
    # Until when each peer may report that the connection of `dial_once` has replaced its link.
    _replacing_until: dict[bytes, float] = field(default_factory=dict, init=False)

    async def connect(
        self, peer: bytes, addresses: tuple[Address, ...], *, relays: Sequence[bytes] | None = None
    ) -> Connection:
        """Connect to `peer` directly, through one of `relays`, or through a broker.

        If `relays` is None, a few direct peers are tried as relays.

        Raises:
            DialFailed: the most informative of the failures.
        """
        if self.authenticator.shut is not None:
            why, hint = self.authenticator.shut
            raise DialFailed(why, hint=hint)
        failure: NotReached | None = None
        with trio.move_on_after(DIRECT_S if self.neighbours() or self.brokers.urls else math.inf):
            try:
                return await self.connect_directly(peer, addresses)
            except NotReached as reason:
                failure = reason
        for via in self._choose_relays(peer) if relays is None else relays:
            with suppress(DialFailed):  # `via` has no link to the peer, or does not relay
                return await self._connect_through(via, peer)
        at_broker: NotReached | None = None
        if self.brokers.urls:
            try:
                return await self.brokers.dial(peer)
            except NotReached as reason:
                if not addresses or not isinstance(reason, NoAddressAnswers):
                    raise
                at_broker = reason
        if failure is None:  # the direct attempt only ran out of time; repeat it without DIRECT_S
            try:
                return await self.connect_directly(peer, addresses)
            except NotReached as reason:
                failure = reason
        if at_broker is not None:
            both = NoAddressAnswers(f"{at_broker}; {failure}", hint=at_broker.hint)
            both.is_refusal = failure.is_refusal
            raise both
        raise failure

    async def dial_once(
        self, peer: bytes, addresses: tuple[Address, ...], likely: Sequence[bytes] = ()
    ) -> str:
        """Connect once to a peer that need not be trusted, to show it an invitation.

        If no address works, directly connected peers are tried as relays, starting with those in
        `likely`. Brokers are tried last.

        Returns:
            The address at which the peer has accepted this node.

        Raises:
            NoAddressAnswers: no node answers at any address.
            Unanswered: the peer does not let this node in.
            DialFailed: the peer refuses for another reason, or another node answers.
        """
        relays = sorted(set(self.neighbours()) - {peer}, key=lambda key: key not in likely)
        self._replacing_until[peer] = math.inf
        try:
            connection = await self.connect(peer, addresses, relays=relays[:JOIN_RELAYS_MAX])
        finally:
            self._replacing_until[peer] = trio.current_time() + REPLACING_S
            for known in list(self._replacing_until):
                if not self.may_have_replaced_link(known):
                    del self._replacing_until[known]
        is_accepted = False
        try:
            with trio.move_on_after(ANSWER_S):  # the peer only sends once it trusts this node
                is_accepted = bool(await connection.stream.receive_some())
        except trio.BrokenResourceError:
            pass
        finally:
            await trio.aclose_forcefully(connection.stream)
        if not is_accepted:
            raise Unanswered(f"{Did(peer)} closed the connection")
        return connection.address

    def may_have_replaced_link(self, peer: bytes) -> bool:
        """Return whether `peer` may have just taken a connection of `dial_once` for a new link."""
        return trio.current_time() < self._replacing_until.get(peer, -math.inf)

    async def connect_directly(self, peer: bytes, addresses: tuple[Address, ...]) -> Connection:
        """Return a connection at the first address that works, or raise `DialFailed`."""
        why: DialFailed = no_address(str(Did(self.relay.me)))
        for address in addresses:
            try:
                return await self.transports[address.scheme].dial(peer, address)
            except DialFailed as failure:
                failure.address = str(address)
                # A refusal from the peer is more informative than a dead address.
                if isinstance(why, NoAddressAnswers) or not isinstance(failure, NoAddressAnswers):
                    why = failure
        raise why

    def _choose_relays(self, peer: bytes) -> list[bytes]:
        """Choose up to RELAYS_TRIED directly connected peers through which to try to reach `peer`.

        The choice is random, so that retries eventually cover all of them.
        """
        others = [key for key in self.neighbours() if key != peer]
        first = int(self.random.random() * len(others))
        return (others[first:] + others[:first])[:RELAYS_TRIED]

    async def _connect_through(self, via: bytes, peer: bytes) -> Connection:
        async def open_stream() -> RelayStream:
            return self.relay.open(via, peer)

        return await self.authenticator.dial(peer, open_stream, f"{THROUGH}{Did(via)}")
