"""Decide when to dial a peer, and which of two links to keep. No I/O, clock or randomness.

  wanted ──▶ waiting ──dial_at──▶ dialling ──opened──▶ linked
                ▲                    │ failed             │ closed
                └────── backoff ─────┴────────────────────┘

A node cannot know when an unresponsive peer will return: it may be given trust, plugged in, or
woken up at any time. So the node redials every 2 s, which is cheaper than any notification scheme.
If many peers are offline, they share 10 dials per second. If more than CROWD are, most are probably
gone: those that never connected queue for their first dial, and those that do not respond within
seconds are dialed rarely. They can still dial this node at any time. A refused dial costs a
handshake, so those slow down to every 20 s. A metered node waits for minutes (`metered.py`).

A *wanted* peer is dialed whenever it has no link. A *needed* peer has pending work (`demand.py`);
it is dialed with priority, but only until it connects.

The backoff only resets after a link lasts STABLE_S, because a peer may accept a connection and
close it immediately. If two nodes dial each other within 10 s, both keep the link dialed by the
node with the smaller key. Otherwise the newer link replaces the older one, which the peer must have
abandoned.
"""

import heapq
import itertools
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol, assert_never

from akshi_mesh.transport import metered
from akshi_mesh.transport.address import Address, AddressBook
from identity.errors import AkshiError

PAUSE_FIRST_S: Final = 0.1  # a node that restarts listens again within a second
PAUSE_MAX_S: Final = 2.0  # the longest wait after the peer has started
REFUSED_PAUSE_MAX_S: Final = 20.0  # the longest wait after `trust add` on the other machine
DIALS_PER_S_MAX: Final = 10  # for all missing peers; with more than 20, the pause grows
DIALS_AT_ONCE_MAX: Final = 64  # if more are due, as at a start, the others follow in groups
GROUP_EVERY_S: Final = 0.5
CROWD: Final = 256  # wanted peers without a link
CROWD_DIALS_PER_S: Final = 1.0  # shared by all those peers: about 0.1% of a core
CROWD_RETRIES: Final = 6  # fast retries after a link closes, covering at least 3 s
# A needed peer's backoff is capped at this fraction of how long it has been needed.
NEEDED_PAUSE_PART: Final = 0.1
NEEDED_PAUSE_MAX_S: Final = 60.0
STABLE_S: Final = 30.0  # longer than a dead link stays undetected
BOTH_DIALLED_S: Final = 10.0  # as long as a dial may take: 5 s to connect, 5 s for the answer
DOUBLINGS_MAX: Final = 16  # far beyond any pause; without a limit, the power would overflow

# Close reasons. They are sent to the peer, which compares REPLACED, so do not reword them.
REPLACED: Final = "replaced by a newer link"
BOTH_DIALLED: Final = "both dialled, the other link stays"


class JitterSource(Protocol):
    """A source of randomness for jitter, such as `random.Random`. It need not be secure."""

    def random(self) -> float:
        """Return a number from 0 up to, but not including, 1."""


@dataclass(frozen=True, slots=True)
class PeerWanted:
    """Event: the node should stay connected to `peer` permanently.

    `had_link` is true if the two nodes have ever been connected before.
    """

    peer: bytes
    had_link: bool = True


@dataclass(frozen=True, slots=True)
class PeerNeeded:
    """Event: new work needs a link to `peer`. `at_once` skips the backoff."""

    peer: bytes
    at_once: bool = False


@dataclass(frozen=True, slots=True)
class NeedEnded:
    """Event: no work is waiting for a link to `peer` anymore."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class AddressSuggested:
    """Event: a new address was learned for `peer`. The peer is not necessarily trusted."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class PeerForgotten:
    """Event: close the link to `peer` and stop dialing it."""

    peer: bytes
    why: str


@dataclass(frozen=True, slots=True)
class LinkOpened:
    """Event: a handshake with `peer` succeeded. `link` is the ID of the new connection."""

    peer: bytes
    link: int
    dialled_by_us: bool


@dataclass(frozen=True, slots=True)
class LinkClosed:
    """Event: a link has ended."""

    peer: bytes
    link: int


@dataclass(frozen=True, slots=True)
class DialEnded:
    """Event: an attempt to connect to `peer` failed. Wait at least `pause_s` before retrying."""

    peer: bytes
    pause_s: float = 0.0
    is_refusal: bool = False


@dataclass(frozen=True, slots=True)
class DialsHastened:
    """Event: dial once without the backoff, because the network has changed.

    With `has_news`, the reason is new journal entries for the peers that it selects.
    """

    has_news: Callable[[bytes], bool] | None = None


