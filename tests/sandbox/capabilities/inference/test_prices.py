"""A route's worst-case cost covers every price tier, and never overflows."""

from dataclasses import replace

import pytest

from sandbox.capabilities.inference.route import Price
from sandbox.rules.budget import MICRO, MICRO_MAX, Money


def price(each, **more):
    """Return a price of `each` micro-euros for every token."""
    return Price(Money(each * MICRO, "EUR"), Money(each * MICRO, "EUR"), **more)


@pytest.mark.parametrize(("tokens", "micro"), [(100, 100), (101, 303)])
def test_higher_tier_applies_above_its_threshold(tokens, micro):
    tiered = price(1, tiers=((100, price(3)),))
    assert tiered.of(tokens_in=tokens, tokens_out=0).micro == micro


@pytest.mark.parametrize(("tokens", "micro"), [(50, 150), (101, 300), (400, 400)])
def test_ceiling_covers_a_shorter_prompt_in_a_more_expensive_tier(tokens, micro):
    discounted = price(3, tiers=((100, price(1)),))
    assert discounted.ceiling(tokens_in=tokens, tokens_out=0).micro == micro


def test_long_lived_cache_costs_at_least_the_configured_write_price():
    own = Money(5 * MICRO, "EUR")
    assert price(1, million_written=own).with_writes(200).million_written == own


def test_amounts_saturate():
    highest = replace(price(1), million_in=Money(MICRO_MAX, "EUR"))
    assert highest.with_writes(200).million_written.micro == MICRO_MAX
    assert highest.of(tokens_in=2 * MICRO, tokens_out=0).micro == MICRO_MAX
