"""The model that a prompt goes to, its price, and the output limit that a budget allows."""

import bisect
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, Self

from sandbox.capabilities.inference.prompt import Table
from sandbox.rules.budget import MICRO, MICRO_MAX, Headroom, Money

# For routes without `max_tokens`: the default output limit, which allows for reasoning, and
# the floor when a budget or a provider error lowers the limit.
TOKENS_USUAL: Final = 4_096
TOKENS_MIN: Final = 1_024
# Anthropic's cache write price by TTL, as a percentage of the input price
CACHE_PERCENTS: Final = {"5m": 125, "1h": 200}


@dataclass(frozen=True, slots=True)
class Price:
    """Prices per million tokens, for input, output, cache reads and cache writes.

    Attributes:
        tiers: (threshold, price) pairs in ascending order. If a prompt's token count exceeds a
            threshold, that price applies to all of its input and output tokens.
    """

    million_in: Money
    million_out: Money
    million_cached: Money | None = None
    million_written: Money | None = None
    tiers: tuple[tuple[int, Price], ...] = ()

    def __post_init__(self) -> None:
        assert self.million_in.currency == self.million_out.currency, "checked by the reader"

    def with_writes(self, percent: int) -> Price:
        """Return a copy in which prompt cache writes cost `percent` percent of the input price.

        If the owner configured a write price, it is used instead, provided that `percent` is at
        most the rate of the five-minute cache. Above that rate, the higher of the two prices is
        used. If `percent` is 0, return this price unchanged.
        """
        if not percent:
            return self
        micro = min(-(-self.million_in.micro * percent // 100), MICRO_MAX)
        written = Money(micro, self.million_in.currency)
        own = self.million_written
        if own is not None:
            written = own if percent <= CACHE_PERCENTS["5m"] else max(own, written)
        tiers = tuple((above, price.with_writes(percent)) for above, price in self.tiers)
        return replace(self, million_written=written, tiers=tiers)

    def ceiling(self, *, tokens_in: int, tokens_out: int) -> Money:
        """Return the worst-case cost of up to this many tokens, for any cache behavior."""
        # A higher tier may be cheaper, so also price the longest prompt of each lower tier.
        ends = [above for above, _ in self.tiers if above < tokens_in]
        return max(
            self.of(tokens_in=count, tokens_out=tokens_out, **cache_use)
            for count in (*ends, tokens_in)
            for cache_use in ({}, {"cached": count}, {"written": count})
        )

    def at(self, tokens_in: int) -> Price:
        """Return the price tier for a prompt of `tokens_in` tokens."""
        return next((price for above, price in reversed(self.tiers) if tokens_in > above), self)

    def of(self, *, tokens_in: int, tokens_out: int, cached: int = 0, written: int = 0) -> Money:
        """Return the cost of a model call with these token counts, rounded up.

        `cached` and `written` are the parts of `tokens_in` read from and written to the prompt
        cache.
        """
        tier = self.at(tokens_in)
        parts = (
            (tokens_in - cached - written) * tier.million_in.micro
            + cached * (tier.million_cached or tier.million_in).micro
            + written * (tier.million_written or tier.million_in).micro
            + tokens_out * tier.million_out.micro
        )
        # Saturating is safe, because every spending limit is below MICRO_MAX.
        return Money(min(-(-parts // MICRO), MICRO_MAX), self.million_in.currency)


@dataclass(frozen=True, slots=True)
class Route:
    """The model that a prompt is sent to, with its output limit and worst-case cost.

    Attributes:
        name: The route's name in the configuration.
        model: The provider's name for the model.
        origin: The provider's scheme, host and port.
        is_local: The origin is a loopback address, so the prompt stays on this machine.
        max_tokens: The output token limit.
        ceiling: The maximum cost, or None if the route is free.
        why: Why this route was chosen, if a profile chose it.
        is_elastic: The owner set no limit, so the node may lower `max_tokens`.
        ceiling_for: Returns the maximum cost for a different output token limit. Only set if
            `is_elastic` is true and the route is not free.
        wanted_tokens: The limit that the prompt requested, if any.
        is_refused: Whether `max_tokens` was lowered because the provider rejected a higher value.
        is_crowded: The provider rejected that value because the prompt nearly fills the context.
        is_passed: The client's original request is passed through untranslated.
        cache_percent: The price of a prompt cache write, as a percentage of the input price.
        plain: A cheaper variant to use if this one does not fit the budget. It translates the
            request, omits cache breakpoints and uses at most the default output limit. Only set if
            passthrough or caching raises a paid route's `ceiling`.
        tokens_in: The input tokens that `ceiling` covers, or None if the route is free.
        price_percent: The percentage of the route's prices that applies to this request.
        restrictions: Extra request fields that restrict where the provider sends the prompt.
        wide: A variant whose `ceiling` is high enough to also send the translated prompt, in case
            the provider rejects the original request. Only set if `ceiling` was lowered using the
            provider's earlier token counts.
    """

    name: str
    model: str
    origin: str
    is_local: bool
    max_tokens: int
    ceiling: Money | None = None
    why: str = ""
    is_elastic: bool = field(default=False, compare=False)
    ceiling_for: Callable[[int], Money] | None = field(default=None, compare=False)
    wanted_tokens: int | None = field(default=None, compare=False)
    is_refused: bool = False
    is_crowded: bool = field(default=False, compare=False, kw_only=True)
    is_passed: bool = False
    cache_percent: int = 0
    plain: Route | None = field(default=None, compare=False)
    tokens_in: int | None = field(default=None, compare=False)
    price_percent: int = 100
    restrictions: Table = field(default_factory=dict, compare=False)
    wide: Route | None = field(default=None, compare=False)

    @property
    def is_lowered(self) -> bool:
        """Whether the output limit is lower than the prompt requested."""
        return self.max_tokens < (self.wanted_tokens or 0)

    def within(self, room: Headroom) -> Route:
        """Return a variant of this model route that is adjusted to the remaining budget, `room`.

        The output token limit is lowered if necessary, but not below TOKENS_MIN, so the result may
        still exceed the budget. Prompt caching and request passthrough are dropped if their extra
        cost would block or shorten the response.
        """
        # The larger reservation is optional, so it may take at most a quarter of today's remainder.
        spare = Headroom(at_once=min(room.at_once, room.today // 4))
        if self.wide is not None and self.wide._fits(spare):
            return replace(self.wide, why=self.why)
        found = self._lowered(room)
        if found.wide is not None:
            found = replace(found, wide=None)
        plain = self.plain
        if plain is None or not plain._fits(room):
            return found
        is_as_good = found._fits(room) and found.max_tokens >= plain.max_tokens
        return found if is_as_good else replace(plain, why=self.why)

    def _fits(self, room: Headroom) -> bool:
        return self.ceiling is None or self.ceiling.micro <= room.at_once

    def _lowered(self, room: Headroom) -> Self:
        ceiling_for = self.ceiling_for
        tokens = self.max_tokens
        if ceiling_for is None:
            return self
        # A limit above the default must leave budget for other prompts, because a cancelled request
        # is charged its whole reservation.
        # It may take half of today's remainder if the prompt asked for it, or else a quarter.
        parts = 2 if self.wanted_tokens else 4
        while tokens > TOKENS_USUAL and parts * ceiling_for(tokens).micro > room.today:
            tokens = max(tokens // 2, TOKENS_USUAL)
        if ceiling_for(tokens).micro > room.at_once:
            # Find the highest limit that the budget for one call can pay for.
            paid = bisect.bisect(range(tokens), room.at_once, key=lambda n: ceiling_for(n).micro)
            tokens = max(paid - 1, min(tokens, TOKENS_MIN))
        return replace(self, max_tokens=tokens, ceiling=ceiling_for(tokens))

    @property
    def fields(self) -> tuple[str, ...]:
        """The keys used to look up this model's risk level in the `[risk]` configuration table."""
        where = "inference.local" if self.is_local else "inference.remote"
        return (where,) if self.ceiling is None else (where, "inference.paid")
