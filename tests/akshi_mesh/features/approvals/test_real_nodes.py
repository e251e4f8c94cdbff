"""Approvals through the CLI, on real nodes with real guests, both locally and remotely."""

import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from akshi_mesh.features.approvals import operations
from akshi_mesh.features.task import operations as task_operations
from tests.promises import world
from tests.promises.world import Node, agent

pytestmark = pytest.mark.slow("processes")

APPROVAL = "[agents.approval]\njournal = true\n"
WAIT_S = world.WAIT_S


@pytest.fixture(scope="module")
def pair() -> Iterator[tuple[Node, Node]]:
    """A node whose agent needs approval, and its operator's laptop."""
    with world.directory() as directory:
        laptop = world.node(directory, "laptop")
        scribe = agent("scribe", "scribe", capabilities=["journal"], limits="workers = 1")
        scribe += APPROVAL
        did = laptop.must("whoami").out.split()[0]
        operators = f'[approval]\noperators = ["{did}"]\n'
        host = world.node(directory, "host", operators + scribe)
        with world.running(host, laptop):
            laptop.trust(host, address=False)
            host.trust(laptop)
            world.wait_until(lambda: host.is_linked(laptop.did), "link")
            yield host, laptop


def sent(node: Node, text: str) -> str:
    return str(node.process.client.call(task_operations.send, "self/scribe", text)["id"])


def ended(node: Node, task_id: str) -> dict[str, Any]:
    return dict(node.process.client.call(task_operations.wait, task_id, wait_s=WAIT_S))


def waiting(node: Node) -> dict[str, Any]:
    """Wait for the only pending request, and return it."""

    def pending() -> list[dict[str, Any]]:
        return node.must("approvals", "list", "--json").objects

    world.wait_until(pending, "question")
    (question,) = pending()
    return question


def entries(node: Node) -> list[str]:
    found = node.must("journal", "read", "scribe", "--json").objects
    return [entry["text"] for entry in found]


