"""Schedule requests for missing entries, asking one peer at a time for each log.

    noted ──▶ requested ──response──▶ next range requested ──▶ complete: dropped
                  │
                  └──timeout──▶ the next peer that has it ──▶ no peer left: dropped

The next reconciliation rediscovers any dropped log that is still incomplete.

In Plumtree terms (see `push_tree.py`), `note` handles IHAVE, and a request is a GRAFT. Invariant:
every wanted log has a holder, and is either idle or requested from exactly one peer.

Requests are pipelined. The window is twice the number of responses in the last second, so it grows
with each round trip but stays small on a slow link.
"""

import math
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from sync.messages import InTransit, nothing_in_transit

# The maximum number of logs being fetched. Others wait for the next reconciliation.
WANTS_MAX: Final = 4_096
# The same limit per peer, so that one peer cannot crowd out the others.
OF_A_PEER_MAX: Final = 1_024
SKIPPED_MAX: Final = 65_536  # all logs of four nodes, about 6 MB; past this, the set is cleared
ASKED_MAX: Final = 8  # concurrent log requests per peer
WIDE_ASKED_MAX: Final = 32  # the limit for a fast peer
AHEAD_MAX: Final = 48  # pipelined requests per peer; their responses fill a link's window
# A request confirms the entries before it, and so costs an fsync. A full window is therefore
# refilled with this many requests at a time.
BURST: Final = 12
RECENT_S: Final = 1.0
RETRY_S: Final = 5.0  # then another holder is asked, or the link is asked whether it is slow
RECHECK_S: Final = 1.0


@dataclass(slots=True)
class _Want:
    holders: dict[bytes, int] = field(default_factory=dict)  # peer -> entries that it has
    asked: bytes | None = None  # the peer with the open request
    asked_at: float = 0.0
    retry_at: float = math.inf  # when that request is considered lost
    until: int = 0  # the size of the log at that peer, when it was asked
    ahead: int = 0  # outstanding pipelined requests


