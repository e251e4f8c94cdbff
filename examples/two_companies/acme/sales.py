"""Acme's agent. Partners get totals, and the rows of the CSV file never leave Acme's node."""

import csv
import io
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Literal

import akshi


@dataclass
class Query:
    region: Literal["north", "south"]
    year: int


@dataclass
class Total:
    orders: int
    amount: Decimal


@akshi.typed
def answer(query: Query) -> Total:
    text = akshi.filesystem.read_file("/data/sales.csv").decode("utf-8-sig")
    amounts = [
        Decimal(row["amount"])
        for row in csv.DictReader(io.StringIO(text))
        if row["region"] == query.region and date.fromisoformat(row["date"]).year == query.year
    ]
    return Total(orders=len(amounts), amount=sum(amounts, Decimal(0)))