@dataclass(frozen=True, slots=True)
class NeighboursChanged:
    """Event: connecting to peers through a relay has become possible (`exist`) or impossible.

    It is possible while the node has at least one directly connected peer or configured broker.
    """

    exist: bool


@dataclass(frozen=True, slots=True)
class Dial:
    """An instruction to connect to a peer, at its addresses or else through a relay.

    The caller reports the outcome to `ReconnectPolicy` as `LinkOpened` or `DialEnded`.
    """

    peer: bytes
    addresses: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class CancelDial:
    """An instruction to cancel the connection attempt to a peer. No event is expected in reply."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class Adopt:
    """An instruction from `ReconnectPolicy` to make `link` the peer's active connection."""

    peer: bytes
    link: int


@dataclass(frozen=True, slots=True)
class CloseLink:
    """An instruction from `ReconnectPolicy` to close the connection numbered `link`."""

    link: int
    why: str


type Event = (
    PeerWanted
    | PeerNeeded
    | NeedEnded
    | AddressSuggested
    | PeerForgotten
    | LinkOpened
    | LinkClosed
    | DialEnded
    | DialsHastened
    | NeighboursChanged
)
type Effect = Dial | CancelDial | Adopt | CloseLink


@dataclass(slots=True)
class _OpenLink:
    number: int
    dialled_by_us: bool
    opened_at: float


@dataclass(slots=True)
class _Peer:
    is_wanted: bool = False  # if False, the peer is dropped with its link unless needed
    needed_since: float | None = None
    rests_until: float = -math.inf  # even new work does not trigger a dial before this
    had_link: bool = False  # ever, including before a restart
    has_lost_link: bool = False  # since the node started
    is_dialling: bool = False
    failures: int = 0  # failed dials and short links, since the last link that lasted
    dial_at: float = math.inf
    dial_by: float = math.inf  # caps the backoff, until the next dial starts
    news_at: float = -math.inf  # the time of the last dial for new journal entries
    refused_since: float | None = None
    link: _OpenLink | None = None

    @property
    def is_sought(self) -> bool:
        return self.is_wanted or self.needed_since is not None


