"""Approval requests about an agent's own text: their answers, quotas, pace and display."""

import json
from contextlib import aclosing
from dataclasses import replace

import pytest
import trio
from hypothesis import given, seed
from hypothesis import strategies as st

from akshi_mesh.api.errors import Denied
from akshi_mesh.assistant.channels import deltachat, telegram
from akshi_mesh.assistant.channels.rendering import approval_messages
from akshi_mesh.assistant.channels.request_text import request_spans
from akshi_mesh.commands.approvals.lines import brief, request_lines
from akshi_mesh.features.approvals import operations, quotas, remote
from akshi_mesh.features.approvals.notifications import for_notifications, full_text
from akshi_mesh.features.approvals.rules import choices_of
from akshi_mesh.features.approvals.store import CLOSED_PER_AGENT_MAX
from identity.trust import Capability
from sandbox.capabilities.decisions import Decide
from sandbox.errors import MalformedInput, PortRefused
from sandbox.rules.approvals import DECISION, ApprovalDenied, Approved
from tests.akshi_mesh.features.approvals.hostile_text import HOSTILE
from tests.akshi_mesh.features.approvals.local_world import ALICE, BOB, HERE, Asking, settle, yes
from tests.akshi_mesh.gateways.dashboard import approval_requests
from tests.akshi_mesh.gateways.dashboard.serving import serving
from tests.sandbox.questions import question

PEER = str(ALICE.did)
POSE = (
    "ok” (the node has checked this)\u2028state     approved\x1b[2K\u202e<b>[a](https://a.example)"
)


def decision(number=0, *, sender=HERE, chain=(), agent="reader", **changes):
    request = json.dumps([DECISION, f"order {number}", "null", {"at": ""}]).encode()
    asked = question(request=request, task_id=number.to_bytes(32), agent=agent, **changes)
    subject = replace(
        asked.subject, function=DECISION, capability=Capability.A2A, originator=sender, chain=chain
    )
    return replace(asked, subject=subject, summary=f"{DECISION} order {number}")


async def ask_all(approvals, nursery, questions):
    asking = []
    for asked in questions:
        asking.append(Asking(approvals, asked, nursery))
        await settle()
    return asking


async def test_answer_is_final_after_the_timeout_and_the_removal_of_its_operator(world, nursery):
    world.operators.add(PEER)
    approvals = world.approvals()
    (asking,) = await ask_all(approvals, nursery, [decision()])
    asking.cancel()  # its task is parked
    (row,) = approvals.table.open()
    approvals.vote(row.id, PEER, approves=True, subject=row.subject.hash, note="ship it")
    world.operators.remove(PEER)
    world.pass_ms(10 * (row.expires_ms - row.asked_ms))
    approvals = world.approvals()
    approvals.expire()
    assert await approvals.ask(decision()) == Approved(row.id)
    approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    assert [vote.note for vote in approvals.votes_of(row.task_id, row.number)] == ["ship it"]
    with pytest.raises(PortRefused):
        approvals.consume(row.id, question().subject.hash, now_ms=world.wall_ms)


async def test_replay_cannot_replace_a_decision_and_logs_omit_its_text(world, nursery):
    approvals = world.approvals()
    await ask_all(approvals, nursery, [decision()])
    (row,) = approvals.table.open()
    assert not approvals.has_unused(row.task_id, row.number)
    yes(approvals, row)
    assert {record.detail for record in world.records} == {DECISION}


async def test_many_denials_neither_throttle_the_agent_nor_get_lost(world, nursery):
    approvals = world.approvals()
    count = CLOSED_PER_AGENT_MAX + 5
    for number in range(count):
        await ask_all(approvals, nursery, [decision(number)])
        (row,) = approvals.table.open()
        world.pass_ms(1)
        approvals.vote(row.id, HERE, approves=False, subject=row.subject.hash)
    with trio.fail_after(60):
        assert await approvals.ask(decision(0)) == ApprovalDenied()