class Wants:
    """Decides which logs to request from which peers. It does no I/O."""

    def __init__(self) -> None:
        self.is_in_transit: InTransit = nothing_in_transit
        self._wants: dict[bytes, _Want] = {}  # by log
        self._idle: dict[bytes, None] = {}  # logs without an open request, the longest idle first
        self._in_flight: Counter[bytes] = Counter()  # the number of open requests, by peer
        self._held_by: Counter[bytes] = Counter()  # the number of wanted logs, by holder
        # Connected peers that sent an empty response. Other peers are tried first.
        self._unreliable: set[bytes] = set()
        self._skipped: set[bytes] = set()  # logs that exceed a quota
        self._ahead: Counter[bytes] = Counter()  # the sum of `_Want.ahead`, by peer
        self._recent: dict[bytes, deque[float]] = {}  # recent response times, for pipelining

    @property
    def deadline(self) -> float:
        """The time at which the earliest request times out."""
        return min((want.retry_at for want in self._wants.values()), default=math.inf)

    def __len__(self) -> int:
        return len(self._wants)

    def note(self, log: bytes, peer: bytes, size: int) -> None:
        """Record that `peer` has `size` entries of `log`, so that we can request those we lack."""
        if log in self._skipped:
            return
        want = self._wants.get(log)
        slots = self._held_by[peer]
        if (want is None or peer not in want.holders) and slots >= OF_A_PEER_MAX:
            return
        if want is None:
            # An attacker with many keys must not be able to fill the table. A peer gets a slot only
            # while it holds fewer than remain free, so the last slot goes to a peer that holds
            # none.
            if slots >= WANTS_MAX - len(self._wants):
                return
            want = self._wants[log] = _Want()
            self._idle[log] = None
        if peer not in want.holders:
            self._held_by[peer] += 1
        want.holders[peer] = max(size, want.holders.get(peer, 0))
        if want.asked in self._unreliable and peer not in self._unreliable:
            self._end_request(log, want)  # request it from the new peer instead

    def is_asked(self, log: bytes, peer: bytes) -> bool:
        """Return whether `peer` has an open request for `log`."""
        want = self._wants.get(log)
        return want is not None and want.asked == peer

    def is_asking(self, peer: bytes) -> bool:
        """Return whether any request to `peer` is outstanding."""
        return self._in_flight[peer] > 0

    def held_by(self, peer: bytes) -> int:
        """Return the number of wanted logs that `peer` has."""
        return self._held_by[peer]

    def expects_more(self, log: bytes) -> bool:
        """Return whether any peer not marked unreliable has more of `log` than this node."""
        want = self._wants.get(log)
        return want is not None and not self._unreliable.issuperset(want.holders)

    def doubt(self, log: bytes, peer: bytes) -> None:
        """Deprioritize `peer`, which advertised more entries of `log` but sent none."""
        want = self._wants.get(log)
        if want is not None and peer in want.holders:
            self._unreliable.add(peer)

    def answered(self, log: bytes, peer: bytes, start: int, now_s: float) -> None:
        """Record a response with entries from `start`, if it matches an outstanding request."""
        want = self._wants.get(log)
        if want is None or want.asked != peer or start >= want.until:
            return
        self._recent.setdefault(peer, deque(maxlen=AHEAD_MAX)).append(now_s)
        if want.ahead:
            want.ahead -= 1
            _decrement(self._ahead, peer)

    def ahead(
        self, log: bytes, peer: bytes, size: int, count: int, now_s: float
    ) -> tuple[int, int]:
        """Plan further pipelined requests to `peer`, which has just sent `count` entries of `log`.

        `size` is the log's new size. Return the number of requests to send, and the entry index at
        which they stop. Call this before `arrived`.
        """
        want = self._wants.get(log)
        if want is None or want.asked != peer or not count:
            return 0, 0
        want.asked_at = now_s
        want.retry_at = now_s + RETRY_S
        needed = math.ceil((want.until - size) / count) - want.ahead
        window = min(2 * self._answers_of(peer, now_s), AHEAD_MAX)
        room = window - self._ahead[peer]
        if window == AHEAD_MAX and room < BURST and want.ahead >= BURST:
            return 0, want.until
        requests = max(0, min(needed, room))
        want.ahead += requests
        self._ahead[peer] += requests
        return requests, want.until

    def _answers_of(self, peer: bytes, now_s: float) -> int:
        recent = self._recent.get(peer)
        while recent and recent[0] < now_s - RECENT_S:
            recent.popleft()
        return len(recent or ())

    def arrived(self, log: bytes, size: int) -> None:
        """Record that this node now has `size` entries of `log`."""
        want = self._wants.get(log)
        if want is None:
            return
        for peer in [peer for peer, held in want.holders.items() if held <= size]:
            self._remove_holder(want, peer)
        if not want.ahead or size >= want.until:
            self._end_request(log, want)

    def failed(self, log: bytes, peer: bytes) -> None:
        """Stop requesting `log` from `peer` after a failed request."""
        want = self._wants.get(log)
        if want is not None and peer in want.holders:
            self._remove_holder(want, peer)
            self._end_request(log, want)

    def skip(self, log: bytes) -> None:
        """Stop requesting `log` from any peer, so that it does not occupy request slots."""
        if len(self._skipped) >= SKIPPED_MAX:
            self._skipped.clear()
        self._skipped.add(log)
        want = self._wants.get(log)
        for peer in list(want.holders if want else ()):
            self.failed(log, peer)

    def clear_skips(self) -> None:
        """Allow all logs that were excluded with `skip` to be requested again."""
        self._skipped.clear()

    def lost(self, peer: bytes) -> None:
        """Forget `peer`, whose link has closed."""
        for log in [log for log, want in self._wants.items() if peer in want.holders]:
            self.failed(log, peer)
        self._in_flight.pop(peer, None)
        self._unreliable.discard(peer)
        self._recent.pop(peer, None)

    def wake(self, now_s: float) -> None:
        """Abandon requests that timed out, and mark their peers as unreliable.

        A response that is still crossing a slow link is awaited, unless a peer that has not failed
        yet has the log too.
        """
        late = [(log, want) for log, want in self._wants.items() if want.retry_at <= now_s]
        for log, want in late:
            assert want.asked is not None
            others = want.holders.keys() - self._unreliable - {want.asked}
            if not others and self.is_in_transit(want.asked, want.asked_at):
                want.retry_at = now_s + RECHECK_S
            else:
                self._unreliable.add(want.asked)
                self.failed(log, want.asked)

    def asks(
        self, now_s: float, allowed: Callable[[bytes, bytes], bool]
    ) -> list[tuple[bytes, bytes]]:
        """Choose a peer for each log that needs a request, and return the (peer, log ID) pairs.

        The requests are marked as sent. Peers for which `allowed(peer, log)` is false are skipped.
        """
        asks = []
        busy: set[bytes] = set()
        for log in list(self._idle):
            if len(busy) == len(self._held_by):
                break
            want = self._wants[log]
            for peer in sorted(want.holders, key=self._unreliable.__contains__):
                if self._in_flight[peer] >= ASKED_MAX and self._in_flight[peer] >= min(
                    self._answers_of(peer, now_s), WIDE_ASKED_MAX
                ):
                    busy.add(peer)
                    continue
                if not allowed(peer, log):
                    self._remove_holder(want, peer)
                    continue
                want.asked = peer
                want.asked_at = now_s
                want.retry_at = now_s + RETRY_S
                want.until = want.holders[peer]
                self._in_flight[peer] += 1
                del self._idle[log]
                asks.append((peer, log))
                break
            if not want.holders:
                self._forget(log)
        return asks

    def _remove_holder(self, want: _Want, peer: bytes) -> None:
        del want.holders[peer]
        _decrement(self._held_by, peer)

    def _end_request(self, log: bytes, want: _Want) -> None:
        """End the open request for `log`, and stop tracking the log if no peer has it."""
        if want.asked is not None:
            _decrement(self._in_flight, want.asked)
            _decrement(self._ahead, want.asked, want.ahead)
        want.asked = None
        want.retry_at = math.inf
        want.ahead = 0
        self._idle[log] = None
        if not want.holders:
            self._forget(log)

    def _forget(self, log: bytes) -> None:
        self._wants.pop(log, None)
        self._idle.pop(log, None)


def _decrement(counts: Counter[bytes], peer: bytes, by: int = 1) -> None:
    counts[peer] -= by
    if counts[peer] <= 0:
        del counts[peer]
