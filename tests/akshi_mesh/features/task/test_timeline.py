"""Audit records become one timeline entry for each step, request and call."""

from akshi_mesh.features.task.timeline import entries_of
from akshi_mesh.presentation.timeline import ROWS_MAX, timeline_rows


def line(event, function, detail="", number=-1, code="", **facts):
    fields = {"event": event, "function": function, "detail": detail, "number": number}
    return {**fields, "at_ms": 1_000, "code": code, "facts": facts}


def merged(*lines, is_ended=True):
    entries = entries_of(lines, is_ended=is_ended)
    return [(entry["name"], entry["status"], entry["detail"]) for entry in entries]


def test_step_that_a_replay_reports_again_is_shown_once():
    began = line("allowed", "step.begin", "pay", step="0")
    ended = line("done", "step.end", "pay", step="0", ended="returned")
    assert merged(began, ended, began) == [("pay", "done", "")]
    assert merged(began, began, ended) == [("pay", "done", "")]


def test_step_that_timed_out_is_unfinished_while_its_task_goes_on():
    began = line("allowed", "step.begin", "quote", step="0")
    ended = line("done", "step.end", "quote", step="0", ended="cancelled")
    assert merged(began, ended, is_ended=False) == [("quote", "unfinished", "")]


def test_work_without_an_end_is_running_only_while_its_task_is():
    lines = (
        line("allowed", "step.begin", "ship", step="0"),
        line("allowed", "http-fetch.fetch", "POST a.example", number=1),
        line("allowed", "journal.read", number=2),
    )
    assert [row[1] for row in merged(*lines, is_ended=False)] == ["running", "running", "done"]
    assert [row[1] for row in merged(*lines)] == ["unfinished", "unknown", "done"]


def test_each_login_to_a_database_has_its_own_ending():
    login = line("allowed", "postgres.use", "postgres:stock")
    assert merged(login, {**login, "event": "done"}, login) == [
        ("postgres.use", "done", "postgres:stock"),
        ("postgres.use", "unknown", "postgres:stock"),
    ]


def test_denied_call_is_one_entry():
    assert merged(
        line("asked", "http-fetch.fetch", "DELETE a.example", number=0, subject="apr-1"),
        line("denied", "http-fetch.fetch", "too early", number=0, subject="apr-1", by="did"),
        line("refused", "http-fetch.fetch", "denied", number=0, code="approval-denied"),
    ) == [("DELETE a.example", "denied", "did")]


def test_call_of_a_cleanup_is_not_shown_as_refused():
    def notice(function, number):
        why = f"the task is being cancelled (call {number})"
        return line("refused", function, why, number, "cancelled")

    undo = line("allowed", "http-fetch.fetch", "POST a.example/unbook", number=7)
    assert merged(
        line("allowed", "http-fetch.fetch", "POST a.example/pay", number=3),
        notice("http-fetch.fetch", 3),
        notice("http-fetch.fetch", 5),
        undo,
        {**undo, "event": "done"},
        notice("a2a.send", 8),
        {**notice("event.await", 9), "event": "failed"},
    ) == [
        ("http-fetch.fetch", "refused", "POST a.example/pay"),
        ("http-fetch.fetch", "done", "POST a.example/unbook"),
    ]


def test_long_timeline_says_that_it_is_shortened():
    lines = [line("allowed", "step.begin", f"s{step}", step=str(step)) for step in range(50)]
    rows = timeline_rows(entries_of(lines, is_ended=True), is_in_doubt=False)
    assert (len(rows), rows[-1][2]) == (ROWS_MAX + 1, "step s49")
    assert rows[0][2].startswith("10 earlier entries")