def test_local_approval_completes_task_and_is_used_once(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    task_id = _asked_after_the_pause(host, "remember the milk")
    question = waiting(host)
    assert "1 approval request" in host.must("status").out
    told = host.must("why", task_id)
    assert f"it is waiting for an operator: {question['id']}" in told.out
    assert f"approvals show {question['id']}" in told.err
    shown = host.must("approvals", "show", question["id"][:10]).out
    assert question["request_sha256"] in shown
    assert question["hash"] in shown
    assert question["agent"] == "scribe"
    assert host.must("approvals", "approve", question["id"]).out == f"{question['id']} approved\n"
    assert ended(host, task_id)["state"] == "TASK_STATE_COMPLETED"
    assert any("milk" in text for text in entries(host))
    again = host.type("approvals", "approve", question["id"])
    assert (again.code, "is used" in again.err) == (3, True)
    lines = host.must("audit", "tail", "--agent", "scribe", "--json", "-n", "500").objects
    events = [line["event"] for line in lines if line["task_id"] == task_id]
    assert events.count("consumed") == events.count("approved") == 1


def test_queued_task_names_approval_that_blocks_it(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    earlier = _asked_after_the_pause(host, "remember the egg")
    question = waiting(host)["id"]
    later = sent(host, "remember the salt")
    why = f"an earlier task of agent scribe is waiting for an operator: {question}"
    world.wait_until(lambda: why in host.must("why", later).out, "the reason")
    host.must("task", "cancel", later)
    host.must("approvals", "approve", question)
    assert ended(host, earlier)["state"] == "TASK_STATE_COMPLETED"


def test_task_for_stopped_agent_reports_reason(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    host.must("agents", "stop", "scribe")
    try:
        late = host.type("task", "send", "self/scribe", "later", "--timeout", "1s")
        assert late.code == 4
        assert "agent scribe is stopped: stopped by its owner" in late.err
        (agent_row,) = host.must("status", "--json").objects[0]["agents"]
        assert agent_row["tasks_waiting"] == 1
        (task,) = host.must("task", "list", "--limit", "1", "--json").objects
        host.must("task", "cancel", task["id"])
    finally:
        host.must("agents", "start", "scribe")


def test_denial_reaches_task_and_prevents_write(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    before = entries(host)
    task_id = _asked_after_the_pause(host, "remember nothing")
    host.must("approvals", "deny", waiting(host)["id"], "--note", "not this")
    task = ended(host, task_id)
    assert "denied" in json.dumps(task)
    assert "not this" not in json.dumps(task)
    assert entries(host) == before


def test_the_operator_answers_from_another_node(pair: tuple[Node, Node]) -> None:
    host, laptop = pair
    task_id = _asked_after_the_pause(host, "remember the bread")
    wanted = [waiting(host)["id"]]
    world.wait_until(  # the laptop may still list a request from an earlier test
        lambda: (
            [request["id"] for request in laptop.must("approvals", "list", "--json").objects]
            == wanted
        ),
        "this question alone",
    )
    question = waiting(laptop)
    assert question["name"] == "host"
    assert question["node"] == host.did
    assert f"scribe on {laptop.must('approvals', 'list').out.split(' on ')[1].split()[0]}" == (
        "scribe on host"
    )
    assert "on its way" in laptop.must("approvals", "approve", question["id"]).out
    assert ended(host, task_id)["state"] == "TASK_STATE_COMPLETED"
    assert any("bread" in text for text in entries(host))
    world.wait_until(
        lambda: (
            laptop.must("approvals", "show", question["id"], "--json").objects[0]["state"]
            in ("approved", "used")
        ),
        "confirmation",
    )
    seen = laptop.must("approvals", "show", question["id"], "--json").objects[0]
    assert (seen["answer"], seen["answer_state"]) == ("approve", "counted")
    assert seen["votes"][0]["operator"] == laptop.did


def test_pending_request_survives_restart(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    task_id = _asked_after_the_pause(host, "remember the eggs")
    question = waiting(host)
    host.start()
    assert waiting(host)["id"] == question["id"]
    host.must("approvals", "approve", question["id"])
    assert ended(host, task_id)["state"] == "TASK_STATE_COMPLETED"
    assert sum("eggs" in text for text in entries(host)) == 1


def test_cancelling_task_withdraws_its_request(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    task_id = _asked_after_the_pause(host, "never mind")
    question = waiting(host)
    host.must("task", "cancel", task_id)
    world.wait_until(
        lambda: (
            host.must("approvals", "show", question["id"], "--json").objects[0]["state"]
            == "withdrawn"
        ),
        "withdrawal",
    )
    assert ended(host, task_id)["state"] == "TASK_STATE_CANCELED"


def test_watch_reports_request_from_pending_to_used(pair: tuple[Node, Node]) -> None:
    host, _ = pair
    told: list[dict[str, Any]] = []

    def look() -> None:
        for change in host.process.client.call(operations.watch):
            info = change.question
            told.append(dict(info))
            if info["state"] not in ("pending", "approved"):
                return

    watcher = threading.Thread(target=look, daemon=True)
    watcher.start()
    task_id = _asked_after_the_pause(host, "remember the jam")
    world.wait_until(lambda: told, "question in the watch")
    host.must("approvals", "approve", "--agent", "scribe", "--yes")
    ended(host, task_id)
    watcher.join(WAIT_S)
    assert (told[0]["state"], told[-1]["state"]) == ("pending", "used")


def _asked_after_the_pause(node: Node, text: str) -> str:
    """Send a task that needs approval, retrying during the backoff after a denial."""
    found: list[str] = []

    def asked() -> bool:
        found.append(sent(node, text))
        world.wait_until(
            lambda: (
                node.must("approvals", "list", "--json").objects
                or node.process.client.call(task_operations.get, found[-1])["final"]
            ),
            "question or end",
        )
        return bool(node.must("approvals", "list", "--json").objects)

    world.wait_until(asked, "question")
    return found[-1]


def test_always_with_release_approves_the_requests_of_its_agent() -> None:
    agents = [
        agent(name, "scribe", capabilities=["journal"], limits="workers = 8") + APPROVAL
        for name in ("scribe", "other")
    ]
    with world.directory() as directory:
        host = world.node(directory, "host", "".join(agents))
        with world.running(host):
            call = host.process.client.call
            tasks = [sent(host, f"remember {number}") for number in range(10)]
            call(task_operations.send, "self/other", "remember this")
            world.wait_until(lambda: len(call(operations.list_)) == 9, "the requests")
            first = call(operations.list_, agent="scribe")[0]["id"]
            assert call(operations.release, "scribe", ["append"]) == []  # it is not saved yet
            host.must("approvals", "always", first, "--yes", "--release")
            assert {ended(host, task)["state"] for task in tasks} == {"TASK_STATE_COMPLETED"}
            assert waiting(host)["agent"] == "other"


def test_release_on_another_node_is_refused_before_any_answer(pair: tuple[Node, Node]) -> None:
    host, laptop = pair
    task_id = _asked_after_the_pause(host, "remember the tea")
    question = waiting(laptop)["id"]
    refused = laptop.type("approvals", "always", question, "--yes", "--release")
    assert (refused.code, refused.err.count("--release")) == (2, 1)
    laptop.must("approvals", "approve", question)
    assert ended(host, task_id)["state"] == "TASK_STATE_COMPLETED"
