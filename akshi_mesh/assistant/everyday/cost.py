"""Estimate, limit and measure what a trial of a paid model costs."""

import math
from typing import Final, NamedTuple

from akshi_mesh.client import Client
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.features.spend import operations as spend
from sandbox.errors import FaultCode
from sandbox.rules.budget import Money

# Rough figures for the estimate.
_PROMPTS_PER_REQUEST: Final = 3
_USUAL_TOKENS_IN: Final = 2_000
_USUAL_TOKENS_OUT: Final = 150
_RESERVED_TOKENS_IN: Final = 16_000
_CAP_FACTOR: Final = 3  # allows for a model that reasons at length, or retries
_MICRO_PER_CENT: Final = 10_000


class CostEstimate(NamedTuple):
    likely: Money
    cap: Money  # becomes the assistant's budget


def estimate_cost(route: RouteSpec, requests: int) -> CostEstimate | None:
    """Return the cost of so many requests, or None if the model is free."""
    if route.price is None:
        return None
    usual = route.price.of(tokens_in=_USUAL_TOKENS_IN, tokens_out=_USUAL_TOKENS_OUT)
    likely = _round_up_to_cents(usual.micro * _PROMPTS_PER_REQUEST * requests, usual.currency)
    # The budget must also cover the worst case that the node reserves for the last prompt.
    reserved = route.price.ceiling(tokens_in=_RESERVED_TOKENS_IN, tokens_out=route.max_tokens)
    cap = _round_up_to_cents(_CAP_FACTOR * likely.micro + reserved.micro, usual.currency)
    return CostEstimate(likely, cap)


def _round_up_to_cents(micro: int, currency: str) -> Money:
    return Money(math.ceil(micro / _MICRO_PER_CENT) * _MICRO_PER_CENT, currency)


def total_spent(client: Client, currency: str) -> Money:
    """Return all that the trial's node has spent. It has one model, and so one currency."""
    days = client.call(spend.days)
    return Money(sum(amount.micro for day in days for amount in day.spent), currency)


def has_reached_cap(client: Client) -> bool:
    """Return whether the trial's node has recently refused a call for lack of budget."""
    records = client.call(audit.tail, limit=10, events=["refused", "failed"])
    return any(record["code"] == FaultCode.BUDGET_EXCEEDED for record in records)
