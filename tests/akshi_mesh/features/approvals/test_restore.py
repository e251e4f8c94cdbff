"""No answer from before a restore lets a call run after it."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.approvals.restore import withdraw_open
from akshi_mesh.tables import TABLES
from sandbox.agents.repeats import RepeatGuard
from sandbox.rules.approvals import ApprovalState, Approved
from tests.akshi_mesh.features.approvals.linked_nodes import NODE, Asking, Net, row, settle
from tests.sandbox.fakes import PARTS, asked
from tests.sandbox.gate_driver import STATE


def vote(node, *, approves):
    node.service.local.vote(row(node).id, str(NODE.did), approves=approves, subject=None)


async def test_unused_approval_is_requested_again(nursery):
    node = Net().site(NODE)
    first = Asking(node, nursery)
    await settle()
    vote(node, approves=True)
    await settle()
    assert isinstance(first.decision, Approved)

    node.world.database.create(TABLES)
    withdraw_open(node.world.database)
    node.start()
    replayed = Asking(node, nursery)
    await settle()
    assert replayed.decision is None
    assert row(node).state is ApprovalState.PENDING
    assert row(node).id != first.decision.id


@pytest.mark.parametrize("may_have_run", [False, True])
async def test_approval_of_one_change_does_not_overrule_the_denial_of_another(
    nursery, may_have_run
):
    node = Net().site(NODE)
    Asking(node, nursery)
    await settle()
    denied = row(node)
    vote(node, approves=False)
    memory = SimpleNamespace(may_have_run=lambda _: may_have_run, must_ask_again=lambda _: False)
    ports = SimpleNamespace(memory=memory, approvals=node.service.local)
    context = SimpleNamespace(task=SimpleNamespace(id=denied.task_id), ports=ports)
    guard = RepeatGuard(context, is_consumers=False)
    replayed, later = (
        asked(number, "a2a.send", ("friend/reader", PARTS))
        for number in (denied.number, denied.number + 1)
    )
    assert guard.may_repeat(replayed, STATE) is may_have_run
    assert not guard.may_repeat(later, STATE)
