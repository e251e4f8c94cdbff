"""Steps are redacted before they are truncated, and are escaped when displayed."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from akshi_mesh.cli.step_printer import StepPrinter
from akshi_mesh.features.task.operations import AgentStep
from akshi_mesh.features.task.steps import StepAdapter, as_shown
from akshi_mesh.gateways.dashboard.host_calls import ShownCall
from akshi_mesh.gateways.dashboard.tool_calls import fold_downloads
from sandbox.errors import PortRefused
from sync.tasks.steps import WorkStep
from tests.sync.tasks.running_task import working


def recorded(**fields):
    _, bob, task_id = working()
    mesh = SimpleNamespace(tasks=bob.tasks, me=bob.me, transaction=nullcontext, after_commit=id)
    port = StepAdapter(
        mesh,
        None,
        cleaned=str,
        cleaned_for_others=lambda text: text.replace("open sesame", "[redacted]"),
        clock=lambda: bob.clock.now,
    )
    with bob.db.transaction():
        port.record(SimpleNamespace(id=task_id), json.dumps({"status": "failed", **fields}))
    return bob.store.steps.of(task_id)[0]


def test_secret_is_redacted_before_step_is_truncated():
    step = recorded(title="echo open sesame", output="x open sesame" + 990 * ".")
    assert step.title == "echo [redacted]"
    assert "sesame" not in step.output


def test_agent_cannot_record_resume_step_or_invalid_fields():
    assert recorded(kind="resume").kind == "other"
    with pytest.raises(PortRefused, match="expected a step"):
        recorded(title=7)


def test_running_step_is_unfinished_after_interruption_or_task_end():
    kinds = enumerate(("execute", "resume", "execute"), start=1)
    steps = [WorkStep(n, kind, "", "completed" if n == 2 else "running") for n, kind in kinds]
    for is_ended, last in ((False, "running"), (True, "unfinished")):
        assert [step.outcome for step in as_shown(steps, is_ended=is_ended)] == [
            "unfinished",
            "",
            last,
        ]


def test_step_printer_shows_each_change_once_with_escapes(capsys):
    steps = [AgentStep(1, "execute", "a\nakshi-node: \x1b[2J", "running", None, "")]
    printer = StepPrinter(SimpleNamespace(call=lambda *_, after: steps[after:]))
    task = {"id": "0", "step_count": 1}
    printer.show(task)
    printer.show(task)
    steps[0] = AgentStep(1, "execute", "a", "completed", 2, "1\n2\n3\n\x1b[2J")
    printer.show(task)
    printer.show(task)
    assert capsys.readouterr().err.splitlines() == [
        "step 1, run (running): a\\nakshi-node: \\x1b[2J",
        "step 1, run (exit code 2): a",
        *("  | 2", "  | 3", "  | \\x1b[2J"),
    ]


@pytest.mark.parametrize(
    ("statuses", "lines"),
    [
        (["completed"], ["tool: read a"]),
        (["running", "completed"], ["tool (running): read a"]),
        (["running", "failed"], ["tool (running): read a", "tool (failed): read a"]),
    ],
)
def test_step_printer_repeats_a_tool_only_if_it_fails(capsys, statuses, lines):
    steps = []
    printer = StepPrinter(SimpleNamespace(call=lambda *_, after: steps[after:]))
    for status in statuses:
        steps[:] = [AgentStep(1, "tool", "read a", status, None, "")]
        printer.show({"id": "0", "step_count": 1})
    assert capsys.readouterr().err.splitlines() == lines


def test_downloads_are_folded_without_hiding_other_requests():
    def call(what, kind="fine"):
        return ShownCall(0, "", "", "http-fetch.fetch", "Web", what, kind, "", "effect")

    others = [call("POST https://a.example/x"), call("GET https://b.example/", "bad")]
    many = [call(f"GET https://index.example/{number}") for number in range(93)]
    left, folded = fold_downloads([*many, *others])
    assert (left, folded.count, folded.hosts) == (others, 93, ["index.example"])
    assert fold_downloads(many[:1]) == (many[:1], None)
