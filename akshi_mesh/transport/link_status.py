"""Remember why and since when each peer has no link, and describe it for the owner."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import trio

from akshi_mesh.transport.base import LinkInfo, LinkSink, LinkState
from akshi_mesh.transport.errors import DialFailed, PortClosed, key_shared
from akshi_mesh.transport.live_link import LiveLink
from akshi_mesh.transport.reconnect_policy import ReconnectPolicy
from akshi_mesh.transport.refusal_policy import RefusalPolicy
from akshi_mesh.transport.stalls import Stalls
from identity.keys import Did


@dataclass(eq=False, repr=False)
class LinkStatus:
    current: Mapping[bytes, LiveLink]
    policy: ReconnectPolicy
    refusals: RefusalPolicy
    sink: LinkSink
    explained: Callable[[bytes], LinkInfo]  # `info`, with what the higher layers know
    failures: dict[bytes, DialFailed] = field(default_factory=dict)  # each peer's last failure
    stalls: Stalls = field(default_factory=Stalls)
    _down_since: dict[bytes, float] = field(default_factory=dict)

    def note_up(self, peer: bytes) -> None:
        self.failures.pop(peer, None)
        self._down_since.pop(peer, None)

    def note_down(self, peer: bytes) -> None:
        self._down_since.setdefault(peer, trio.current_time())

    def note_failure(self, peer: bytes, failure: DialFailed, *, had_way: bool) -> None:
        if peer in self.current:
            return  # it has dialled this node in the meantime
        self.stalls.forget(peer)
        last = self.failures.get(peer)
        if last is None or had_way:  # a relay-only failure is less informative
            self.failures[peer] = failure
        if had_way and (last is None or last.topic != failure.topic):
            # The transport's own hint says to start the peer, which is wrong if it has moved.
            text = self.explained(peer).hint if isinstance(failure, PortClosed) else failure.hint
            hint = {"hint": text} if text else {}
            self.sink.note("link.unreached", did=str(Did(peer)), why=str(failure), **hint)

    def note_key_shared(self, peer: bytes) -> None:
        """Log that `peer` reported seeing a second running node with this node's key."""
        failure = key_shared("this node", is_claim=True)
        if str(self.failures.get(peer)) != str(failure):
            self.sink.note(
                "node.key_shared", did=str(Did(peer)), why=str(failure), hint=failure.hint or ""
            )
        self.failures[peer] = failure

    def tidy(self, peer: bytes) -> None:
        """Discard the failure history of `peer`, unless it is connected or still to be dialed."""
        if not self.policy.has(peer):
            self.failures.pop(peer, None)
            self._down_since.pop(peer, None)
            self.stalls.forget(peer)

    def info(self, peer: bytes) -> LinkInfo:
        """Return the state of the link to one peer."""
        live = self.current.get(peer)
        now = trio.current_time()
        next_dial = None if live else self.policy.next_dial(peer)
        failure = self.failures.get(peer)
        failure = failure or self.stalls.failure(peer, age_s=live.link.age_s if live else 0.0)
        if live and self.refusals.shared_keys.is_shared(peer, now):
            failure = key_shared("this peer")
        state: LinkState = "waiting"
        if live:
            state = "up"
        elif self.policy.is_dialling(peer):
            state = "dialling"
        return LinkInfo(
            peer=peer,
            state=state,
            address=live.connection.address if live else None,
            dialled_by_us=live.dialled_by_us if live else False,
            since_s=live.link.age_s if live else now - self._down_since.get(peer, now),
            last_failure=str(failure) if failure else None,
            hint=failure.hint if failure else None,
            bytes_sent=live.link.bytes_sent if live else 0,
            bytes_received=live.link.bytes_received if live else 0,
            via=live.via if live else None,
            is_direct_over_iroh=live.is_direct_over_iroh if live else False,
            round_trip_s=live.link.round_trip_s if live else None,
            next_try_s=None if next_dial is None else max(0.0, next_dial - now),
            failure=failure,
        )
