"""The task pages: filtering, sending and the timeline."""

from typing import Any

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskSpan
from akshi_mesh.gateways.dashboard.host_calls import host_calls
from akshi_mesh.gateways.dashboard.pages.tasks import FILTERS, LANES_MAX, Timeline, row
from sync.tasks.messages import TITLE_CHARACTERS_MAX
from tests.akshi_mesh.gateways.dashboard.pages.world import (
    AGENT,
    MADE,
    RECORD,
    TASK,
    TASK_INFO,
    hostile_node,
)
from tests.akshi_mesh.gateways.dashboard.serving import STATUS, FakeApi, serving


def span(task_id: str, node: str, agent: str, began_ms: int, ended_ms: int | None) -> TaskSpan:
    made_by = "" if task_id == TASK else TASK
    state = "TASK_STATE_WORKING" if ended_ms is None else "TASK_STATE_COMPLETED"
    return TaskSpan(task_id, made_by, node, agent, "hello", state, began_ms, ended_ms)


def test_task_across_two_nodes_forms_one_timeline() -> None:
    record: Any = {**RECORD, "at_ms": 1_100}
    line = Timeline.of(
        [span(TASK, "self", "clerk", 1_000, 1_200), span(MADE, "bob", "echo", 1_050, 1_150)],
        host_calls([record]),
    )
    here, there = line.lanes
    assert (here.bars, here.marks) == ([(1.0, 98.0)], [(50.0, "no")])
    assert (there.node, there.bars, there.marks) == ("bob", [(25.5, 49.0)], [])
    assert here.y < line.border_y < there.y < line.height
    assert [(x, to) for x, _, to in line.sends] == [(25.5, there.y), (74.5, here.y)]
    assert [step.what for step in line.steps] == ["asked echo on bob", "tried to use the web"]


def test_timeline_handles_new_task_and_caps_lanes() -> None:
    line = Timeline.of([span(TASK, "self", "clerk", 1_000, None)], [])
    assert line.lanes[0].bars[0][0] == 1
    many = [span(f"{n:064x}", "bob", f"a{n}", 1_000 + n, None) for n in range(20)]
    line = Timeline.of([span(TASK, "self", "clerk", 1_000, None), *many], [])
    assert (len(line.lanes), line.left_out) == (LANES_MAX, 21 - LANES_MAX)


async def test_task_form_sends_to_named_agent() -> None:
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        form = {"csrf": await browser.csrf("/tasks"), "target": "clerk", "text": "file it"}
        sent = await browser.ask("/tasks", form=form)
        assert sent.headers["location"] == f"/tasks/{TASK}"
        assert (await browser.ask("/tasks", form={**form, "text": " "})).status == 400
    asked = [arguments for name, arguments in api.calls if name == operations.send.name]
    assert asked == [{"target": "self/clerk", "text": "file it", "is_lasting": True}]


async def test_task_filter_is_forwarded_and_invalid_values_ignored() -> None:
    api = hostile_node()
    async with serving(api) as browser:
        await browser.log_in()
        await browser.ask("/tasks?text=tax&agent=clerk&state=open&before=1000.7")
        await browser.ask("/tasks?state=nonsense&before=-1")
        await browser.ask(f"/tasks?before={2**63}.1")
    first, second, third = [asked for name, asked in api.calls if name == operations.list_.name]
    assert (first["text"], first["agent"], first["state"], first["before"]) == (
        *("tax", "clerk", "open"),
        "1000.7",
    )
    assert (second["state"], second["before"]) == (None, "")
    assert third["before"] == "", "SQLite takes no such number"


@pytest.mark.parametrize(
    ("state", "outcome", "label"),
    [
        ("TASK_STATE_FAILED", "unknown", "outcome unknown"),
        ("TASK_STATE_CANCELED", "unknown", "outcome unknown"),
        ("TASK_STATE_FAILED", "rejected", "rejected"),
        ("TASK_STATE_FAILED", "failed", "failed"),
    ],
)
async def test_task_pages_tell_doubt_from_a_rejection_and_a_failure(
    state: str, outcome: str, label: str
) -> None:
    info = {**TASK_INFO, "state": state, "final": True, "outcome": outcome}
    api = hostile_node()
    api.changed = {
        **api.changed,
        operations.get: info,
        operations.list_: [info],
        approvals.list_: [],
    }
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask(f"/tasks/{TASK}")).text
        table = (await browser.ask("/tasks")).text.partition("<tbody")[2]
    assert f"{label}</span>" in page.lower()
    assert f"{label}</span>" in table.lower()
    assert ("Find out before you send it again" in page) == (outcome == "unknown")
    assert ("Why it failed" in page) == (outcome == "failed")