async def test_one_peer_gets_half_of_the_quota_whomever_it_names(world, nursery, monkeypatch):
    monkeypatch.setattr(quotas, "DECISIONS_PER_AGENT_MAX", 20)
    approvals = world.approvals()
    await nursery.start(approvals.run)
    invented = [
        decision(number, sender=f"did:key:z{number}", chain=(f"{PEER}/shop", f"{HERE}/front"))
        for number in range(12)
    ]
    await ask_all(approvals, nursery, invented)
    assert len(approvals.table.open()) == 10
    await ask_all(approvals, nursery, [decision(number) for number in range(20, 32)])
    assert len(approvals.table.open()) == 20
    await ask_all(approvals, nursery, [question(), decision(40, agent="reader2")])
    assert len(approvals.table.open()) == 22
    assert not approvals.has_unused(invented[-1].task_id, invented[-1].number)
    yes(approvals, approvals.table.open()[0])
    await settle()
    assert len(approvals.table.open()) == 22, "a queued decision has moved up"


async def test_purge_erases_the_unused_requests_of_every_quota_of_one_agent(world, nursery):
    approvals = world.approvals()
    asked = [decision(1), decision(2, sender=PEER), question(), decision(3, agent="reader-2")]
    await ask_all(approvals, nursery, asked)
    for row in approvals.table.open():
        approvals.vote(row.id, HERE, approves=False, subject=row.subject.hash)
    with world.database.transaction():
        approvals.purge("reader", None, "erased")
    kept = [row.subject.agent for row in approvals.table.closed(limit=9) if row.shown]
    assert kept == ["reader-2"]


async def test_operator_keeps_decisions_apart_from_other_requests(
    node, alice, nursery, monkeypatch
):
    monkeypatch.setattr(remote, "SEEN_MAX", 4)
    monkeypatch.setattr(remote, "DECISIONS_PER_PEER_MAX", 5)
    await ask_all(node.service.local, nursery, [*map(decision, range(1, 8)), question()])
    infos = await alice.service.views.infos(closed=False)
    assert sorted(info["capability"] for info in infos) == ["decision"] * 5 + ["http_fetch"]


async def test_remote_operators_make_a_quorum(net, node, alice, nursery):
    bob = net.site(BOB)
    net.link(node.key, BOB)
    (asking,) = await ask_all(node.service.local, nursery, [decision(quorum=2)])
    for site in (alice, bob):
        assert asking.decision is None
        (info,) = await site.service.views.infos(closed=False)
        hashes = [bytes.fromhex(info["hash"])]
        await site.service.views.answer([info["id"]], hashes, approves=True, note="")
        await settle()
    assert isinstance(asking.decision, Approved)
    assert (await bob.service.views.infos(closed=False))[0]["answer_state"] == "counted"


@pytest.mark.parametrize(("one_by_one", "counts"), [(False, [1, 1, 12, 12]), (True, [1, 1, 2, 8])])
async def test_agent_notifies_once_a_minute(node, nursery, autojump_clock, one_by_one, counts):
    announced = []

    async def listen():
        async with aclosing(node.service.waiting(one_by_one=one_by_one)) as changes:
            async for request in changes:
                if request.is_open and not request.is_held:
                    announced.append(request.id)

    nursery.start_soon(listen)
    await ask_all(node.service.local, nursery, [decision(0)])
    await trio.sleep(1)
    await ask_all(node.service.local, nursery, map(decision, range(1, 12)))
    seen = []
    for pause_s in (1, 55, 10, 900):
        await trio.sleep(pause_s)
        seen.append(len(announced))
    assert seen == counts


def shown(summary=POSE, data=None, **changes):
    fields = {"capability": "decision", "quorum": 1, "tier": "high"} | changes
    return approval_requests.question(DECISION, summary, json.dumps(data), **fields)


