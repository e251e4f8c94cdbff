"""The shop's agent, which calls Acme's agent to compare two years."""

from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Literal

import akshi


@dataclass
class Query:
    region: Literal["north", "south"]
    year: int


@dataclass
class Total:
    amount: Decimal  # A caller declares only the fields that it needs.


@dataclass
class Trend:
    change: Decimal


@akshi.typed
def answer(query: Query) -> Trend:
    current = akshi.a2a.request("acme/sales", query, returns=Total)
    previous = akshi.a2a.request("acme/sales", replace(query, year=query.year - 1), returns=Total)
    return Trend(change=current.amount - previous.amount)
