"""Approval requests from other nodes are bounded and immutable. Invalid answers do not count."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.approvals.remote import (
    RETRY_S,
    SEEN_MAX,
    ApprovalAnswer,
    ApprovalNotice,
)
from akshi_mesh.features.approvals.views import INFOS_AT_ONCE
from identity.envelope import Kind, seal
from identity.errors import BadSignature, Expired, WrongAudience
from identity.keys import SigningKey
from sandbox.errors import ApprovalRefused
from sandbox.rules.approvals import Approval, ApprovalState, Approved, digest_of
from tests.akshi_mesh.features.approvals.linked_nodes import (
    NETWORK,
    NODE,
    Asking,
    Net,
    Site,
    answered,
    row,
    seen,
    settle,
)
from tests.akshi_mesh.features.approvals.local_world import ALICE, BOB, MALLORY, ME, World
from tests.forging import one_bit_off
from tests.raising import raises_malformed
from tests.sandbox.questions import question

DAY_MS = 24 * 3_600_000
PER_PEER_MAX = SEEN_MAX // 2  # a peer may use only as many slots as remain free

# Limits on the operator's side


def send_notice(
    net: Net, one: Approval, *, refusal: str = "", by: SigningKey = MALLORY
) -> str | None:
    data = seal(
        by,
        kind=Kind.APPROVAL_REQUEST,
        body=ApprovalNotice(one, refusal).encode(),
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=net.world.wall_ms,
        expires_ms=net.world.wall_ms + 1_000,
        audience=ALICE.public_key,
    )[1]
    return net.deliver(by.public_key, ALICE.public_key, data)


def asked(number: int = 0, **changes: object) -> Approval:
    start = question(number=number, **changes)
    return Approval.asked(f"apr-{number:016x}", start, now_ms=World().wall_ms)


@pytest.mark.job("long")
def test_requests_per_peer_are_limited(net: Net, alice: Site) -> None:
    for number in range(PER_PEER_MAX):
        assert send_notice(net, asked(number)) is None
    assert send_notice(net, asked(PER_PEER_MAX)) is not None
    assert len(alice.service.remote.all()) == PER_PEER_MAX
    assert send_notice(net, asked(0).withdrawn("over", now_ms=World().wall_ms)) is None
    assert send_notice(net, asked(PER_PEER_MAX)) is None  # a closed request frees a slot


@pytest.mark.job("long")
def test_total_request_limit_leaves_space_for_another_peer(net: Net, alice: Site) -> None:
    """All requests must fit in the decode cache, or each listing would block the event loop."""
    taken = [
        send_notice(net, asked(number), by=by) for by in (MALLORY, BOB) for number in range(300)
    ]
    assert taken[:300].count(None) == PER_PEER_MAX
    assert taken[300:].count(None) == PER_PEER_MAX // 2
    assert send_notice(net, asked(), by=ME) is None
    assert len(alice.service.remote.all()) <= SEEN_MAX


async def test_requests_are_counted_without_decoding_and_listed_in_batches(
    net: Net, alice: Site
) -> None:
    count, views = 3 * INFOS_AT_ONCE, alice.service.views
    for number in range(count):
        send_notice(net, asked(number))
    with (
        patch.object(alice.service.remote, "_read", side_effect=AssertionError),
        patch.object(views, "_info", wraps=views._info) as described,
    ):
        assert (views.waiting(), described.call_count) == (count, 0)
        with trio.move_on_after(0):  # stops after the first batch
            await views.infos(closed=False)
        assert described.call_count == INFOS_AT_ONCE
        assert len(await views.infos(closed=False)) == count


def test_prefix_with_node_ignores_the_matches_of_other_peers(net: Net, alice: Site) -> None:
    for number, peer in enumerate((MALLORY, MALLORY, BOB)):
        send_notice(net, asked(number), by=peer)
    assert alice.service.views.find(f"{BOB.did}/apr-0000")["id"] == asked(2).id


def test_match_of_another_peer_does_not_hide_an_ambiguous_prefix(net: Net, alice: Site) -> None:
    for number, peer in enumerate((MALLORY, BOB, BOB)):
        send_notice(net, asked(number), by=peer)
    with pytest.raises(NotFound, match="ambiguous"):
        alice.service.views.find(f"{BOB.did}/apr-0000")


def test_rolled_back_request_is_not_shown(net: Net, alice: Site) -> None:
    with suppress(InterruptedError), alice.world.database.transaction():
        send_notice(net, asked())
        raise InterruptedError
    assert alice.service.remote.find(MALLORY.public_key, asked().id) is None


def test_requests_of_untrusted_node_are_hidden(net: Net, alice: Site) -> None:
    """An answer could not be delivered. The requests reappear if trust is restored."""
    one = asked()
    send_notice(net, one)
    alice.trusted.remove(MALLORY.public_key)
    assert alice.service.remote.all() == []
    assert alice.service.remote.ids_with_prefix("apr-") == []
    with pytest.raises(NotFound):
        alice.service.remote.answer(
            MALLORY.public_key, one.id, approves=True, subject=one.subject.hash, note=""
        )
    alice.trusted.add(MALLORY.public_key)
    assert seen(alice).approval == one


def test_closed_request_cannot_be_reopened(net: Net, alice: Site) -> None:
    one = asked()
    assert send_notice(net, one.withdrawn("over", now_ms=one.asked_ms)) is None
    assert send_notice(net, one) is None
    assert seen(alice).approval.state is ApprovalState.WITHDRAWN


def test_request_cannot_be_replaced_under_same_id(net: Net, alice: Site) -> None:
    send_notice(net, asked())
    send_notice(net, asked(request=b"pay mallory"))
    assert seen(alice).approval == asked()


async def test_remote_request_cannot_reuse_local_id(
    net: Net, alice: Site, nursery: trio.Nursery
) -> None:
    Asking(alice, nursery)
    await settle()
    why = send_notice(net, replace(asked(), id=row(alice).id))
    assert why == "the approval request reuses the id of a local request"
    assert not alice.service.remote.all()


def test_request_with_wrong_hash_or_excessive_timeout_is_malformed(net: Net, alice: Site) -> None:
    with raises_malformed("approval message", match="does not match the subject's hash"):
        send_notice(net, replace(asked(), shown=b"x" * len(asked().shown)))
    with raises_malformed("approval message", match="timeout is too long"):
        send_notice(net, replace(asked(), expires_ms=asked().asked_ms + 31 * DAY_MS))


def test_request_with_thirty_day_timeout_is_accepted(net: Net, alice: Site) -> None:
    assert send_notice(net, replace(asked(), expires_ms=asked().asked_ms + 30 * DAY_MS)) is None
    assert len(alice.service.remote.all()) == 1


def test_future_dated_request_is_refused_but_not_malformed(net: Net, alice: Site) -> None:
    """Malformed messages get their sender banned, and a wrong clock does not justify that."""
    one, later = asked(), 10**9
    ahead = {name: getattr(one, name) + later for name in ("asked_ms", "expires_ms", "changed_ms")}
    assert send_notice(net, replace(one, **ahead)) == "the approval request is dated too far ahead"
    assert alice.service.remote.all() == []


async def test_operator_gets_only_request_reissued_after_clock_correction(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    net.cut(NODE, ALICE)
    net.world.wall_ms += 3 * DAY_MS
    Asking(node, nursery)
    await settle()
    net.world.wall_ms -= 3 * DAY_MS
    node.service.local.expire()
    await settle()
    net.carried.clear()
    net.link(NODE, ALICE)
    assert set(net.refused) == {None}
    assert seen(alice).approval == row(node), "asked anew, by the clock that is right"


def test_answer_to_unknown_request_raises_not_found(alice: Site) -> None:
    with pytest.raises(NotFound):
        alice.service.remote.answer(NODE.public_key, "apr-0", approves=True, subject=b"", note="")


async def test_old_requests_are_deleted(
    net: Net, alice: Site, autojump_clock: trio.testing.MockClock
) -> None:
    send_notice(net, asked())
    async with trio.open_nursery() as nursery:
        await nursery.start(alice.service.run)
        net.world.pass_ms(25 * 3_600_000)
        await trio.sleep(601)
        assert alice.service.remote.all() == []
        nursery.cancel_scope.cancel()


async def test_queued_answer_survives_brief_clock_jump(
    net: Net, node: Site, alice: Site, autojump_clock: trio.testing.MockClock
) -> None:
    async with trio.open_nursery() as nursery:
        asking = Asking(node, nursery)
        await settle()
        net.cut(NODE, ALICE)
        answered(alice)
        await nursery.start(alice.service.remote.run)
        net.step_ms = 3 * DAY_MS
        net.world.wall_ms += net.step_ms
        await trio.sleep(RETRY_S + 1)
        net.world.wall_ms -= net.step_ms
        net.step_ms = 0
        net.link(NODE, ALICE)
        await settle()
        assert isinstance(asking.decision, Approved)
        nursery.cancel_scope.cancel()


def test_answer_with_wrong_subject_hash_is_refused(net: Net, alice: Site) -> None:
    send_notice(net, asked())
    one = seen(alice)
    with pytest.raises(ApprovalRefused, match="is for a different action"):
        alice.service.remote.answer(
            one.peer, one.approval.id, approves=True, subject=bytes(32), note=""
        )
    assert seen(alice).approves is None


def test_answer_can_be_changed_until_it_arrives(net: Net, alice: Site) -> None:
    send_notice(net, asked())
    assert answered(alice).approves is True
    assert answered(alice, approves=False).approves is False
    assert seen(alice).waits


def test_unreadable_row_is_not_shown(net: Net, alice: Site) -> None:
    send_notice(net, asked())
    with alice.world.database.transaction():
        alice.world.database.execute("UPDATE approvals_seen SET record = x'00'")
    alice.start()
    assert alice.service.remote.all() == []


def test_vote_with_invalid_operator_did_is_malformed(net: Net, alice: Site) -> None:
    voted = asked(quorum=2).voted(
        "nobody", approves=True, subject=asked().subject.hash, now_ms=asked().asked_ms
    )
    with raises_malformed("approval message", match="did 'nobody'"):
        send_notice(net, voted)


# Answers that do not count


def forged(
    key: SigningKey,
    one: Approval,
    *,
    audience: SigningKey = NODE,
    expires_ms: int | None = None,
    **changes: object,
) -> bytes:
    """Return an answer signed by `key`, with the given changes."""
    answer = replace(ApprovalAnswer(one.id, one.subject.hash, approves=True), **changes)  # type: ignore[arg-type]
    return seal(
        key,
        kind=Kind.APPROVAL,
        body=answer.encode(),
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=one.asked_ms,
        expires_ms=one.expires_ms if expires_ms is None else expires_ms,
        audience=audience.public_key,
    )[1]


@pytest.fixture
async def pending(net: Net, node: Site, alice: Site, nursery: trio.Nursery) -> Approval:
    Asking(node, nursery)
    await settle()
    return row(node)


def still_pending(node: Site) -> bool:
    return row(node).state is ApprovalState.PENDING and not row(node).votes


async def test_answer_from_non_operator_is_rejected(
    net: Net, node: Site, pending: Approval
) -> None:
    why = net.deliver(MALLORY.public_key, NODE.public_key, forged(MALLORY, pending))
    assert why == "the approval came from a node that is not an operator of this node"
    assert still_pending(node)


async def test_answer_from_untrusted_operator_is_rejected(
    net: Net, node: Site, pending: Approval
) -> None:
    node.trusted.remove(BOB.public_key)
    assert net.deliver(BOB.public_key, NODE.public_key, forged(BOB, pending)) is not None
    assert still_pending(node)


async def test_answer_with_forged_signature_is_rejected(
    net: Net, node: Site, pending: Approval
) -> None:
    data = forged(BOB, pending)
    with pytest.raises(BadSignature):
        net.deliver(BOB.public_key, NODE.public_key, one_bit_off(data))
    as_if_bob = forged(MALLORY, pending).replace(MALLORY.public_key, BOB.public_key)
    with pytest.raises(BadSignature):
        net.deliver(BOB.public_key, NODE.public_key, as_if_bob)
    assert still_pending(node)


async def test_answer_for_another_node_is_rejected(net: Net, node: Site, pending: Approval) -> None:
    with pytest.raises(WrongAudience):
        net.deliver(BOB.public_key, NODE.public_key, forged(BOB, pending, audience=MALLORY))
    assert still_pending(node)


async def test_expired_answer_is_rejected(net: Net, node: Site, pending: Approval) -> None:
    data = forged(BOB, pending, expires_ms=pending.asked_ms + 1_000)
    net.world.pass_ms(1_000)
    with pytest.raises(Expired):
        net.deliver(BOB.public_key, NODE.public_key, data)
    assert still_pending(node)


async def test_answer_with_different_subject_is_rejected(
    net: Net, node: Site, pending: Approval
) -> None:
    data = forged(BOB, pending, subject=digest_of(b"another"))
    assert net.deliver(BOB.public_key, NODE.public_key, data) is not None
    assert still_pending(node)


async def test_answer_to_unknown_request_is_rejected(
    net: Net, node: Site, pending: Approval
) -> None:
    data = forged(BOB, pending, approval="apr-" + "f" * 16)
    assert net.deliver(BOB.public_key, NODE.public_key, data) == (
        "the approval is for an unknown request"
    )
    assert still_pending(node)


async def test_duplicate_answer_counts_once(
    net: Net, node: Site, nursery: trio.Nursery, alice: Site
) -> None:
    Asking(node, nursery, quorum=2)
    await settle()
    data = forged(BOB, row(node))
    assert net.deliver(BOB.public_key, NODE.public_key, data) is None
    assert net.deliver(BOB.public_key, NODE.public_key, data) is None
    assert [vote.operator for vote in row(node).votes] == [str(BOB.did)]
    nursery.cancel_scope.cancel()


async def test_replayed_approval_does_not_count_for_next_request(
    net: Net, node: Site, pending: Approval, nursery: trio.Nursery
) -> None:
    """The answer is captured, and replayed after the same call requests approval again."""
    data = forged(BOB, pending)
    node.service.local.withdraw(pending.task_id, "the attempt died")
    Asking(node, nursery)
    await settle()
    assert row(node).subject == pending.subject
    assert net.deliver(BOB.public_key, NODE.public_key, data) is not None
    assert still_pending(node)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda body: b"",
        lambda body: b"\xa0",
        lambda body: body + b"\0",
        lambda body: body.replace(b"apr-", b"apr_"),
    ],
)
async def test_corrupt_approval_message_raises_malformed(
    net: Net, node: Site, pending: Approval, spoil: Callable[[bytes], bytes]
) -> None:
    body = spoil(ApprovalAnswer(pending.id, pending.subject.hash, approves=True).encode())
    with raises_malformed("approval message"):
        ApprovalAnswer.decode(body)
    with raises_malformed("approval message"):
        ApprovalNotice.decode(spoil(ApprovalNotice(pending).encode()) if b"apr-" in body else body)


async def test_operator_sees_use_only_after_commit(nursery, autojump_clock):
    net = Net()
    host, device = net.site(NODE, ALICE), net.site(ALICE)
    local = host.service.local
    await nursery.start(local.run)
    net.link(NODE, ALICE)
    Asking(host, nursery)
    await settle()
    asked = answered(device).approval
    await settle()
    with suppress(OSError), local.database.transaction():
        local.consume(asked.id, asked.subject.hash, now_ms=0)
        raise OSError
    await settle()
    assert seen(device).approval.state is ApprovalState.APPROVED
    local.consume(asked.id, asked.subject.hash, now_ms=0)
    await settle()
    assert seen(device).approval.state is ApprovalState.USED
