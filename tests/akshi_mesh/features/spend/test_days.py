"""Setting the clock neither grants a second budget nor uses one up."""

import pytest

from sandbox.rules.budget import DAY_MS
from tests.akshi_mesh.features.spend.spend_node import SpendNode


def node_with_history():
    """Return a node that has spent 0.50 EUR on each of seven days, the last of which is today."""
    node = SpendNode(boot="first")
    for number in range(7):
        node.now_ms += DAY_MS
        node.reserve(number)
    return node


def report(node, days):
    return [", ".join(map(str, day.spent)) for day in node.service.days(days)]


@pytest.mark.parametrize("days", [-300, -5, -1, 1, 5, 900])
def test_days_spending_carries_over_a_jump_and_its_correction(days):
    node = node_with_history()
    date = node.service.info().day
    node.jump(days)
    spent = node.spent()
    # One day back looks like the correction of a boot with tomorrow's date.
    assert spent == ("1.00EUR" if days == -1 else "0.50EUR")
    assert node.service.info().day != date
    node.jump(-days)
    node.start()
    assert (node.spent(), node.service.info().day) == (spent, date)
    assert report(node, 7)[:5] == ["0.50EUR"] * 5
    node.now_ms += DAY_MS
    assert node.spent() == "0"


@pytest.mark.parametrize("days", [-5, 900])
def test_each_day_under_a_wrong_date_has_its_own_budget(days):
    node = node_with_history()
    node.jump(days)
    for number in range(10, 13):
        node.now_ms += DAY_MS
        assert node.spent() == "0"
        node.reserve(number)
    node.jump(-days)
    assert node.spent() == report(node, 1)[0] == "0.50EUR"


def test_boot_with_an_old_date_and_its_correction_start_no_new_day():
    node = node_with_history()
    for number, (days, spent) in enumerate([(-5, "0.50EUR"), (5, "1.00EUR")]):
        node.jump(days)
        node.boot = f"boot {number}"
        node.start()
        assert node.spent() == spent
        node.reserve(10 + number)
    assert report(node, 7) == ["0.50EUR"] * 6 + ["1.50EUR"]


def test_later_date_after_a_reboot_starts_a_new_day():
    node = node_with_history()
    node.jump(1)
    node.boot = "second"
    node.start()
    assert node.spent() == "0"
