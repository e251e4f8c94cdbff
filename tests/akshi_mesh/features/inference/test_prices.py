"""Tiered prices: a prompt reserves the highest tier it can reach, and is booked at its own."""

import re
from datetime import date

import pytest
from genai_prices import Usage, calc_price
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.inference.checks import findings as model_findings
from akshi_mesh.features.inference.operations import with_prices
from akshi_mesh.features.inference.prices import listed_prices
from akshi_mesh.features.inference.proposals import price_notes
from akshi_mesh.features.inference.trials import read_route
from sandbox.capabilities.inference.route import Price
from sandbox.rules.budget import MICRO, Money
from tests.akshi_mesh.features.inference.config_text import read

MODEL = "claude-sonnet-4-5"
ROUTE = {"name": "big", "provider": "anthropic", "model": MODEL}
TODAY = date(2026, 12, 1)
PROPOSED = ROUTE | listed_prices(MODEL, provider="anthropic", url=None, today=TODAY)[TODAY]
TIER = {"above_tokens": 10, "price_in": "2.00USD", "price_out": "2.00USD"}


@pytest.mark.parametrize("tokens", [1_000, 200_000, 200_001])
def test_prompt_cost_matches_price_list(tokens):
    usage = Usage(input_tokens=tokens, output_tokens=500, cache_read_tokens=100)
    listed = calc_price(usage, MODEL, provider_id="anthropic").total_price
    price = read_route(PROPOSED, None).price
    assert price.of(tokens_in=tokens, tokens_out=500, cached=100).micro == listed * MICRO


def test_reservation_ignores_unreachable_price_tier():
    price = read_route(PROPOSED, None).price
    assert price.ceiling(tokens_in=200_000, tokens_out=0) == Money.parse("0.75USD")
    assert price.ceiling(tokens_in=400_000, tokens_out=0) == Money.parse("3.00USD")


MONEY = st.integers(0, 9).map(lambda units: Money(units * MICRO, "USD"))
FOUR = st.tuples(MONEY, MONEY, st.none() | MONEY, st.none() | MONEY)
COUNT = st.integers(0, 20)


@pytest.mark.job("long")
@seed(1)
@settings(max_examples=100, deadline=None)
@given(FOUR, st.dictionaries(COUNT, FOUR, max_size=3), st.tuples(COUNT, COUNT, COUNT, COUNT))
def test_cost_never_exceeds_reservation(base, tiers, counts):
    price = Price(*base, tiers=tuple((above, Price(*tiers[above])) for above in sorted(tiers)))
    fresh, cached, written, spare = counts
    tokens = fresh + cached + written
    cost = price.of(tokens_in=tokens, tokens_out=5, cached=cached, written=written)
    assert cost <= price.ceiling(tokens_in=tokens + spare, tokens_out=5)


def test_explicit_prices_replace_tiers():
    assert with_prices(PROPOSED, price_in="$3.00", price_out="15.00USD") == PROPOSED
    assert "price_tiers" not in with_prices(PROPOSED, price_in="0.00", price_out="0.00")
    euros = with_prices(PROPOSED, price_in="1.00EUR", price_out="2.00EUR")
    assert read_route(euros, None).price == Price(Money.parse("1.00EUR"), Money.parse("2.00EUR"))


def test_route_with_only_paid_upper_tier_is_priced():
    free = ROUTE | {"price_in": "0.00USD", "price_out": "0.00USD", "price_tiers": [TIER]}
    assert read_route(free, None).price.of(tokens_in=11, tokens_out=0).micro == 22


@pytest.mark.parametrize(
    ("route", "said"),
    [
        (PROPOSED | {"price_tiers": [TIER | {"price_out": "2.00EUR"}]}, "expects USD"),
        (PROPOSED | {"price_tiers": [TIER, TIER]}, "10"),
        (ROUTE | {"price_tiers": [TIER]}, "needs 'price_in'"),
        (PROPOSED | {"omit_fields": ["shift"]}, "only for the provider"),
    ],
)
def test_route_with_invalid_tiers_or_options_is_rejected(route, said):
    with pytest.raises(BadRequest, match=said):
        read_route(route, None)


FLASH = {"name": "flash", "provider": "gemini", "model": "gemini-3.8-flash"}
FLASH |= {"price_in": "0.75USD", "price_out": "3.75USD"}
TOO_LITTLE = "budgets undercount the cost: the list price is"


@pytest.mark.parametrize(
    ("route", "day", "notes"),
    [
        (FLASH, TODAY, ["from 2027-01-01, the list price is 1.50USD in, 7.50USD out"]),
        (FLASH, date(2027, 1, 1), [f"{TOO_LITTLE} 1.50USD in, 7.50USD out"]),
        (PROPOSED, TODAY, []),
        (
            PROPOSED | {"price_tiers": []},
            TODAY,
            [f"{TOO_LITTLE} 6.00USD in, 22.50USD out over 200,000 tokens"],
        ),
        (FLASH | {"price_in": "0.10EUR", "price_out": "0.10EUR"}, TODAY, []),
        (FLASH | {"model": "unheard-of"}, TODAY, []),
    ],
)
def test_price_notes_report_future_or_higher_list_price(route, day, notes):
    assert price_notes(read_route(route, None), day) == notes


def test_doctor_names_a_route_that_is_priced_below_the_list():
    lines = [f'{key} = "{value}"' for key, value in (FLASH | {"price_in": "0.01USD"}).items()]
    (finding,) = model_findings(read("\n".join(["[[router.routes]]", *lines])))
    assert (finding["what"], finding["ok"]) == ("model flash", True)
    assert TOO_LITTLE in finding["why"]


def test_unlisted_claude_point_release_is_compared_with_its_predecessor():
    route = ROUTE | {"model": "claude-opus-5-9", "price_in": "0.01USD", "price_out": "0.01USD"}
    unlisted, undercounted = price_notes(read_route(route, None), TODAY)
    assert re.search(r"the same as claude-opus-5-[5-8]$", unlisted)
    assert "the list price is" in undercounted
