"""Limit the cost of untrusted callers: half-open connections and log lines. No I/O.

TCP has already proven the source address. Limits per source do not apply to loopback, since all
users of the machine share it.
"""

from collections import Counter, OrderedDict
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, IPv6Network, ip_address
from typing import Final

from sandbox.pacing.rate import TokenBucket

THROUGH: Final = "through "  # prefix for a relaying peer's DID or a broker's URL
HALF_OPEN_MAX: Final = 64  # then the busiest source's oldest connection is closed
HALF_OPEN_PER_SOURCE_MAX: Final = 4
ARRIVALS_PER_S_MAX: Final = 20
SOURCES_MAX: Final = 1_024  # beyond this, the least recent source is forgotten
NAMED_EVERY_S: Final = 600.0
LINES_PER_MINUTE_MAX: Final = 10
NAMED_PER_MINUTE_MAX: Final = 60  # untrusted callers identified; each costs a Diffie-Hellman
LINES_OF_A_SOURCE_MAX: Final = 4  # log lines per source per minute
NAMES_MAX: Final = 1_024
GRANT_LOOKS_PER_S_MAX: Final = 50  # each costs a Diffie-Hellman and up to four verifications
GRANT_LOOKS_PER_SOURCE_MAX: Final = 4  # burst, then one per second; not for loopback


def source_of(host: str) -> str | None:
    """Return the key under which connections from `host` are rate-limited, or None for loopback.

    That is its IPv4 address or IPv6 /64 network. A relayed connection counts against the peer or
    broker that relays it.
    """
    return _network_of(host, ipv6_prefix=64)


def site_of(host: str) -> str | None:
    """Return the key for rate-limiting log lines and trust requests from `host`.

    This is its IPv4 address, its IPv6 /48 network (the most that one customer usually owns), or the
    relay that it came through. It is None for loopback.
    """
    return _network_of(host, ipv6_prefix=48)


def _network_of(host: str, *, ipv6_prefix: int) -> str | None:
    if host.startswith(THROUGH):
        return host
    address = ip_address(host.partition("%")[0])
    if isinstance(address, IPv6Address) and address.ipv4_mapped:
        address = address.ipv4_mapped
    if address.is_loopback:
        return None
    if isinstance(address, IPv4Address):
        return str(address)
    return str(IPv6Network((int(address), ipv6_prefix), strict=False))


class SourceBudgets:
    """A token bucket rate limiter for each remote source, evicting the least recently used."""

    def __init__(self, *, burst: float, per_s: float) -> None:
        self._burst = burst
        self._per_s = per_s
        self._buckets: OrderedDict[str, TokenBucket] = OrderedDict()

    def __len__(self) -> int:
        return len(self._buckets)

    def take(self, source: str, now: float) -> bool:
        """Consume a rate limit token for `source`. Return False if none is left."""
        bucket = self._buckets.pop(source, None)
        if bucket is None:
            bucket = TokenBucket(burst=self._burst, per_s=self._per_s, now_s=now)
        self._buckets[source] = bucket
        if len(self._buckets) > SOURCES_MAX:
            self._buckets.popitem(last=False)
        return bucket.take(now)


@dataclass(slots=True)
class _HalfOpen:
    source: str | None
    has_message_1: bool = False


@dataclass(frozen=True, slots=True)
class Admitted:
    """The decision to let an incoming connection start its handshake.

    `ticket` identifies it. `dropped` identifies another connection to close to make room, if any.
    """

    ticket: int
    dropped: int | None = None


class HalfOpen:
    """Tracks and limits incoming connections that have not completed their handshake."""

    def __init__(self) -> None:
        self._open: OrderedDict[int, _HalfOpen] = OrderedDict()
        self._arrivals = SourceBudgets(burst=ARRIVALS_PER_S_MAX, per_s=ARRIVALS_PER_S_MAX)
        self._last_ticket = 0

    def __len__(self) -> int:
        return len(self._open)

    def arrive(self, source: str | None, now: float) -> Admitted | str:
        """Admit a new connection, or return the reason to close it at once."""
        if source is not None:
            at_once = sum(half.source == source for half in self._open.values())
            if at_once >= HALF_OPEN_PER_SOURCE_MAX:
                return "too many handshakes at once"
            if not self._arrivals.take(source, now):
                return "too many connections a second"
        dropped = self._oldest() if len(self._open) >= HALF_OPEN_MAX else None
        if dropped is not None:
            del self._open[dropped]
        self._last_ticket += 1
        self._open[self._last_ticket] = _HalfOpen(source)
        return Admitted(self._last_ticket, dropped)

    def message_1_arrived(self, ticket: int) -> None:
        """Record that the connection `ticket` has sent a valid first handshake message."""
        if ticket in self._open:
            self._open[ticket].has_message_1 = True

    def leave(self, ticket: int) -> None:
        """Stop tracking the connection with the ID `ticket`, because its handshake has ended."""
        self._open.pop(ticket, None)

    def _oldest(self) -> int:
        """Return the ticket of the half-open connection to evict.

        Among those that have sent no handshake message, pick the oldest from the source address
        that has the most, so that one source cannot crowd out the others. If there are none, pick
        the oldest overall.
        """
        waiting = {
            ticket: half.source for ticket, half in self._open.items() if not half.has_message_1
        }
        if not waiting:
            return next(iter(self._open))
        ((largest, _),) = Counter(waiting.values()).most_common(1)
        return next(ticket for ticket, source in waiting.items() if source == largest)


class GrantCheckLimit:
    """Rate-limits the verification of untrusted callers' grants. Excess callers are refused."""

    def __init__(self) -> None:
        self._all = TokenBucket(burst=GRANT_LOOKS_PER_S_MAX, per_s=GRANT_LOOKS_PER_S_MAX, now_s=0.0)
        self._sources = SourceBudgets(burst=GRANT_LOOKS_PER_SOURCE_MAX, per_s=1.0)

    def may_look(self, source: str | None, now: float) -> bool:
        """Return whether the rate limit allows verifying another signed grant from `source`.

        If so, the check counts against the limit.
        """
        is_within = source is None or self._sources.take(source, now)
        return is_within and self._all.take(now)


class StrangerLogLimit:
    """Rate-limits log lines about untrusted callers.

    Each caller is logged at most once every 10 minutes. Per minute, at most `lines_max` lines are
    allowed in total, and 4 per source address, so that one source cannot drown out the others.
    """

    def __init__(self, *, lines_max: int = LINES_PER_MINUTE_MAX) -> None:
        self._lines_max = lines_max
        self._named: OrderedDict[bytes | str, float] = OrderedDict()
        self._minute = 0
        self._lines = 0
        self._of_sources: Counter[str] = Counter()

    def may_write(self, name: bytes | str, now: float, *, source: str | None = None) -> bool:
        """Return whether the untrusted caller `name` may be logged now. If so, count the line."""
        named_at = self._named.get(name)
        if named_at is not None and now - named_at < NAMED_EVERY_S:
            return False
        minute = int(now // 60)
        if minute != self._minute:
            self._minute = minute
            self._lines = 0
            self._of_sources.clear()
        if self._lines >= self._lines_max:
            return False
        if source is not None and self._of_sources[source] >= LINES_OF_A_SOURCE_MAX:
            return False
        self._lines += 1
        if source is not None:
            self._of_sources[source] += 1
        self._named[name] = now
        self._named.move_to_end(name)
        if len(self._named) > NAMES_MAX:
            self._named.popitem(last=False)
        return True
