"""Look up model prices in the data bundled with genai-prices. Nothing is downloaded."""

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

from genai_prices.data_snapshot import get_snapshot
from genai_prices.types import ModelInfo, StartDateConstraint, TieredPrices

from sandbox.rules.budget import MICRO, Money

_KEYS: Final = {
    "price_in": "input_mtok",
    "price_out": "output_mtok",
    "price_cached": "cache_read_mtok",
    "price_cache_write": "cache_write_mtok",
}


def listed_prices(
    model: str, *, provider: str | None, url: str | None, today: date
) -> dict[date, dict[str, Any]]:
    """Return a route's price settings for `today` and for each later date on which they change.

    The provider is looked up by name, then by `url`, then by `model`. If a price depends on the
    time of day, the highest is used.
    """
    try:
        _, known = get_snapshot().find_provider_model(
            model, None, provider, None if provider else url
        )
    except LookupError:
        return {}
    rules = [price.constraint for price in known.prices] if isinstance(known.prices, list) else []
    starts = {rule.start_date for rule in rules if isinstance(rule, StartDateConstraint)}
    days = sorted(day for day in {today, *starts} if day >= today)
    return {day: prices for day in days if (prices := _of_day(known, day))}


def listed_context(model: str, *, url: str) -> int | None:
    """Look up the context window of `model`, in tokens, in the genai-prices database.

    The entry for the provider at `url` is preferred to that of the model's vendor. Return None if
    neither has one.
    """
    for place in (url, None):
        with suppress(LookupError):
            _, known = get_snapshot().find_provider_model(model, None, None, place)
            if known.context_window:
                return known.context_window
    return None


def _of_day(known: ModelInfo, day: date) -> dict[str, Any]:
    midnight = datetime.combine(day, time(), UTC)
    lists = [known.get_prices(midnight + timedelta(hours=hours)) for hours in range(24)]
    prices = {
        key: [price for hourly in lists if (price := getattr(hourly, field))]
        for key, field in _KEYS.items()
    }
    if not prices["price_in"]:
        return {}
    tiered = (rate for hours in prices.values() for rate in hours if isinstance(rate, TieredPrices))
    starts = sorted({tier.start for rate in tiered for tier in rate.tiers} - {0})
    tiers = [{"above_tokens": start, **_above(start, prices)} for start in starts]
    return _above(0, prices) | ({"price_tiers": tiers} if tiers else {})


def _above(tokens: int, prices: Mapping[str, Sequence[Any]]) -> dict[str, Any]:
    """Return the price settings, in USD, that apply to prompts longer than `tokens` tokens.

    `prices` maps each setting, such as `price_in`, to its published prices at different times of
    day. The highest of those is used.
    """
    found = {
        key: str(Money(math.ceil(max(_tier(price, tokens) for price in hours) * MICRO), "USD"))
        for key, hours in prices.items()
        if hours
    }
    return found | {"price_out": found.get("price_out", "0.00USD")}


def _tier(price: Any, tokens: int) -> Decimal:
    if isinstance(price, TieredPrices):
        return [price.base, *(tier.price for tier in price.tiers if tier.start <= tokens)][-1]
    return Decimal(price)
