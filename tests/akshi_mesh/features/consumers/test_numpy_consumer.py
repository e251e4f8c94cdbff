"""A consumer in tier 2 survives kills, although its entries contain the time of day."""

import pytest

from tests.akshi_mesh.features.consumers.numpy_consumer import CALL_COUNT, check_kills
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("extended"), needs_jail]

AT_CALLS = [f"{when} call {number}" for number in range(CALL_COUNT) for when in ("before", "after")]


def test_kills_repeat_no_entry_request_or_subtask(monkeypatch):
    check_kills(monkeypatch, ["agent after call 8", "after call 8"])


@pytest.mark.job("night")
def test_kill_of_the_agent_at_each_call_repeats_nothing(monkeypatch):
    check_kills(monkeypatch, [f"agent {step}" for step in AT_CALLS])


@pytest.mark.job("night")
def test_kill_of_the_node_at_each_step_repeats_nothing(monkeypatch):
    # "before conclude" is between a POST and the storing of its response.
    others = ["after begin", "before conclude", "before commit", "before _end", "before finish"]
    check_kills(monkeypatch, [*others, *AT_CALLS])
