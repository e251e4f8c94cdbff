"""Decide when to dial a peer, and which of two links to keep. No I/O, clock or randomness.

    kept ──▶ waiting ──dial_at──▶ dialling ──opened──▶ linked
                ▲                    │ failed             │ closed
                └──── pause grows ───┴────────────────────┘
                      (after a link that lasted STABLE_S, the pause is short again)

A node cannot know why a peer does not answer, or when it will: the peer may trust this node later,
a cable may be repaired, a machine may wake up. So the node dials again every 2 s, which is cheaper
than any notification. If many peers are away, they share 10 dials per second.

Only a link that lasts resets the pause, since a peer may accept a connection and close it at once.
If both nodes have dialled each other within 10 s, both keep the link that the node with the smaller
key has dialled. Otherwise the newer link replaces the older one, which the peer must have given up.
"""

import math
from dataclasses import dataclass
from typing import Final, Protocol, TypeAlias, assert_never

from akshi_mesh.transport.address import Address, AddressBook
from identity.errors import AkshiError

PAUSE_FIRST_S: Final = 0.1  # a node that restarts listens again within a second
PAUSE_MAX_S: Final = 2.0  # the longest wait after `trust add` on the other machine
DIALS_PER_S_MAX: Final = 10  # for all missing peers; with more than 20, the pause grows
REPLACED: Final = "replaced by a newer link"
STABLE_S: Final = 30.0  # longer than a dead link stays undetected
BOTH_DIALLED_S: Final = 10.0
SHARED_S: Final = 600.0  # the time after which a second node with the same key may be gone
RUNS_KEPT: Final = 8  # epochs of each peer


class JitterSource(Protocol):
    """A source of randomness for jitter, such as `random.Random`. It need not be secure."""

    def random(self) -> float:
        """Return a number from 0 up to, but not including, 1."""


@dataclass(frozen=True, slots=True)
class PeerWanted:
    """Event: the node wants a link to `peer`."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class AddressSuggested:
    """Event: the address book has a new address of `peer`, which may be untrusted."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class PeerForgotten:
    """Event: the node wants no link to `peer` any more."""

    peer: bytes
    why: str