@pytest.mark.parametrize("choice", [choice for choice in FILTERS if choice != "open"])
def test_filter_has_the_label_of_the_rows_that_it_finds(choice: str) -> None:
    label, asked = FILTERS[choice]
    info: Any = {
        **TASK_INFO,
        "state": asked.get("state", "TASK_STATE_FAILED"),
        "outcome": asked.get("outcome"),
        "is_held": choice == "paused",
        "final": choice != "paused",
    }
    assert row(info, {}, set())["words"] == label


def test_timeline_has_each_step_and_decision_once_and_a_subtask_in_doubt() -> None:
    ended: Any = {**RECORD, "event": "done", "function": "step.end"}
    entries: Any = [
        {"at_ms": 1_010, "kind": "step", "name": "pay", "status": "done", "detail": ""},
        {"at_ms": 1_020, "kind": "decision", "name": "Ship?", "status": "denied", "detail": "by a"},
        {"at_ms": 1_050, "kind": "subtask", "id": MADE, "status": "unknown"},
    ]
    spans = [span(TASK, "self", "clerk", 1_000, 1_200), span(MADE, "bob", "echo", 1_050, 1_150)]
    line = Timeline.of(spans, host_calls([ended]), entries)
    assert [(step.detail, step.verdict) for step in line.steps] == [
        ("pay", "done"),
        ("Ship?", "denied"),
        ("hello", "outcome unknown"),
    ]


async def pages_of(timeline: Any = (), **fields: Any) -> tuple[str, str]:
    """Return the page of a task with these fields, and the rows of the list."""
    info = {**TASK_INFO, "why": "", "text": "", **fields}
    api = hostile_node()
    api.changed = {
        **api.changed,
        operations.get: info,
        operations.list_: [info],
        operations.timeline: list(timeline),
        approvals.list_: [],
    }
    async with serving(api) as browser:
        await browser.log_in()
        page = (await browser.ask(f"/tasks/{TASK}")).text
        return page, (await browser.ask("/tasks")).text.partition("<tbody")[2]


@pytest.mark.parametrize(
    ("fields", "label", "said"),
    [
        (
            {"is_held": True, "why": "it is waiting for an operator: its agent met an error"},
            "paused",
            "It is paused until you resume it: its agent met an error",
        ),
        ({"is_stopping": True, "is_cleaning_up": True}, "cleaning up", "is cleaning up before"),
        ({"is_stopping": True}, "stopping", "It was told to stop"),
        ({"why": "it is parked, and waits for an event"}, "waiting", "It is waiting for an event"),
    ],
)
async def test_unfinished_task_says_what_it_is_doing(fields: Any, label: str, said: str) -> None:
    page, table = await pages_of(**fields)
    assert f"{label}</span>" in page
    assert f"{label}</span>" in table
    assert said in page
    assert not any(word in page + table for word in ("parked", "operator", "is working on it"))


async def test_task_that_sleeps_between_tries_names_the_step_and_is_not_called_paused() -> None:
    step = {"at_ms": 1_010, "kind": "step", "name": "book", "status": "failed", "detail": ""}
    page, _ = await pages_of([step], why="it is parked, and waits for the end of a pause")
    assert "the last try of its step “book” failed" in page
    assert "pause" not in page


async def test_page_has_the_whole_input_or_says_that_it_is_gone() -> None:
    text = "a" * 150 + "<the end>"
    title = text[:TITLE_CHARACTERS_MAX]
    page, _ = await pages_of(title=title, input=text)
    assert "a" * 150 + "&lt;the end&gt;" in page
    assert "no longer stores the rest" not in page
    assert "no longer stores the rest" in (await pages_of(title=title))[0]
    assert "input-h" not in (await pages_of(title="short", input="short"))[0]


def test_timeline_reaches_the_last_decision_and_names_the_owner() -> None:
    decision: Any = {"at_ms": 1_400, "kind": "decision", "name": "Ship?", "status": "denied"}
    entries = [decision | {"detail": detail} for detail in ("by self: by self", "by selfie")]
    line = Timeline.of([span(TASK, "self", "clerk", 1_000, None)], [], entries)
    assert line.ticks[-1][1] == "400 ms"
    answers = [step.what.partition("answered ")[2] for step in line.steps]
    assert answers == ["by you: by self:", "by selfie:"]


async def test_page_of_a_paused_task_does_not_say_that_its_agent_paused_it() -> None:
    page, _ = await pages_of(is_held=True)
    assert 'agent <a href="/agents/clerk">' in page
    assert "by <a" not in page


async def test_home_says_why_a_task_is_paused_without_an_operator() -> None:
    info = {**TASK_INFO, "is_held": True, "expires_ms": 9_000}
    info["why"] = "it is waiting for an operator: the node was restored"
    status = {**STATUS, "agents": [AGENT], "tasks_held": 1}
    api = FakeApi({node_operations.status: status, operations.list_: [info], operations.get: info})
    async with serving(api) as browser:
        await browser.log_in()
        page = await browser.ask("/")
    assert "It is paused until you resume it: the node was restored" in page.text
