"""Unit tests for both agents. They need no node."""

import json
from pathlib import Path

import akshi_testing
import pytest

SALES = Path(__file__).parent / "acme/data/sales.csv"


def read_file(path: str) -> str:
    return json.dumps({"text": SALES.read_text()})


def test_sales_adds_up_one_region_and_year() -> None:
    akshi_testing.host({"filesystem.read-file": read_file})
    total = akshi_testing.request("acme/sales.py", {"region": "north", "year": 2026})
    assert total == {"orders": 2, "amount": "1550.00"}


def test_sales_refuses_a_year_in_quotes() -> None:
    akshi_testing.host()
    with pytest.raises(akshi_testing.Failed, match="year: expected an integer") as failure:
        akshi_testing.request("acme/sales.py", {"region": "north", "year": "2026"})
    assert failure.value.code == "invalid-input"


def test_planner_subtracts_the_previous_year() -> None:
    amounts = {2025: "10.25", 2026: "12.00"}
    akshi_testing.host(agents={"acme/sales": lambda query: {"amount": amounts[query["year"]]}})
    trend = akshi_testing.request("shop/planner.py", {"region": "south", "year": 2026})
    assert trend == {"change": "1.75"}
