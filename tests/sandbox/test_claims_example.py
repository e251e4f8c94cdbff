"""Wherever the example's claim is cancelled, its shop is unbooked or paid, or the caller is told.

The agent's code cannot tell an expiry from a cancellation. tests/stories/test_claims.py does both
on real nodes.
"""

import itertools
from pathlib import Path

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

AGENT = str(Path(__file__).parents[2] / "examples/claims/insurer/claims.py")
BOOKED = ["quote", "quote", "book"]
# What goes wrong, and what the claim sends if it is never cancelled.
TROUBLES = {
    "nothing": [*BOOKED, "pay"],
    "silent rival": [*BOOKED, "pay"],
    "no reply": ["quote", "quote"],
    "no decision": ["quote", "quote"],
    "no repair": [*BOOKED, "unbook"],
    "bank is away": [*BOOKED, "pay"],
    "bank is silent": [*BOOKED, "pay", "pay"],
    "bank fails after paying": [*BOOKED, "pay", "pay"],
}


def run_claim(testing, trouble, cancels_at):
    """Return how the claim ends, and what it sends before and after its cancellation."""
    before, after, tries = [], [], itertools.count()

    def note(action):
        (after if host._cancellation.has_arrived else before).append(action)

    def shop(request, price="1250"):
        note(*request)
        return price if "quote" in request else None

    def bank(_request):
        is_first = next(tries) == 0
        if is_first and trouble == "bank is away":
            raise ConnectionRefusedError
        note("pay")
        answers = {"bank is silent": testing.SILENT, "bank fails after paying": (502, "?")}
        return answers[trouble] if is_first and trouble in answers else {"id": "payment"}

    rivals_price = testing.SILENT if trouble == "silent rival" else "1400"
    host = testing.host(
        agents={"shopa/garage": shop, "shopb/garage": lambda asked: shop(asked, rivals_price)},
        servers={"http://127.0.0.1:8390/": bank},
        approves=testing.SILENT if trouble == "no decision" else True,
        events=[] if trouble == "no repair" else [{"job": "any", "invoice": "R-1"}],
        cancels_at=cancels_at,
    )
    replies = [None if trouble == "no reply" else "yes"]
    try:
        ending = testing.request(AGENT, {"number": "C-1", "iban": "DE02"}, replies=replies)
    except testing.Failed as failure:
        ending = failure.code
    except TimeoutError:
        ending = "timeout"
    return ending, before, after, host._cancellation.has_arrived


@pytest.mark.parametrize("trouble", TROUBLES)
def test_cancellation_at_each_call_leaves_nothing_half_done(guest, trouble):  # noqa: F811
    for number in itertools.count(1):
        ending, before, after, has_arrived = run_claim(guest[1], trouble, number)
        if not has_arrived:
            break
        sent = before + after
        assert after in ([], ["unbook"])
        assert sent.count("book") == sent.count("unbook")
        if "pay" in sent:
            assert ending == "unknown"
        elif before == ["quote"]:
            assert ending == "unknown"  # the caller cannot learn what the one shop did
        else:
            assert ending in ("cancelled", "timeout")
    assert before == TROUBLES[trouble]
    assert number > len(before)