class ReconnectPolicy:
    """A state machine that decides when to dial peers, and which of two duplicate links to keep.

    The caller passes events to `handle`, and performs the returned effects in order.
    """

    def __init__(self, me: bytes, random: JitterSource, addresses: AddressBook) -> None:
        self._me = me
        self._addresses = addresses
        self._random = random
        self._peers: dict[bytes, _Peer] = {}
        self._away: set[bytes] = set()  # wanted, and without a link
        # A heap of scheduled dials. An entry is stale if it differs from its peer's `dial_at`.
        self._plan: list[tuple[float, int, bytes]] = []
        self._order = itertools.count()
        self._has_neighbours = False
        self.is_metered = False

    @property
    def deadline(self) -> float:
        """Return the time at which `wake` must next be called, or ``inf`` if nothing is scheduled.

        It is on the same clock as the `now` arguments of the other methods.
        """
        while self._plan:
            at, _, key = self._plan[0]
            if key in self._peers and self._peers[key].dial_at == at:
                return at
            heapq.heappop(self._plan)
        return math.inf

    def is_wanted(self, peer: bytes) -> bool:
        return peer in self._peers and self._peers[peer].is_wanted

    def is_dialling(self, peer: bytes) -> bool:
        return peer in self._peers and self._peers[peer].is_dialling

    def next_dial(self, peer: bytes) -> float | None:
        """Return the time of the next dial to `peer`; None if no dial is planned."""
        at = self._peers[peer].dial_at if peer in self._peers else math.inf
        return None if at == math.inf else at

    def has(self, peer: bytes) -> bool:
        """Return True if `peer` has or should have a link."""
        return peer in self._peers

    def peers(self) -> list[bytes]:
        """Return the peers that have or should have a link."""
        return list(self._peers)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Process `event`, and return the effects.

        Raises:
            AkshiError: the event asks for a link of the node to itself.
        """
        match event:
            case PeerWanted(peer, had_link):
                self._want(peer, now, had_link=had_link)
            case PeerNeeded(peer, at_once):
                self._need(peer, now, at_once=at_once)
            case NeedEnded(peer):
                self._end_need(peer)
            case AddressSuggested(peer):
                # Do not shorten a pause, or the source of addresses could decide how often to dial.
                if peer in self._peers and self._peers[peer].dial_at == math.inf:
                    self._dial_soon(peer, now)
            case PeerForgotten(peer, why):
                return self._forget(peer, why)
            case LinkOpened(peer, link, dialled_by_us):
                return self._open(peer, _OpenLink(link, dialled_by_us, now))
            case LinkClosed(peer, link):
                self._close(peer, link, now)
            case DialEnded(peer, pause_s, is_refusal):
                self._end_dial(peer, pause_s, now, is_refusal=is_refusal)
            case DialsHastened(has_news):
                self._hasten(has_news, now)
            case NeighboursChanged(exist):
                self._set_neighbours(exist, now)
            case _:
                assert_never(event)
        return []

    def wake(self, now: float) -> list[Effect]:
        """Return a `Dial` effect for each connection attempt that should start at `now`."""
        effects: list[Effect] = []
        due: list[bytes] = []
        while self.deadline <= now:
            due.append(heapq.heappop(self._plan)[2])
            self._peers[due[-1]].dial_at = math.inf
        due.sort(key=lambda key: self._peers[key].needed_since is None)
        for place, key in enumerate(due):
            if group := place // DIALS_AT_ONCE_MAX:
                self._plan_dial(key, now + group * GROUP_EVERY_S)
            else:
                addresses = self._addresses.to_dial(key, now)
                if addresses or self._has_neighbours:
                    self._peers[key].is_dialling = True
                    self._peers[key].dial_by = math.inf
                    effects.append(Dial(key, addresses))
                else:
                    # Its addresses are cooling down or expired.
                    self._dial_later(key, PAUSE_MAX_S, now)
        return effects

    def _plan_dial(self, key: bytes, at: float) -> None:
        peer = self._peers[key]
        if at != peer.dial_at and at < math.inf:
            heapq.heappush(self._plan, (at, next(self._order), key))
        peer.dial_at = at

    def _other(self, key: bytes) -> _Peer:
        if key == self._me:
            hint = "specify another node's DID; to see this node's own: akshi-node whoami"
            raise AkshiError("a node cannot connect to itself", hint=hint)
        return self._peers.setdefault(key, _Peer())

    def _want(self, key: bytes, now: float, *, had_link: bool) -> None:
        peer = self._other(key)
        peer.is_wanted = True
        peer.had_link |= had_link
        if peer.link is None:
            self._away.add(key)
        before = 0 if had_link else max(0, len(self._away) - CROWD)
        self._dial_soon(key, now, wait_s=before / CROWD_DIALS_PER_S)

    def _need(self, key: bytes, now: float, *, at_once: bool) -> None:
        peer = self._other(key)
        if peer.needed_since is None:
            peer.needed_since = now
        if peer.link or peer.is_dialling or not self._has_way(key, now):
            return
        if at_once:
            self._plan_dial(key, now)
        elif peer.dial_at > now + PAUSE_MAX_S:
            self._plan_dial(key, min(peer.dial_at, max(now, peer.rests_until)))

    def _hasten(self, has_news: Callable[[bytes], bool] | None, now: float) -> None:
        for key, peer in self._peers.items():
            if peer.link:
                continue
            if has_news is None:
                peer.dial_by = now
            elif peer.dial_by == math.inf and has_news(key):
                if peer.news_at <= now:
                    peer.news_at = max(now, peer.news_at + metered.HASTEN_EVERY_S)
                peer.dial_by = peer.news_at
            if peer.dial_at < math.inf:
                self._plan_dial(key, min(peer.dial_at, max(peer.dial_by, peer.rests_until)))

    def _end_need(self, key: bytes) -> None:
        if (peer := self._peers.get(key)) is not None:
            peer.needed_since = None
            self._drop_if_unused(key)

    def _drop_if_unused(self, key: bytes) -> bool:
        peer = self._peers[key]
        if not (peer.is_sought or peer.link or peer.is_dialling):
            del self._peers[key]
        return key not in self._peers

    def _has_way(self, key: bytes, now: float) -> bool:
        return self._has_neighbours or bool(self._addresses.addresses(key, now))

    def _set_neighbours(self, exist: bool, now: float) -> None:
        self._has_neighbours = exist
        lost = [key for key in self._peers if not self._addresses.addresses(key, now)]
        lost.sort(key=lambda key: not self._peers[key].had_link)
        for place, key in enumerate(lost):
            before = 0 if self._peers[key].had_link else max(0, place - CROWD)
            self._dial_soon(key, now, wait_s=before / CROWD_DIALS_PER_S)

    def _dial_soon(self, key: bytes, now: float, *, wait_s: float = 0.0) -> None:
        peer = self._peers[key]
        if peer.link or peer.is_dialling or not peer.is_sought:
            return
        if not self._has_way(key, now):
            wait_s = math.inf
        elif peer.needed_since is not None:
            wait_s = 0.0
        elif not self._addresses.addresses(key, now):
            wait_s += PAUSE_MAX_S  # the peer may dial first, and a direct link is better
        self._plan_dial(key, now + wait_s)

    def _forget(self, key: bytes, why: str) -> list[Effect]:
        peer = self._peers.get(key)
        if peer is None:
            return []
        effects: list[Effect] = []
        if peer.is_dialling:
            effects.append(CancelDial(key))
        if peer.link:
            effects.append(CloseLink(peer.link.number, why))
        del self._peers[key]
        self._away.discard(key)
        return effects

    def _open(self, key: bytes, link: _OpenLink) -> list[Effect]:
        peer = self._peers.setdefault(key, _Peer())
        if link.dialled_by_us:
            peer.is_dialling = False
        peer.needed_since = None
        peer.refused_since = None
        peer.had_link = True
        self._away.discard(key)
        older = peer.link
        if older is None:
            peer.link = link
            peer.dial_at = math.inf
            return [Adopt(key, link.number)]
        both_dialled = (
            older.dialled_by_us != link.dialled_by_us
            and link.opened_at - older.opened_at <= BOTH_DIALLED_S
        )
        if not both_dialled:
            peer.link = link
            return [CloseLink(older.number, REPLACED), Adopt(key, link.number)]
        # Both nodes evaluate the same tie-break, so they agree without exchanging a message.
        our_dial_wins = self._me < key
        if link.dialled_by_us != our_dial_wins:
            return [CloseLink(link.number, BOTH_DIALLED)]
        peer.link = link
        return [CloseLink(older.number, BOTH_DIALLED), Adopt(key, link.number)]

    def _close(self, key: bytes, number: int, now: float) -> None:
        peer = self._peers.get(key)
        if peer is None or peer.link is None or peer.link.number != number:
            return
        lasted_s = now - peer.link.opened_at
        peer.link = None
        peer.has_lost_link = True
        if peer.is_wanted:
            self._away.add(key)
        if self._drop_if_unused(key):
            return
        peer.failures = 0 if lasted_s >= STABLE_S else peer.failures + 1
        self._dial_later(key, 0.0, now)

    def _end_dial(self, key: bytes, pause_s: float, now: float, *, is_refusal: bool) -> None:
        peer = self._peers.get(key)
        if peer is None or not peer.is_dialling:
            return
        peer.is_dialling = False
        if peer.link is None and not self._drop_if_unused(key):
            peer.failures += 1
            if not is_refusal:
                peer.refused_since = None
            elif peer.refused_since is None:
                peer.refused_since = now
            peer.rests_until = now + max(pause_s, PAUSE_MAX_S)
            self._dial_later(key, pause_s, now)

    def _dial_later(self, key: bytes, pause_min_s: float, now: float) -> None:
        peer = self._peers[key]
        if self._has_way(key, now) and not peer.is_dialling:
            backoff_s = (
                self._metered_backoff_s(key, now) if self.is_metered else self._backoff_s(peer, now)
            )
            # Jitter only half of the pause: with full jitter, some dials would follow at once.
            pause_s = backoff_s * (0.5 + self._random.random() / 2)
            pause_s = min(pause_s, max(peer.dial_by - now, PAUSE_MAX_S))
            self._plan_dial(key, now + max(pause_s, pause_min_s))

    def _metered_backoff_s(self, key: bytes, now: float) -> float:
        peer = self._peers[key]
        longest_s = metered.RETRY_S
        if peer.needed_since is not None:
            longest_s = min(longest_s, max(PAUSE_MAX_S, now - peer.needed_since))
        elif peer.refused_since is not None or not self._addresses.addresses(key, now):
            longest_s = metered.RARELY_S  # a peer that returns to a broker dials this node itself
        return min(PAUSE_FIRST_S * 4.0 ** min(peer.failures, DOUBLINGS_MAX), longest_s)

    def _backoff_s(self, peer: _Peer, now: float) -> float:
        """Return the seconds to wait before redialing `peer`, using capped exponential backoff."""
        doubled_s = PAUSE_FIRST_S * 2.0 ** min(max(peer.failures - 1, 0), DOUBLINGS_MAX)
        away = len(self._away)
        pause_s = math.inf
        if peer.needed_since is not None:
            longest_s = min(NEEDED_PAUSE_PART * (now - peer.needed_since), NEEDED_PAUSE_MAX_S)
            pause_s = min(doubled_s, max(PAUSE_MAX_S, longest_s))
        if not peer.is_wanted:
            return pause_s
        if away > CROWD and not (peer.has_lost_link and peer.failures <= CROWD_RETRIES):
            return min(pause_s, 2 * away / CROWD_DIALS_PER_S)  # the jitter leaves half or more
        longest_s = max(PAUSE_MAX_S, away / DIALS_PER_S_MAX)
        if peer.refused_since is not None:
            # Grow gradually, because the owner may be about to add trust on the other machine.
            longest_s = max(longest_s, min((now - peer.refused_since) / 3, REFUSED_PAUSE_MAX_S))
        return min(pause_s, doubled_s, longest_s)