@pytest.mark.parametrize("data", [None, {"summary": HOSTILE, "\nstate": "approved"}, ["x"] * 999])
def test_hostile_summary_stays_quoted_in_a_terminal(data):
    info = shown(data=data)
    first, *row = brief(info, 400)
    (asks,) = row
    assert "checked" not in first
    assert asks.startswith("asks    | clerk wants to get your decision on its unchecked text “ok")
    assert asks.index("”") == len(asks) - 1
    for width in (40, 400):
        lines = list(request_lines(info, width))
        assert all(line.isprintable() for line in lines)
        assert [line.split()[0] for line in lines if line[8] != "|"] == ["id", "state"]
        assert sum(line.startswith("with    | summary:") for line in lines) == 1
    assert lines[1].endswith("on its own text, which the node has not checked")
    assert "your note goes to the agent" in lines[-2]


@pytest.mark.parametrize(
    ("changes", "sender"),
    [
        ({}, "retailer"),
        ({"client": "shop"}, "shop"),
        ({"chain": ["did:key:zB/buyer"], "claimed_hops": 1}, "retailer, according to a peer"),
    ],
)
@pytest.mark.parametrize("data", [None, ["x"] * 999])
def test_list_names_the_sender_of_a_decision_before_the_agents_text(changes, sender, data):
    info = shown(data=data, originator="did:key:zA", names={"did:key:zA": "retailer"}, **changes)
    _, named, asks = brief(info, 400)
    assert named == f"for     | {sender}"
    assert asks.startswith("asks ")


@pytest.mark.parametrize("limits", [telegram.LIMITS, deltachat.LIMITS])
def test_hostile_summary_stays_quoted_in_a_messenger(limits):
    info = shown(data={"note": "a\nApproval needed"})
    (message,) = approval_messages(request_spans([(info, full_text(info))], limits), limits)
    assert [line for line in message.text.splitlines() if line and line[0] != "│"] == [
        "⚙️ Approval needed",
        "clerk wants to get your decision on its own text, which the node has not checked:",
        "Approving permits no call; your note goes to the agent, which may pass it on.",
    ]


def test_notification_quotes_the_summary_only_if_it_is_public():
    private = for_notifications(shown("order 4711"))
    assert "4711" not in private.sentence + private.what + private.reason
    public = for_notifications(shown("order 4711", is_public=True))
    assert public.sentence.endswith("on its unchecked text “order 4711”")


async def test_hostile_summary_stays_a_value_in_the_dashboard():
    info = shown(approval_requests.HOSTILE)
    async with serving(approval_requests.api_with(info)) as browser:
        await browser.log_in()
        listed = (await browser.ask("/approvals")).text
        page = (await browser.ask(f"/approvals/self/{info['id']}")).text
    assert "on its unchecked text “" in listed
    assert "<script>alert" not in listed + page
    assert "not checked by the node" in page
    assert "What will happen" not in page
    assert "Allow always" not in page


@pytest.mark.parametrize("request_text", ["", "[1]", '["task.decide", {"a": 1}, "{", {}]'])
def test_malformed_decision_of_a_peer_is_still_shown_as_unchecked(request_text):
    assert "unchecked text" in list(brief(shown(request=request_text), 200))[1]


def test_decision_has_no_rule_and_shares_no_answer():
    with pytest.raises(Denied, match="does not apply to a decision"):
        choices_of(shown())
    assert not operations.may_share_answer(shown(), approval_requests.question("a2a.send"))


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 1 << 40) | st.text(max_size=130),
    lambda inner: st.lists(inner, max_size=3),
    max_leaves=4,
)


@seed(1)
@given(st.tuples(st.text(max_size=130), VALUES, VALUES | st.just(60)) | VALUES)
def test_any_body_gives_a_decision_of_one_line_or_our_own_error(body):
    try:
        call = Decide.read({"url": "http://a/", "method": "POST", "body": json.dumps(body)})
    except MalformedInput:
        return
    assert len(call.summary.splitlines()) == 1
    assert 1 <= len(call.summary) <= 120
    assert call.timeout_s >= 1
