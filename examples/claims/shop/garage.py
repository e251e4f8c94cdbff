"""A repair shop's agent, which quotes from a damage report and keeps its bookings."""

from dataclasses import dataclass
from decimal import Decimal

import akshi

PRICES = {"bumper": Decimal("450.00"), "door": Decimal("800.00"), "mirror": Decimal("120.00")}


@dataclass
class Quote:
    quote: str


@dataclass
class Book:
    book: str


@dataclass
class Unbook:
    unbook: str


@akshi.typed
def answer(request: Quote | Book | Unbook, task: akshi.Task) -> Decimal | None:
    if isinstance(request, Quote):
        report = " ".join(akshi.files.text(file).text for file in task.files).lower()
        prices = [price for part, price in PRICES.items() if part in report]
        if not prices:
            raise akshi.Rejected("the report names no part that we repair")
        return sum(prices, Decimal())
    akshi.database.execute("CREATE TABLE IF NOT EXISTS bookings (job TEXT PRIMARY KEY)")
    if isinstance(request, Book):
        akshi.database.execute("INSERT INTO bookings VALUES (?)", request.book)
    else:
        akshi.database.execute("DELETE FROM bookings WHERE job = ?", request.unbook)
    return None