@dataclass(frozen=True, slots=True)
class LinkOpened:
    """Event: a handshake is complete. `link` is a unique number."""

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
    """Event: a `Dial` has failed. Wait at least `pause_s` before the next one."""

    peer: bytes
    pause_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Dial:
    """Effect: try the addresses, then relays. Report LinkOpened or DialEnded."""

    peer: bytes
    addresses: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class CancelDial:
    """Effect: cancel the dial. Report nothing."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class Adopt:
    """Effect: use this link for the peer from now on."""

    peer: bytes
    link: int


@dataclass(frozen=True, slots=True)
class CloseLink:
    """Effect: close this link."""

    link: int
    why: str


@dataclass(frozen=True, slots=True)
class Neighbours:
    """Event: the first direct link has opened, or the last one has closed.

    A peer with a direct link can relay connections to others.
    """

    exist: bool


Event: TypeAlias = (
    PeerWanted | AddressSuggested | PeerForgotten | LinkOpened | LinkClosed | DialEnded | Neighbours
)
Effect: TypeAlias = Dial | CancelDial | Adopt | CloseLink


@dataclass(slots=True)
class _OpenLink:
    number: int
    dialled_by_us: bool
    opened_at: float


@dataclass(slots=True)
class _Peer:
    is_kept: bool = False
    is_dialling: bool = False
    failures: int = 0
    dial_at: float = math.inf
    link: _OpenLink | None = None


class ReconnectPolicy:
    """A state machine that keeps one link to each wanted peer.

    The caller passes events to `handle`, and performs the returned effects in order.
    """

    def __init__(self, me: bytes, random: JitterSource, addresses: AddressBook) -> None:
        self._me = me
        self._addresses = addresses
        self._random = random
        self._peers: dict[bytes, _Peer] = {}
        self._has_neighbours = False

    @property
    def deadline(self) -> float:
        """Return the time at which to call `wake`, on the clock of `now`; ``inf`` if never."""
        return min((peer.dial_at for peer in self._peers.values()), default=math.inf)

    def is_dialling(self, peer: bytes) -> bool:
        return peer in self._peers and self._peers[peer].is_dialling

    def next_dial(self, peer: bytes) -> float | None:
        """Return the time of the next dial to `peer`; None if no dial is planned."""
        at = self._peers[peer].dial_at if peer in self._peers else math.inf
        return None if at == math.inf else at

    def kept(self) -> list[bytes]:
        """Return the peers that have or should have a link."""
        return list(self._peers)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Process `event`, and return the effects.

        Raises:
            AkshiError: the event asks for a link of the node to itself.
        """
        match event:
            case PeerWanted(peer):
                self._keep(peer, now)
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
            case DialEnded(peer, pause_s):
                self._end_dial(peer, pause_s, now)
            case Neighbours(exist):
                self._set_neighbours(exist, now)
            case _:
                assert_never(event)
        return []

    def wake(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for key, peer in self._peers.items():
            if peer.dial_at <= now:
                peer.dial_at = math.inf
                addresses = self._addresses.to_dial(key, now)
                if addresses or self._has_neighbours:
                    peer.is_dialling = True
                    effects.append(Dial(key, addresses))
                else:
                    self._plan(key, PAUSE_MAX_S, now)  # its addresses pause, or have expired
        return effects

    def _keep(self, key: bytes, now: float) -> None:
        if key == self._me:
            hint = "name the DID of another node; this node has its own from: akshi-node whoami"
            raise AkshiError("a node cannot connect to itself", hint=hint)
        self._peers.setdefault(key, _Peer()).is_kept = True
        self._dial_soon(key, now)

    def _set_neighbours(self, exist: bool, now: float) -> None:
        self._has_neighbours = exist
        for key in self._peers:
            if not self._addresses.addresses(key, now):
                self._dial_soon(key, now)

    def _dial_soon(self, key: bytes, now: float) -> None:
        peer = self._peers[key]
        if peer.link or peer.is_dialling or not peer.is_kept:
            return
        if self._addresses.addresses(key, now):
            peer.dial_at = now  # dial at the next `wake`
        elif self._has_neighbours:
            peer.dial_at = now + PAUSE_MAX_S  # the peer may dial first, and a direct link is better
        else:
            peer.dial_at = math.inf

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
        return effects

    def _open(self, key: bytes, link: _OpenLink) -> list[Effect]:
        peer = self._peers.setdefault(key, _Peer())
        if link.dialled_by_us:
            peer.is_dialling = False
        older = peer.link
        if older is None:
            peer.link, peer.dial_at = link, math.inf
            return [Adopt(key, link.number)]
        both_dialled = (
            older.dialled_by_us != link.dialled_by_us
            and link.opened_at - older.opened_at <= BOTH_DIALLED_S
        )
        if both_dialled and link.dialled_by_us != (self._me < key):
            return [CloseLink(link.number, "both dialled, the other link stays")]
        peer.link = link
        why = "both dialled, the other link stays" if both_dialled else REPLACED
        return [CloseLink(older.number, why), Adopt(key, link.number)]

    def _close(self, key: bytes, number: int, now: float) -> None:
        peer = self._peers.get(key)
        if peer is None or peer.link is None or peer.link.number != number:
            return
        lasted_s = now - peer.link.opened_at
        peer.link = None
        if not peer.is_kept:
            if not peer.is_dialling:
                del self._peers[key]
            return
        peer.failures = 0 if lasted_s >= STABLE_S else peer.failures + 1
        self._plan(key, 0.0, now)

    def _end_dial(self, key: bytes, pause_s: float, now: float) -> None:
        peer = self._peers.get(key)
        if peer is None or not peer.is_dialling:
            return
        peer.is_dialling = False
        if peer.link is None:
            peer.failures += 1
            self._plan(key, pause_s, now)

    def _plan(self, key: bytes, pause_s: float, now: float) -> None:
        peer = self._peers[key]
        has_way = self._has_neighbours or self._addresses.addresses(key, now)
        if peer.is_dialling or not has_way:
            return
        doublings = min(max(peer.failures - 1, 0), 16)
        away = sum(1 for other in self._peers.values() if other.is_kept and not other.link)
        longest_s = max(PAUSE_MAX_S, away / DIALS_PER_S_MAX)
        pause_max_s = min(PAUSE_FIRST_S * 2.0**doublings, longest_s)
        # Jitter only half of the pause: with full jitter, some dials would follow at once.
        jittered_s = pause_max_s * (0.5 + self._random.random() / 2)
        peer.dial_at = now + max(jittered_s, pause_s)


class SharedKeys:
    """Detects peers whose key is used by two running nodes, because a home was copied.

    Each run of a node has a random epoch, which its HELLO contains. A node that restarts never uses
    an old epoch again. So if an old epoch comes back after a newer one, two nodes are running.
    """

    def __init__(self) -> None:
        self._runs: dict[bytes, list[bytes]] = {}
        self._until: dict[bytes, float] = {}

    def record_epoch(self, peer: bytes, epoch: bytes, now: float) -> bool:
        """Record the epoch of a new link; return True if it proves a second running node."""
        runs = self._runs.setdefault(peer, [])  # small, since only trusted peers get here
        came_back = epoch in runs[:-1]
        if epoch in runs:
            runs.remove(epoch)
        runs.append(epoch)
        del runs[:-RUNS_KEPT]
        if came_back:
            self._until[peer] = now + SHARED_S
        return came_back

    def saw_another(self, peer: bytes, now: float) -> None:
        """Record that the second node has tried to connect again."""
        self._until[peer] = now + SHARED_S

    def is_shared(self, peer: bytes, now: float) -> bool:
        return self._until.get(peer, 0.0) > now
