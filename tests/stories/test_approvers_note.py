"""An approver's note reaches another firm only if the agent's code passes it on."""

import json

import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow

NOTE = 'pays "late",\n\nalways'
ORDERS = """
import akshi

def answer(task):
    request, handling = task.text.split("-")
    try:
        if request == "decision":
            akshi.approval(task.text)
        akshi.journal.append("orders", task.text)
    except (akshi.Fault, akshi.NotApproved) as refusal:
        if handling == "printed":
            return f"sorry: {refusal}"
        if handling == "told":
            return refusal.note if request == "decision" else refusal.why
        if handling == "returned":  # as `?` does in Rust, and an uncaught error in JavaScript
            raise akshi.GiveUp(f"{refusal.code}: {refusal.why!r}") from None
        raise
"""
HIDDEN = {
    "decision-uncaught": "not approved",
    "decision-printed": "sorry: not approved",
    "call-uncaught": "approval-denied",
    "call-printed": "sorry: approval-denied",
    "call-returned": "approval-denied",
}
TOLD = ["decision-told", "call-told"]


@pytest.fixture(scope="module")
def firms():
    with world.directory() as at:
        (at / "orders.py").write_text(ORDERS)
        # After a denial, an agent may not ask about a call for a while, so each has its own.
        agents = "".join(
            world.agent(name, at / "orders.py", capabilities=["journal"])
            + "[agents.approval]\njournal = true\n"
            for name in (*HIDDEN, *TOLD)
        )
        supplier = world.node(at, "supplier", agents)
        buyer = world.node(at, "buyer")
        with world.running(supplier, buyer):
            supplier.trust(buyer, "a2a:*")
            buyer.trust(supplier)
            yield supplier, buyer


def denied(firms, name):
    """Send a task to the agent `name`, deny its request, and return what the buyer gets."""
    supplier, buyer = firms
    task_id = buyer.process.client.send(f"supplier/{name}", name).id
    wait_until(lambda: supplier.process.client.call(approvals.list_), "the request")
    (request,) = supplier.process.client.call(approvals.list_)
    supplier.must("approvals", "deny", request["id"], "--note", NOTE)
    return buyer.process.client.call(tasks.wait, task_id, wait_s=WAIT_S)


@pytest.mark.parametrize(("name", "words"), HIDDEN.items())
def test_sender_learns_of_the_denial_but_not_the_note(firms, name, words):
    task = json.dumps(denied(firms, name))
    assert words in task
    assert "pays" not in task
    assert "always" not in task


def test_command_says_that_the_task_was_rejected(firms):
    task = denied(firms, "decision-uncaught")
    shown = firms[1].must("task", "get", task["id"]).out
    assert ["outcome", "rejected"] in map(str.split, shown.splitlines())


@pytest.mark.parametrize("name", TOLD)
def test_agent_can_pass_the_note_on(firms, name):
    assert denied(firms, name)["text"].endswith(NOTE)
