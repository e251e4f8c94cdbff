"""A terminal gets short ids and a pipe gets stable columns, but both get the same facts."""

import io

import pytest

from akshi_mesh.cli import answers
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.task import commands
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from tests.akshi_mesh.cli.screen import Screen
from tests.akshi_mesh.features.task.world import DID, TASK_ID, info, step

PATCH = {"raw": "", "filename": "changes.patch", "mediaType": "text/x-diff"}
TASK = info() | {"step_count": 1, "pool": "", "result": {"artifacts": [{"parts": [PATCH]}]}}
TASK["context_id"] = f"device:{DID.removeprefix('did:key:')}/a fix"
RESULTS = {
    operations.send: TASK,
    operations.get: TASK,
    operations.list_: [TASK],
    operations.steps: [operations.AgentStep(1, "execute", "make", "completed", 0, "passed")],
    operations.watch: [step("TASK_STATE_WORKING", "bash", None), step(TASK["state"], "", TASK)],
    node_operations.status: {"did": "", "peers": [{"did": DID, "name": "bob"}]},
}


@pytest.mark.parametrize("is_terminal", [True, False])
def test_coding_job_output_has_short_ids_only_on_terminal(is_terminal, monkeypatch, tmp_path):
    monkeypatch.setattr(Session, "call", lambda _, operation, *__, **___: RESULTS.get(operation))
    monkeypatch.setattr(commands, "_names", lambda _: lambda _: "bob")

    def printed(command, *arguments, **options):
        screen = Screen() if is_terminal else io.StringIO()
        monkeypatch.setattr("sys.stdout", screen)
        monkeypatch.setattr("sys.stderr", screen)
        command(
            Session(Home(tmp_path, tmp_path), None, as_json=False, wiring=wiring),
            *arguments,
            **options,
        )
        return screen.getvalue()

    shown = TASK_ID[:8] if is_terminal else TASK_ID
    assert printed(commands.send, "bob/reader", "hello", wait=False) == f"{TASK_ID}\n"
    assert f"task {shown} failed" in str(answers.failure_of(info("TASK_STATE_FAILED")))
    listed = printed(commands.list_tasks)
    assert (listed.split()[0], "a fix" in listed) == (shown, is_terminal)
    got, watched = printed(commands.get, shown), printed(commands.watch, shown)
    assert "the agent says:" in got
    assert ("working  bash" not in watched) == is_terminal
    for text in (got, watched):
        hint = "task checkout bob/reader --conversation 'a fix' --device bob"
        assert hint in text


def test_task_that_never_started_shows_the_outcome_that_finds_it(monkeypatch, capsys, tmp_path):
    task = info("TASK_STATE_REJECTED") | {"pool": "", "outcome": "failed"}
    results = RESULTS | {operations.get: task, operations.list_: [task]}
    monkeypatch.setattr(Session, "call", lambda _, operation, *__, **___: results.get(operation))
    monkeypatch.setattr(commands, "_names", lambda _: lambda _: "bob")
    session = Session(Home(tmp_path, tmp_path), None, as_json=False, wiring=wiring)
    commands.get(session, TASK_ID)
    rows = [line.split()[:2] for line in capsys.readouterr().out.splitlines()]
    assert ["outcome", "failed;"] in rows
    commands.list_tasks(session)
    assert "rejected, outcome failed" in capsys.readouterr().out
