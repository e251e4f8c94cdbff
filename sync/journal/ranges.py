"""Find the logs in which a peer differs by comparing hashes of ranges of log IDs.

    AskRange ─▶ RangeReply ─┬─ 16 fingerprints ─▶ AskRange for each part that differs
                            └─ rows ─▶ Want for each log that this node lacks

Each side searches for what it lacks, and only as fast as it fetches those logs. Replying needs no
state. See docs/spec/journal.md §4.
"""

import heapq
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sync.clock import Moment
from sync.journal.entry import LOG_ID_BYTES
from sync.journal.link import LOOK_ROWS, JournalLink
from sync.journal.messages import (
    FINGERPRINT_BYTES,
    RANGE_DEPTH_MAX,
    RANGE_PARTS,
    RANGE_ROWS_MAX,
    SALT_BYTES,
    AskRange,
    Effect,
    RangeReply,
    Row,
    SendSync,
    encode,
    pack_rows,
)
from sync.journal.sharing import Sharing
from sync.journal.summaries import Summary
from sync.messages import InTransit, Randomness

FEW_ROWS: Final = 32  # listing this many takes 1 KB, and saves a round trip
OPEN_MAX: Final = 4  # unanswered requests per peer
QUEUED_LOGS_MAX: Final = 64  # the search pauses while this many logs are wanted from the peer
RETRY_S: Final = 5.0  # without any reply
# One peer can make this node examine this many rows per budget period, plus SCANS_MAX times all
# rows. A search scans the rows once per level, and both sides search.
EXAMINED_MAX: Final = 65_536
SCANS_MAX: Final = 16


class IdRange(NamedTuple):
    """The log IDs that share their first `depth` hex digits with `start`, the lowest of them."""

    start: int
    depth: int

    @property
    def width(self) -> int:
        return 1 << (8 * LOG_ID_BYTES - 4 * self.depth)

    @property
    def bounds(self) -> tuple[bytes, bytes]:
        last = self.start + self.width - 1
        return self.start.to_bytes(LOG_ID_BYTES), last.to_bytes(LOG_ID_BYTES)

    def parts(self) -> list[IdRange]:
        starts = range(self.start, self.start + self.width, self.width // RANGE_PARTS)
        return [IdRange(start, self.depth + 1) for start in starts]


@dataclass(slots=True)
class _Search:
    invites: bool  # whether the peer is asked to search too
    # A heap. Taking the lowest range first makes the search depth-first, which bounds the heap.
    pending: list[IdRange] = field(default_factory=lambda: [IdRange(0, 0)])
    asked: dict[bytes, AskRange] = field(default_factory=dict)  # by salt
    active_at: float = 0.0  # the time of the last request or reply


class RangeSearch:
    """Runs at most one search per peer, and replies to the peers' searches."""

    def __init__(self, sharing: Sharing, random: Randomness) -> None:
        self._sharing = sharing
        self._random = random
        self._searches: dict[bytes, _Search] = {}

    def begin(self, link: JournalLink, mine: Summary) -> bool:
        """Make sure that a search is running. Return False if `mine` should be listed instead."""
        if len(mine) <= FEW_ROWS:
            return False
        self._searches.setdefault(link.peer, _Search(invites=True))
        return True

    def end(self, peer: bytes) -> None:
        self._searches.pop(peer, None)

    def requests(self, wanted_from: Callable[[bytes], int], now: Moment) -> list[Effect]:
        """Continue all searches. `wanted_from` counts the logs yet to be fetched from a peer."""
        effects: list[Effect] = []
        for peer, search in self._searches.items():
            if wanted_from(peer) >= QUEUED_LOGS_MAX:
                continue
            link = self._sharing.links[peer]
            while search.pending and len(search.asked) < OPEN_MAX and self._has_budget(link):
                ids = heapq.heappop(search.pending)
                salt = self._random.randbytes(SALT_BYTES)
                count = len(self._examine(link, ids))
                request = AskRange(salt, ids.depth, ids.start // ids.width, count, search.invites)
                search.invites = False
                search.asked[salt] = request
                search.active_at = now.mono_s
                effects.append(link.send_effect(request))
        return effects

    def retry(self, link: JournalLink, now: Moment, is_in_transit: InTransit) -> list[Effect]:
        """Repeat the open requests on `link` if none has been answered for a while."""
        search = self._searches.get(link.peer)
        if search is None or not search.asked or now.mono_s < search.active_at + RETRY_S:
            return []
        if is_in_transit(link.peer, search.active_at):
            return []
        search.active_at = now.mono_s
        return [link.send_effect(request) for request in search.asked.values()]

    def on_request(self, link: JournalLink, request: AskRange) -> list[Effect]:
        if not self._has_budget(link):
            return []
        if request.invites:
            self._searches.setdefault(link.peer, _Search(invites=False))
        ids = _range_of(request)
        mine = self._examine(link, ids)
        lacks_most = 2 * request.count < len(mine) <= RANGE_ROWS_MAX
        if len(mine) <= FEW_ROWS or lacks_most or ids.depth == RANGE_DEPTH_MAX:
            reply = RangeReply(request.salt, packed_rows=pack_rows(list(mine)[:RANGE_ROWS_MAX]))
        else:
            parts = [mine.within(*part.bounds) for part in ids.parts()]
            fingerprints = tuple(_fingerprint(part, request.salt) for part in parts)
            reply = RangeReply(request.salt, fingerprints=fingerprints)
        return [SendSync(link.peer, encode(reply), is_answer=True)]

    def on_reply(self, link: JournalLink, reply: RangeReply, now: Moment) -> list[Row]:
        """Record what the peer has, and return those of its rows that differ from this node's."""
        search = self._searches.get(link.peer)
        if search is None or reply.salt not in search.asked:
            return []
        search.active_at = now.mono_s
        ids = _range_of(search.asked.pop(reply.salt))
        mine = self._examine(link, ids)
        differing: list[Row] = []
        if not reply.fingerprints:
            theirs = reply.rows
            link.budget.examined += len(theirs)
            link.progress.confirm_listed(ids.bounds, theirs, mine, now.wall_ms)
            differing = mine.differing(theirs)
        elif ids.depth < RANGE_DEPTH_MAX:
            for part, fingerprint in zip(ids.parts(), reply.fingerprints, strict=True):
                rows = mine.within(*part.bounds)
                if fingerprint == _fingerprint(rows, reply.salt):
                    link.progress.confirm_range(part.bounds, rows, now.wall_ms)
                else:
                    heapq.heappush(search.pending, part)
        if not search.pending and not search.asked:
            self.end(link.peer)
        return differing

    def _has_budget(self, link: JournalLink) -> bool:
        return link.budget.examined < EXAMINED_MAX + SCANS_MAX * self._sharing.logs.count

    def _examine(self, link: JournalLink, ids: IdRange) -> Summary:
        rows = self._sharing.rows_within(link, *ids.bounds)
        # Logs that the link does not carry take time too, so charge for the range's share of all.
        share = self._sharing.logs.count // RANGE_PARTS**ids.depth
        link.budget.examined += LOOK_ROWS + max(len(rows), share)
        return rows


def _range_of(request: AskRange) -> IdRange:
    return IdRange(request.prefix * IdRange(0, request.depth).width, request.depth)


def _fingerprint(rows: Summary, salt: bytes) -> bytes:
    # The salt keeps an author from preparing logs that make two different ranges collide.
    return rows.digest(salt)[:FINGERPRINT_BYTES]
