"""Who can answer "always" from another node, and which votes count as one."""

import pytest
import trio

from akshi_mesh.config.model import ApprovalConfig
from akshi_mesh.features.approvals.operations import AlwaysRule
from akshi_mesh.features.approvals.remote import NO_OPERATOR, ApprovalAnswer
from identity.envelope import Kind
from tests.akshi_mesh.features.approvals.linked_nodes import NODE, Asking, Net, answered, row, seen
from tests.akshi_mesh.features.approvals.local_world import ALICE, BOB

SCOPE = "GET https://api.example.com"


class Rules:
    """A mock of runtime.toml."""

    def __init__(self):
        self.written = []

    def default(self, _info):
        return AlwaysRule("runtime.toml", "reader", "", "after", "low", SCOPE)

    def choices(self, info):
        return [self.default(info)]

    def write(self, *rule, **_shown):
        self.written.append(rule)


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    """Run thread jobs inline, so that all work is done once all tasks are blocked."""

    async def run_sync(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


async def linked(nursery, *, is_device, **question):
    net, rules = Net(), Rules()
    host, other = net.site(NODE, BOB if is_device else ALICE), net.site(ALICE)
    host.store = host.store.add(ALICE.public_key, approves=is_device)
    host.service.always.rules = rules
    await nursery.start(host.service.run)
    net.link(NODE, ALICE)
    Asking(host, nursery, **question)
    await trio.testing.wait_all_tasks_blocked()
    return host, other, rules


@pytest.mark.parametrize(
    ("who", "offer", "scope"),
    [
        ({"is_device": False}, "", SCOPE),
        ({"is_device": True, "quorum": 2}, "", SCOPE),
        ({"is_device": True}, SCOPE, "POST https://elsewhere.example"),
    ],
)
async def test_a_rule_that_was_not_offered_is_not_written(nursery, who, offer, scope):
    host, other, rules = await linked(nursery, **who)
    one = seen(other)
    assert one.offer == offer
    subject = one.approval.subject.hash
    other.service.remote.answer(
        one.peer, one.approval.id, approves=True, subject=subject, note="", always=scope
    )
    await trio.testing.wait_all_tasks_blocked()
    assert (rules.written, row(host).votes) == ([], ())
    assert "answer it once" in seen(other).refusal
    assert seen(other).approves is None, "the question waits for the person again"


@pytest.mark.parametrize("always", ["", SCOPE])
async def test_unauthorized_answer_stays_void_after_permission_is_restored(nursery, always):
    host, device, rules = await linked(nursery, is_device=True)
    assert device.service.remote.has_open_request_from(NODE.did.public_key)
    with_right, host.store = host.store, host.store.without_approving(ALICE.public_key)
    one = seen(device)
    subject = one.approval.subject.hash
    device.service.remote.answer(
        one.peer, one.approval.id, approves=True, subject=subject, note="", always=always
    )
    assert "no longer allowed" in seen(device).refusal
    host.store = with_right
    device.service.remote.send_answers(one.peer)
    await trio.testing.wait_all_tasks_blocked()
    assert (rules.written, row(host).votes) == ([], ())


async def test_non_operator_gets_no_reply_to_guessed_answer(nursery):
    host, device, _ = await linked(nursery, is_device=True)
    host.store = host.store.without_approving(ALICE.public_key)
    guess = ApprovalAnswer(row(host).id, bytes(32), True)
    seal = device.service.remote.seal
    sealed = seal(NODE.public_key, Kind.APPROVAL, guess.encode(), expires_ms=row(host).expires_ms)
    host.net.carried.clear()
    assert host.net.deliver(ALICE.public_key, NODE.public_key, sealed) == NO_OPERATOR
    assert not host.net.carried


async def test_owner_and_own_device_count_as_one_vote(nursery):
    host, device, _ = await linked(nursery, is_device=True, quorum=2)
    host.service.local.vote(row(host).id, str(NODE.did), approves=True, subject=None)
    answered(device)
    assert len(row(host).votes) == 1
    assert "the owner has already approved" in seen(device).refusal


def test_operators_are_found_by_name():
    host = Net().site(NODE)
    host.store = host.store.add(ALICE.public_key, petname="alice")
    assert not host.service.may_vote(str(ALICE.did))
    host.service.change(ApprovalConfig(("alice", "carl")))
    assert host.service.may_vote(str(ALICE.did))
    (warning,) = host.service.operators.warnings()
    assert "'carl'" in warning


async def test_default_rule_for_a_documents_agent_is_the_conditional_one(nursery):
    line = "send desktop/papers if documents"
    host, _, rules = await linked(nursery, is_device=True)
    host.service.always.documents_rule = lambda _info: line
    rules.of_line = lambda _info, scope: AlwaysRule("runtime.toml", "reader", "", "", "", scope)
    default = await host.service.always.rule_for(row(host).id)
    assert default.scope == line
    assert await host.service.always.choices_for(row(host).id) == [default]
