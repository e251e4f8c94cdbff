"""What a scheduled run may GET after private data, and what a watcher is told."""

import json
import random
from types import SimpleNamespace

import pytest

from sandbox.agents.labelling import LabelTracker
from sandbox.rules.destinations import URLS_MAX, is_typed, urls_in
from sandbox.rules.labels import CLEAN, Egress, Label, LabelRules, Reach, objection
from tests.akshi_mesh.features.schedule.owner import HOURLY, TASK, add, agents_port, request
from tests.sandbox.fakes import task

TYPED = "https://shop.example/reader"
CHOSEN = "https://shop.example/other"
PRIVATE = Label.unknown("files:/notes")


def start_run(node):
    node.passes(3_600)
    node.poll()
    (task_id,) = node.open_tasks()
    return task_id


def asks_in_run(node):
    """Start the due run. Return whether a call needs approval there after private data."""
    task_id = start_run(node)
    port = SimpleNamespace(sender=lambda _: "", of_task=lambda _: None, follow=lambda *_: None)
    spec = SimpleNamespace(labels=LabelRules(), world=None)
    run = task(message_json=f'{{"parts": {node.texts[task_id]}}}')
    tracker = LabelTracker(run, port, lambda: spec, lambda _id: node.runs.terms_of(task_id))

    def asks(exit, number=1):
        typed = tracker.user_text_for(exit, number)
        return objection(LabelRules(), PRIVATE, exit, typed) is not None

    return asks


def get(url):
    return Egress(Reach.LOOKS, "https://shop.example", is_reading=True, values=(url,))


def test_run_may_get_a_typed_url_once_and_no_other(node):
    agents_port(node).add(TASK, request("every 1h", "run"), CLEAN, urls_in(f"Watch {TYPED}."))
    node.restart()
    asks = asks_in_run(node)
    assert asks(get(f"{TYPED}?pin=4711"))
    assert not asks(get(TYPED), 2)
    assert asks(get(TYPED), 3)


@pytest.mark.parametrize("typed_urls", [TYPED, "", None])
def test_url_that_only_the_model_wrote_is_not_exempt(node, typed_urls):
    add(node, "run", HOURLY, text=f"Read {CHOSEN}", is_by_agent=True, typed_urls=typed_urls)
    assert asks_in_run(node)(get(CHOSEN))


@pytest.mark.parametrize(
    "exit",
    [
        Egress(Reach.SENDS, "https://shop.example", values=(TYPED,)),
        Egress(Reach.LOOKS, "mcp:web", ("call-tool web/get",), True, True, values=(TYPED,)),
    ],
    ids=["POST", "tool"],
)
def test_typed_url_exempts_nothing_but_a_get(node, exit):
    add(node, "run", HOURLY, is_by_agent=True, typed_urls=TYPED)
    assert asks_in_run(node)(exit)


def test_kept_urls_exempt_only_what_the_typed_text_did():
    dice = random.Random(81)
    pieces = [TYPED, CHOSEN, "https://", "a", "?", ".", "/", "(", ",", " ", "\n"]
    for _ in range(500):
        typed = "".join(dice.choices(pieces, k=8))
        assert all(is_typed(url, urls_in(typed)) == is_typed(url, typed) for url in (TYPED, CHOSEN))
    assert len(urls_in(" ".join(f"{TYPED}{at}" for at in range(99))).split()) == URLS_MAX


@pytest.mark.parametrize(
    ("fields", "is_quiet", "reports_state"),
    [
        ({"is_by_agent": True, "typed_urls": ""}, True, False),
        ({"is_by_agent": True}, True, True),  # a watcher of release 0.6
        ({}, True, False),
        ({}, False, True),
    ],
)
def test_new_watcher_is_not_told_to_report_the_current_state(node, fields, is_quiet, reports_state):
    node.runs.has_quiet_watchers = lambda _agent: is_quiet
    add(node, "watch", HOURLY, **fields)
    briefing = json.loads(node.texts[start_run(node)])[-1]["text"]
    assert ("current state" in briefing, "condition" in briefing) == (
        reports_state,
        not reports_state,
    )
