"""Turning the audit log's records into a human-readable list of host calls."""

from typing import Any

from akshi_mesh.gateways.dashboard.host_calls import DOES, host_calls
from sandbox.assistant.calls.routes import GUARDED_FUNCTIONS
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.base import Effect


def line(event: str, number: int, **fields: Any) -> Any:
    return {
        "seq": number,
        "at_ms": 1_000 + number,
        "event": event,
        "agent": "clerk",
        "task_id": "ab" * 32,
        "number": number,
        "function": "journal.append",
        "code": "",
        "detail": "",
        "count": 1,
        **fields,
    }


def test_records_of_one_call_are_merged() -> None:
    (call,) = host_calls(
        [
            line("asked", 1, detail="a note"),
            line("approved", 1, at_ms=9_000),
            line("done", 1, at_ms=9_001),
        ]
    )
    assert (call.verdict, call.what, call.at_ms, call.by_person) == ("done", "a note", 1_001, True)


def test_denied_call_keeps_its_target() -> None:
    (call,) = host_calls(
        [
            line("asked", 1, detail="journal.append a note"),
            line("denied", 1, detail="not now"),
            line("refused", 1, code="approval-denied", detail="approval_denied: not now"),
        ]
    )
    assert (call.verdict, call.what) == ("denied", "a note")


def test_a_refusal_says_why_and_repeats_are_counted() -> None:
    refused = line("refused", 2, detail="no capability", count=7)
    # The same number in another task is another call. Without a task, each record is a call.
    lines = [line("done", 2, task_id="cd" * 32), refused, line("refused", -1), line("refused", -1)]
    calls = host_calls(lines)
    assert [(call.verdict, call.mark, call.count) for call in calls][:2] == [
        ("done", "effect", 1),
        ("refused", "no", 7),
    ]
    assert calls[1].what == "no capability"


def test_other_events_and_clock_reads_are_not_listed_as_calls() -> None:
    lines = [line("allowed", 3, function="task.now"), line("receipt", 4), line("done", 5)]
    assert [call.at_ms for call in host_calls(lines)] == [1_005]
    assert host_calls([line("refused", 3, function="task.now")])


def test_use_of_a_postgres_database_is_listed_as_an_effect() -> None:
    (call,) = host_calls([line("allowed", -1, function="postgres.use", detail="postgres:stock")])
    assert (call.does, call.mark) == ("used a PostgreSQL database", "effect")


def test_every_function_with_effect_has_description() -> None:
    functions = (*FUNCTIONS.values(), *GUARDED_FUNCTIONS.values())
    assert DOES.keys() - {"filesystem.mount", "postgres.use", "step.begin"} == {
        function.name for function in functions if function.effect is not Effect.NONE
    }


def test_call_whose_request_was_withdrawn_is_not_drawn_as_an_effect() -> None:
    (call,) = host_calls([line("asked", 1), line("withdrawn", 1)])
    assert (call.verdict, call.mark) == ("withdrawn", "no")
