"""Which calls renew the default limits of a task."""

import pytest

from sandbox.errors import Fault, FaultCode
from sandbox.rules.progress import ProgressTracker


@pytest.mark.parametrize(
    ("function", "arguments", "answer", "first", "again"),
    [
        ("task.ask", ("[]",), "{}", True, True),
        ("task.take", (1,), "{}", True, True),
        ("mcp.call-tool", ("files", "read", "{}"), "{}", True, True),
        ("task.wait", (5_000,), "", True, True),
        ("a2a.wait", ("[]", 0), '{"id":"1"}', True, False),
        ("database.query", ("SELECT 1", "[]"), "{}", True, False),
        ("a2a.wait", ("[]", 0), "null", False, False),
        ("task.wait", (4_999,), "", False, False),
        ("task.progress", ("half",), "", False, False),
        ("http-fetch.fetch", ("{}",), Fault(FaultCode.UNAVAILABLE, "refused"), False, False),
    ],
)
def test_only_some_calls_and_repeats_count_as_progress(function, arguments, answer, first, again):
    progress = ProgressTracker()
    assert [progress.is_made(function, arguments, answer) for _ in range(2)] == [first, again]


def test_wait_is_new_by_its_result_and_other_calls_by_their_arguments():
    progress = ProgressTracker()
    assert all(progress.is_made("a2a.wait", ("[]", 0), answer) for answer in "ab")
    assert [progress.is_made("database.query", ("q",), answer) for answer in "ab"] == [True, False]


def test_pause_with_an_invalid_duration_is_not_progress():
    assert not ProgressTracker().is_made("task.wait", ("long",), "")
