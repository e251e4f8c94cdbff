"""Propose the prices of a model from the list of genai-prices, which is never downloaded anew."""

import math
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from genai_prices.data_snapshot import get_snapshot
from genai_prices.types import TieredPrices

from sandbox.rules.budget import MICRO, Money

_KEYS: Final = {
    "price_in": "input_mtok",
    "price_out": "output_mtok",
    "price_cached": "cache_read_mtok",
    "price_cache_write": "cache_write_mtok",
}


def proposed_prices(model: str, *, provider: str | None, url: str | None) -> dict[str, Any]:
    """Return the price keys of a route; none if the list lacks the model.

    The provider is found by its name in the list, else by `url`, else by `model`. Where a price
    depends on the hour, the highest counts.
    """
    try:
        _, known = get_snapshot().find_provider_model(
            model, None, provider, None if provider else url
        )
    except LookupError:
        return {}
    now = datetime.now(UTC)
    lists = [known.get_prices(now + timedelta(hours=hours)) for hours in range(24)]
    prices = {
        key: [price for one in lists if (price := getattr(one, field))]
        for key, field in _KEYS.items()
    }
    if not prices["price_in"]:
        return {}
    tiered = (one for hours in prices.values() for one in hours if isinstance(one, TieredPrices))
    starts = sorted({tier.start for one in tiered for tier in one.tiers} - {0})
    tiers = [{"above_tokens": start, **_above(start, prices)} for start in starts]
    return _above(0, prices) | ({"price_tiers": tiers} if tiers else {})


def _above(tokens: int, prices: Mapping[str, Sequence[Any]]) -> dict[str, Any]:
    """Return the prices of a prompt that has just more than `tokens`."""
    found = {
        key: str(Money(math.ceil(max(_tier(one, tokens) for one in hours) * MICRO), "USD"))
        for key, hours in prices.items()
        if hours
    }
    return found | {"price_out": found.get("price_out", "0.00USD")}


def _tier(price: Any, tokens: int) -> Decimal:
    if isinstance(price, TieredPrices):
        return [price.base, *(tier.price for tier in price.tiers if tier.start <= tokens)][-1]
    return Decimal(price)
