"""An answer counts for a request that was made under another configuration, or another release."""

from dataclasses import replace

import pytest

from akshi_mesh.features.approvals import carrying
from identity.trust import Capability
from sandbox.errors import FaultCode
from sandbox.rules.approvals import ApprovalRule, ApprovalState
from tests.akshi_mesh.features.approvals.local_world import ALICE, settle
from tests.attacks.approval_setup import ALWAYS, APPEND, ApprovalSetup
from tests.sandbox.fakes import spec

pytestmark = pytest.mark.usefixtures("no_cpu_throttling")

BEFORE = spec(approval=ALWAYS)
AFTER = replace(BEFORE, memory_mb=BEFORE.memory_mb + 1)
TWO_VOTES = spec(approval={Capability.JOURNAL: ApprovalRule("always", quorum=2)})


@pytest.fixture
def setup(nursery):
    setup = ApprovalSetup(nursery)
    setup.world.operators.add(str(ALICE.did))
    return setup


def restart(setup, agent):
    setup.restart()
    setup.approvals.spec_of = {agent.name: agent}.get


async def left_waiting(setup, agent=BEFORE):
    """Return the request of a task that is parked."""
    restart(setup, agent)
    guest = setup.guest(agent)
    await guest.call(*APPEND)
    await guest.parked()
    return setup.row


async def replayed(setup, agent, call=APPEND):
    guest = setup.guest(agent)
    await guest.call(*call)
    return guest


def states(setup):
    table = setup.approvals.table
    return [row.state for row in (*table.closed(limit=9), *table.open())]


@pytest.mark.parametrize("restarts_again", [False, True])
async def test_approval_before_the_replay_is_used(setup, restarts_again):
    row = await left_waiting(setup)
    restart(setup, AFTER)
    setup.say(row)
    if restarts_again:
        restart(setup, AFTER)
    await replayed(setup, AFTER)
    assert setup.staged == ["text"]
    assert states(setup) == [ApprovalState.USED]


async def test_replay_keeps_the_request_and_its_votes(setup):
    row = await left_waiting(setup, TWO_VOTES)
    setup.say(row)
    changed = replace(TWO_VOTES, memory_mb=99)
    restart(setup, changed)
    await replayed(setup, changed)
    assert (setup.row.id, setup.staged) == (row.id, [])
    setup.say(row, who=str(ALICE.did))
    await settle()
    assert setup.staged == ["text"]


@pytest.mark.parametrize("agent", [AFTER, spec()], ids=["still asks", "now allows"])
async def test_denial_is_final(setup, agent):
    row = await left_waiting(setup)
    restart(setup, agent)
    setup.say(row, approves=False)
    guest = await replayed(setup, agent)
    assert (guest.fault.code, setup.staged) == (FaultCode.APPROVAL_DENIED, [])


async def test_approval_with_a_rule_is_used_under_that_rule(setup):
    row = await left_waiting(setup)
    restart(setup, BEFORE)
    setup.approvals.vote(row.id, setup.approvals.me, approves=True, subject=None, scope="append")
    restart(setup, AFTER)
    await replayed(setup, AFTER)
    assert setup.staged == ["text"]


@pytest.mark.parametrize(
    ("release", "agent", "staged"),
    [("9.9.9", AFTER, ["text"]), ("9.9.9", TWO_VOTES, []), (carrying.RELEASE, AFTER, [])],
    ids=["upgrade", "upgrade and higher quorum", "edit"],
)
async def test_unused_approval_outlasts_only_an_upgrade(setup, monkeypatch, release, agent, staged):
    setup.say(await left_waiting(setup))
    monkeypatch.setattr(carrying, "RELEASE", release)
    restart(setup, agent)
    guest = await replayed(setup, agent)
    assert setup.staged == staged
    await guest.killed()


async def test_vote_counts_toward_a_quorum_that_was_raised(setup):
    row = await left_waiting(setup)
    restart(setup, TWO_VOTES)
    assert setup.say(row).state is ApprovalState.PENDING
    setup.say(row, who=str(ALICE.did))
    await replayed(setup, TWO_VOTES)
    assert setup.staged == ["text"]


async def test_approval_does_not_cover_another_call(setup):
    guest = await replayed(setup, BEFORE)
    row = setup.row
    await guest.killed()
    restart(setup, AFTER)
    setup.say(row)
    guest = await replayed(setup, AFTER, ("journal.append", "tag", "other text"))
    assert setup.staged == []
    assert setup.row.id != row.id
    await guest.killed()
