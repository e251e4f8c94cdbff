"""Unit tests for both agents. They need no node, and skip the weeks of waiting."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import akshi
import akshi_testing
import pytest
from akshi_testing import SILENT, Failed, HttpRequest

REPORT = Path(__file__).with_name("report.pdf")
REPAIRED = {"job": "any", "invoice": "R-1"}


class Partners:
    """Two shops and a bank. `log` has what the insurer has asked them to do."""

    def __init__(self, quote_a: object = "1250.00", quote_b: object = "1400.00") -> None:
        self.log: list[str] = []
        self._shops = {
            "shopa/garage": self._shop("shopa", quote_a),
            "shopb/garage": self._shop("shopb", quote_b),
        }

    def _shop(self, name: str, quote: object) -> Callable[[Any], object]:
        def answer(request: dict[str, str]) -> object:
            (action,) = request
            if action == "quote":
                return quote
            self.log.append(f"{action} {name}")
            return None

        return answer

    def _bank(self, request: HttpRequest) -> object:
        self.log.append(f"pay {request.json()[1]}")
        return {"id": "payment-1"}

    def claim(self, reply: str | None = "yes", **options: Any) -> object:
        options = {"approves": True, "events": [REPAIRED], **options}
        akshi_testing.host(agents=self._shops, servers={"http://": self._bank}, **options)
        claim = {"number": "C-1", "iban": "DE02"}
        return akshi_testing.request("insurer/claims.py", claim, replies=[reply], files=[REPORT])


def test_cheapest_shop_is_booked_and_paid() -> None:
    partners = Partners()
    assert partners.claim() == "payment-1"
    assert partners.log == ["book shopa", "pay 1250.00"]


def test_silent_shop_loses_the_job() -> None:
    partners = Partners(quote_a=SILENT)
    partners.claim()
    assert partners.log == ["book shopb", "pay 1400.00"]


def test_claim_is_rejected_without_a_quote() -> None:
    with pytest.raises(Failed, match="no shop sent a quote"):
        Partners(SILENT, SILENT).claim()


def test_cancellation_unbooks_the_shop() -> None:
    partners = Partners()
    with pytest.raises(Failed) as failure:
        partners.claim(cancels_at="in repair")
    assert failure.value.code == "cancelled"
    assert partners.log == ["book shopa", "unbook shopa"]


def test_shop_that_never_finishes_is_unbooked() -> None:
    partners = Partners()
    with pytest.raises(TimeoutError):
        partners.claim(events=[SILENT])
    assert partners.log == ["book shopa", "unbook shopa"]


def test_approval_with_a_note_lets_the_claim_go_on() -> None:
    approval = akshi.Approval(("did:key:zAnn",), "the photos match")
    assert Partners().claim(approves=approval) == "payment-1"


def test_customer_does_not_see_the_note_of_a_denial() -> None:
    def deny(summary: str, data: object) -> bool:
        raise akshi.NotApproved("no", "this looks like fraud")

    partners = Partners()
    with pytest.raises(Failed) as failure:
        partners.claim(approves=deny)
    assert failure.value.code == "rejected"
    assert "fraud" not in str(failure.value)
    assert partners.log == []


def test_report_of_a_repair_becomes_an_event() -> None:
    host = akshi_testing.host()
    akshi_testing.request("insurer/claims.py", REPAIRED)
    assert host.notified == [("any", REPAIRED)]


def test_shop_quotes_for_the_parts_in_a_pdf() -> None:
    akshi_testing.host()
    assert akshi_testing.request("shop/garage.py", {"quote": "C-1"}, files=[REPORT]) == "1250.00"


def test_shop_keeps_a_booking_until_it_is_undone() -> None:
    akshi_testing.host(database=True)
    for request in ({"book": "first"}, {"book": "second"}, {"unbook": "first"}):
        akshi_testing.request("shop/garage.py", request)
    assert akshi.database.query("SELECT job FROM bookings").rows == [["second"]]
