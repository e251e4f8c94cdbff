"""Approval requests made on one node and answered on another."""

from contextlib import aclosing

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.commands.approvals.commands import page
from akshi_mesh.features.approvals import operations
from akshi_mesh.features.approvals.operations import ApprovalChange
from akshi_mesh.features.approvals.service import ApprovalService
from identity.keys import Did
from sandbox.errors import ApprovalClosed
from sandbox.pacing.rate import charge
from sandbox.rules.approvals import Approval, ApprovalDenied, ApprovalState, Approved
from tests.akshi_mesh.features.approvals.linked_nodes import (
    NODE,
    Asking,
    Net,
    Site,
    answered,
    row,
    seen,
    service_with_history,
    settle,
)
from tests.akshi_mesh.features.approvals.local_world import ALICE, BOB
from tests.sandbox.questions import question


async def test_request_is_approved_from_another_node(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    asking = Asking(node, nursery)
    await settle()
    assert seen(alice).approval == row(node)
    answered(alice)
    await settle()
    assert asking.decision == Approved(row(node).id)
    assert [vote.operator for vote in row(node).votes] == [str(ALICE.did)]
    after = seen(alice)
    assert (after.approval.state, after.approves, after.waits) == (
        ApprovalState.APPROVED,
        True,
        False,
    )


async def test_request_names_api_client_that_sent_task(node: Site, nursery: trio.Nursery) -> None:
    node.client = "editor"
    Asking(node, nursery)
    await settle()
    (info,) = await node.service.views.infos(closed=False)
    assert info["client"] == "editor"
    assert ", for editor" in "".join(page(info, 200))


async def test_answer_from_api_client_names_client(node: Site, nursery: trio.Nursery) -> None:
    """The client votes as this node, so the answer would otherwise be attributed to the owner."""
    asking = Asking(node, nursery)
    await settle()
    (info,) = await node.service.views.infos(closed=False)
    editor = Caller("editor", frozenset({"approvals:write"}), agents=frozenset())
    given = {"ids": [info["id"]], "hashes": [bytes.fromhex(info["hash"])], "decision": "deny"}
    await operations.answer.run(node.service, editor, {**given, "note": "no"})
    await settle()
    assert asking.decision == ApprovalDenied("by editor: no")


async def test_denial_from_another_node_has_its_note(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    asking = Asking(node, nursery)
    await settle()
    answered(alice, approves=False, note="ask me tomorrow")
    await settle()
    assert asking.decision == ApprovalDenied("ask me tomorrow")


async def test_peer_that_connects_later_gets_open_requests(
    net: Net, node: Site, nursery: trio.Nursery
) -> None:
    asking = Asking(node, nursery)
    await settle()
    bob = net.site(BOB)
    net.link(NODE, BOB)
    answered(bob)
    await settle()
    assert isinstance(asking.decision, Approved)


async def test_quorum_of_two_needs_both_nodes(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    bob = net.site(BOB)
    net.link(NODE, BOB)
    asking = Asking(node, nursery, quorum=2)
    await settle()
    answered(alice)
    await settle()
    assert row(node).state is ApprovalState.PENDING
    assert len(seen(bob).approval.votes) == 1
    answered(bob)
    await settle()
    assert isinstance(asking.decision, Approved)
    assert seen(alice).approval.state is ApprovalState.APPROVED


async def test_answer_is_stored_until_the_peer_connects(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    asking = Asking(node, nursery)
    await settle()
    net.cut(NODE, ALICE)
    assert answered(alice).waits
    alice.start()  # the operator's node restarts before the link returns
    net.link(NODE, ALICE)
    await settle()
    assert isinstance(asking.decision, Approved)
    assert not seen(alice).waits


async def test_unconfirmed_answer_is_resent(
    net: Net, node: Site, alice: Site, autojump_clock: trio.testing.MockClock
) -> None:
    async with trio.open_nursery() as nursery:
        asking = Asking(node, nursery)
        await settle()
        alice.room = False
        answered(alice)
        alice.room = True
        await nursery.start(alice.service.run)
        await trio.sleep(11)
        assert isinstance(asking.decision, Approved)
        nursery.cancel_scope.cancel()


async def test_request_is_sent_when_full_link_has_capacity(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    node.room = False
    Asking(node, nursery)
    await settle()
    assert alice.service.remote.all() == []
    node.room = True
    node.service.link_room(ALICE.public_key)
    assert seen(alice).approval.state is ApprovalState.PENDING
    nursery.cancel_scope.cancel()


async def test_operator_sees_withdrawal_and_cannot_answer(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    Asking(node, nursery)
    await settle()
    node.service.local.withdraw(question().task_id, "the task was cancelled")
    assert seen(alice).approval.state is ApprovalState.WITHDRAWN
    with pytest.raises(ApprovalClosed):
        answered(alice)


async def test_late_answer_is_refused_with_reason(
    net: Net, node: Site, alice: Site, nursery: trio.Nursery
) -> None:
    Asking(node, nursery)
    await settle()
    alice.room = node.room = False
    node.service.local.vote(row(node).id, str(NODE.did), approves=False, subject=None)
    answered(alice)
    alice.room = node.room = True
    alice.service.link_room(NODE.public_key)
    after = seen(alice)
    assert after.refusal.endswith("is denied")
    assert not after.waits
    assert net.refused[-2:] != [None, None]


async def deny(service: ApprovalService, id: str) -> None:
    hash = bytes.fromhex(service.views.find(id)["hash"])
    await service.views.answer([id], [hash], approves=False, note="")


@pytest.mark.parametrize("malformed", ["apr-0", "did:key:x/apr-0011"])
async def test_malformed_id_in_batch_does_not_hide_other_answers(malformed: str) -> None:
    views = service_with_history().views
    views.key_of = lambda did: Did.parse(did).public_key
    ids = ["apr-0011", malformed, "apr-77aa"]
    hashes = [bytes.fromhex(views.find(id)["hash"]) for id in ("apr-0011", "apr-0011", "apr-77aa")]
    answers = await views.answer(ids, hashes, approves=False, note="")
    assert [answer["ok"] for answer in answers] == [True, False, True]


def test_find_needs_an_unambiguous_id() -> None:
    service = service_with_history()
    assert service.views.find("apr-0011")["id"] == "apr-00112233aabbccdd"
    assert service.views.find(f"{NODE.did}/apr-0011")["name"] == "self"
    twin = Approval.asked("apr-0011445566778899", question(number=9), now_ms=1)
    service.local.table.save(twin)
    with pytest.raises(NotFound, match="may be self/apr-00112233aabbccdd, self/apr-001144"):
        service.views.find("apr-0011")


async def test_changes_resume_from_cursor() -> None:
    service = service_with_history()
    waiting, last = await service.changes.since(None)
    assert [change.question["state"] for change in waiting] == ["pending"] * 3
    assert await service.changes.since(last) == ([], last)
    assert (await service.changes.since(int(waiting[0].cursor)))[0] == waiting[1:]
    await deny(service, "apr-77aa")
    (change,), after = await service.changes.since(last)
    assert (change.question["state"], change.cursor) == ("denied", str(after))
    assert len((await service.changes.since(None))[0]) == 2


async def test_changes_are_complete_after_a_restart() -> None:
    site = Net().site(NODE)
    for number in range(2):
        asked = question(number=number)
        approval = Approval.asked(f"apr-{number:016}", asked, now_ms=site.world.wall_ms)
        site.service.local.table.save(approval)
    _, last = await site.service.changes.since(None)
    site.net.world.pass_ms(1_000)
    await deny(site.service, "apr-0000000000000000")
    site.start()
    told, _ = await site.service.changes.since(last)
    assert [change.question["state"] for change in told] == ["denied", "pending"]


async def test_watch_yields_change_immediately() -> None:
    service = service_with_history()
    async with aclosing(service.watch(None)) as changes:
        for _ in range(3):
            await anext(changes)
        await deny(service, "apr-0011")
        assert (await anext(changes)).question["state"] == "denied"


async def test_watch_yields_to_event_loop_under_constant_changes(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """A peer can resend its requests endlessly, and each poll scans all of them."""
    service = service_with_history()
    looks = 0

    async def look(_after: int | None) -> tuple[list[ApprovalChange], int]:
        nonlocal looks
        looks += 1
        assert looks < 50
        charge(20)
        service._changed.notify()
        return [], 0

    monkeypatch.setattr(service.changes, "since", look)
    with trio.move_on_after(2):
        async with aclosing(service.watch(None)) as changes:
            await anext(changes)
    assert looks > 2
