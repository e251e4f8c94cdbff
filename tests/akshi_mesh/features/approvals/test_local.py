"""Each approval request gets one answer, which survives restarts and is used once."""

import contextlib
from collections import Counter
from dataclasses import replace

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.features.approvals.local import PAUSE_S_MAX, WITHDRAWN_MAX
from akshi_mesh.features.approvals.store import CLOSED_PER_AGENT_MAX
from sandbox.audit import AuditEvent
from sandbox.errors import ApprovalClosed, ApprovalRefused, AuditUnavailable, FaultCode, PortRefused
from sandbox.rules.approvals import (
    PENDING_PER_AGENT_MAX,
    Approval,
    ApprovalDenied,
    ApprovalState,
    Approved,
    TimedOut,
    TooMany,
    Withdrawn,
)
from sync.errors import StoreFull
from tests.akshi_mesh.features.approvals.local_world import (
    ALICE,
    BOB,
    HERE,
    MALLORY,
    Asking,
    World,
    only,
    settle,
    yes,
)
from tests.sandbox.questions import question


async def test_vote_is_refused_if_the_permission_has_ended_unnoticed(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    asking = Asking(approvals, question(), nursery)
    await settle()
    row = only(approvals)
    approvals.is_revoked = lambda _: True
    with pytest.raises(ApprovalClosed):
        yes(approvals, row)
    await settle()
    assert asking.decision == Withdrawn("its permission was revoked")


async def test_approval_resumes_the_call_and_is_used_once(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    asking = Asking(approvals, question(), nursery)
    await settle()
    row = only(approvals)
    yes(approvals, row)
    await settle()
    assert asking.decision == Approved(row.id)
    approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    with pytest.raises(PortRefused, match="approval_denied: the approval is used"):
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    assert [r.event for r in world.records] == [
        AuditEvent.ASKED,
        AuditEvent.APPROVED,
        AuditEvent.CONSUMED,
    ]
    assert world.records[1].fact("by") == HERE
    assert {r.fact("hash") for r in world.records} == {row.subject.hash.hex()}


async def test_denial_resumes_the_call_with_its_note(world: World, nursery: trio.Nursery) -> None:
    approvals = world.approvals()
    asking = Asking(approvals, question(), nursery)
    await settle()
    approvals.vote(only(approvals).id, HERE, approves=False, subject=None, note="not today")
    await settle()
    assert asking.decision == ApprovalDenied("not today")


async def test_unanswered_request_expires(
    world: World, autojump_clock: trio.testing.MockClock
) -> None:
    """It expires at the exact millisecond, and the expiry is recorded."""
    approvals = world.approvals()
    began_s = trio.current_time()
    async with trio.open_nursery() as nursery:
        asking = Asking(approvals, question(timeout_s=300), nursery)
        await trio.sleep(299.999)
        world.pass_ms(299_999)
        is_open = asking.decision is None
        world.pass_ms(1)
    assert is_open
    assert asking.decision == TimedOut()
    assert trio.current_time() - began_s == pytest.approx(300.0)
    approvals.expire()
    assert world.records[-1].event is AuditEvent.EXPIRED


async def test_request_expires_even_when_no_caller_waits(
    world: World, autojump_clock: trio.testing.MockClock
) -> None:
    approvals = world.approvals()
    async with trio.open_nursery() as nursery:
        await nursery.start(approvals.run)
        Asking(approvals, question(timeout_s=2), nursery).cancel()
        await trio.sleep(1)
        assert [row.state for row in approvals.table.open()] == [ApprovalState.PENDING]
        world.pass_ms(2_000)
        await trio.sleep(6)
        assert approvals.table.open() == []
        nursery.cancel_scope.cancel()


async def test_same_call_finds_pending_request_after_restart(
    world: World, nursery: trio.Nursery
) -> None:
    first = world.approvals()
    asking = Asking(first, question(), nursery)
    await settle()
    row = only(first)
    asking.cancel()  # the node stops
    await settle()
    second = world.approvals()
    again = Asking(second, question(), nursery)
    await settle()
    assert only(second).id == row.id
    yes(second, row)
    await settle()
    assert again.decision == Approved(row.id)


async def test_same_call_finds_unused_approval_after_restart(
    world: World, nursery: trio.Nursery
) -> None:
    first = world.approvals()
    Asking(first, question(), nursery)
    await settle()
    row = yes(first, only(first))
    second = world.approvals()
    again = Asking(second, question(), nursery)
    await settle()
    assert again.decision == Approved(row.id)
    second.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    third = world.approvals()
    assert await third.ask(question()) == ApprovalDenied("the approval was already used")


async def test_changed_policy_withdraws_approval_and_asks_again(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    first = Asking(approvals, question(), nursery)
    await settle()
    old = yes(approvals, only(approvals))
    await settle()
    second = Asking(approvals, question(policy=b"the policy after an edit"), nursery)
    await settle()
    assert first.decision == Approved(old.id)
    assert second.decision is None
    assert only(approvals).id != old.id
    with pytest.raises(PortRefused, match="withdrawn"):
        approvals.consume(old.id, old.subject.hash, now_ms=world.wall_ms)
    second.cancel()


async def test_withdraw_closes_requests_of_task(world: World, nursery: trio.Nursery) -> None:
    approvals = world.approvals()
    asking = Asking(approvals, question(), nursery)
    await settle()
    row = only(approvals)
    approvals.withdraw(question().task_id, "the task was cancelled")
    await settle()
    assert asking.decision == Withdrawn("the task was cancelled")
    with pytest.raises(ApprovalClosed):
        yes(approvals, row)
    again = Asking(approvals, question(), nursery)
    await settle()
    assert only(approvals).id != row.id
    again.cancel()


async def test_quorum_needs_distinct_operators(world: World, nursery: trio.Nursery) -> None:
    world.operators |= {str(ALICE.did)}
    approvals = world.approvals()
    asking = Asking(approvals, question(quorum=2), nursery)
    await settle()
    row = only(approvals)
    yes(approvals, row)
    with pytest.raises(ApprovalRefused, match="has already approved"):
        yes(approvals, row)
    await settle()
    assert asking.decision is None
    yes(approvals, row, str(ALICE.did))
    await settle()
    assert asking.decision == Approved(row.id)


async def test_votes_of_non_operators_and_removed_operators_do_not_count(
    world: World, nursery: trio.Nursery
) -> None:
    world.operators |= {str(ALICE.did), str(BOB.did)}
    approvals = world.approvals()
    asking = Asking(approvals, question(quorum=2), nursery)
    await settle()
    row = only(approvals)
    with pytest.raises(Denied):
        yes(approvals, row, str(MALLORY.did))
    yes(approvals, row, str(ALICE.did))
    world.operators.remove(str(ALICE.did))  # before the second vote
    after = yes(approvals, row, str(BOB.did))
    assert after.state is ApprovalState.PENDING
    yes(approvals, row)
    await settle()
    assert asking.decision == Approved(row.id)
    world.operators.remove(str(BOB.did))  # between the approval and its use
    with pytest.raises(PortRefused, match="an operator who approved has since been removed"):
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)


async def test_rolled_back_consume_leaves_approval_usable(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    Asking(approvals, question(), nursery)
    await settle()
    row = yes(approvals, only(approvals))
    with contextlib.suppress(RuntimeError), world.database.transaction():
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
        raise RuntimeError
    approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)


async def test_votes_and_uses_are_synced_to_disk(world: World, nursery: trio.Nursery) -> None:
    approvals = world.approvals()
    syncs = world.database.syncs
    Asking(approvals, question(), nursery)
    await settle()
    assert world.database.syncs == syncs  # a request lost to power failure is made again
    row = yes(approvals, only(approvals))
    assert world.database.syncs == syncs + 1
    with world.database.transaction():
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    assert world.database.syncs == syncs + 2


async def test_ask_vote_and_consume_fail_when_audit_log_is_full(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    world.audit_full = True
    with pytest.raises(AuditUnavailable):
        await approvals.ask(question())
    world.audit_full = False
    Asking(approvals, question(), nursery)
    await settle()
    row = only(approvals)
    world.audit_full = True
    with pytest.raises(AuditUnavailable):
        yes(approvals, row)
    world.audit_full = False
    yes(approvals, row)
    world.audit_full = True
    with pytest.raises(AuditUnavailable):
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    world.audit_full = False
    approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)


async def test_ask_on_full_disk_is_refused_as_unavailable(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    approvals = world.approvals()

    def full(_: Approval, *, quota: str) -> None:
        raise StoreFull("node.db", "disk full")

    monkeypatch.setattr(approvals.table, "save", full)
    with pytest.raises(PortRefused) as refused:
        await approvals.ask(question())
    assert refused.value.code is FaultCode.UNAVAILABLE


async def test_unreadable_row_approves_nothing(world: World, nursery: trio.Nursery) -> None:
    approvals = world.approvals()
    Asking(approvals, question(), nursery)
    await settle()
    row = yes(approvals, only(approvals))
    await settle()
    with world.database.transaction():
        world.database.execute("UPDATE approvals SET record = x'00'")
    with pytest.raises(PortRefused) as refused:
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    assert refused.value.code is FaultCode.APPROVAL_DENIED
    with pytest.raises(PortRefused):
        await approvals.ask(question())
    assert (
        approvals.table.check()
        == [f"approval {row.id} cannot be read: approval: the item ran out of data"]
        or len(approvals.table.check()) == 1
    )
    world.pass_ms(400_000)
    approvals.expire()
    assert approvals.table.next_expiry_ms() is None


def test_unknown_id_is_refused(world: World) -> None:
    approvals = world.approvals()
    with pytest.raises(NotFound):
        approvals.vote("apr-0", HERE, approves=True, subject=None)
    with pytest.raises(PortRefused, match="no such approval"):
        approvals.consume("apr-0", bytes(32), now_ms=0)


async def test_listeners_receive_only_committed_changes(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    told: list[ApprovalState] = []
    approvals.listen(lambda row: told.append(row.state))
    Asking(approvals, question(), nursery)
    await settle()
    row = only(approvals)
    world.audit_full = True
    with pytest.raises(AuditUnavailable):
        yes(approvals, row)
    world.audit_full = False
    yes(approvals, row)
    assert told == [ApprovalState.PENDING, ApprovalState.APPROVED]
    assert replace(row, state=ApprovalState.APPROVED).is_open


async def test_late_approval_does_not_count_after_a_disk_error(
    world: World, autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    approvals = world.approvals()
    async with trio.open_nursery() as nursery:
        asking = Asking(approvals, question(timeout_s=2), nursery)
        await settle()
        row = only(approvals)
        world.pass_ms(2_000)
        with monkeypatch.context() as patch:
            patch.setattr(approvals.table, "save", full_disk)
            await nursery.start(approvals.run)
            await trio.sleep(5)
            assert asking.decision == TimedOut()
            with pytest.raises(StoreFull):
                yes(approvals, row)
        await trio.sleep(5)
        assert approvals.table.open() == []
        nursery.cancel_scope.cancel()


def full_disk(_: Approval, *, quota: str) -> None:
    raise StoreFull("node.db", "disk full")


async def test_deleted_row_times_out_waiting_call(world: World, nursery: trio.Nursery) -> None:
    approvals = world.approvals()
    asking = Asking(approvals, question(), nursery)
    await settle()
    row = only(approvals)
    with world.database.transaction():
        world.database.execute("DELETE FROM approvals")
    approvals._waiting[row.id].set()
    await settle()
    assert asking.decision == TimedOut()


async def test_request_over_agent_limit_is_queued_without_blocking_others(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    for number in range(PENDING_PER_AGENT_MAX):
        Asking(approvals, question(number=number), nursery)
    await settle()
    Asking(approvals, question(number=99), nursery)
    await settle()
    assert approvals.table.last_of_call(question().task_id, 99) is None
    other = Asking(approvals, question(agent="other", number=100), nursery)
    await settle()
    assert other.decision is None
    waiting = Counter(row.subject.agent for row in approvals.table.open())
    assert waiting == {"reader": PENDING_PER_AGENT_MAX, "other": 1}


async def test_queued_requests_advance_in_order_and_pause_after_denial(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    await nursery.start(approvals.run)
    askings = []
    for number in range(PENDING_PER_AGENT_MAX + 3):
        askings.append(Asking(approvals, question(number=number), nursery))
        await settle()

    async def answer(number: int, *, approves: bool) -> int:
        row = approvals.table.last_of_call(question().task_id, number)
        approvals.vote(row.id, HERE, approves=approves, subject=None)
        if approves:
            approvals.consume(row.id, row.subject.hash, now_ms=approvals.now_ms())
        world.pass_ms(1)
        await settle()
        return max(request.number for request in approvals.table.open())

    assert await answer(0, approves=True) == PENDING_PER_AGENT_MAX
    assert await answer(1, approves=False) == PENDING_PER_AGENT_MAX
    assert await answer(2, approves=True) == PENDING_PER_AGENT_MAX + 2
    assert [asking.decision for asking in askings[3:]] == [None] * PENDING_PER_AGENT_MAX


async def test_peer_requests_do_not_displace_owner_requests(
    world: World, nursery: trio.Nursery
) -> None:
    """Otherwise, a peer that can send tasks to an agent could lock its owner out."""
    approvals = world.approvals()
    for number in range(PENDING_PER_AGENT_MAX):
        Asking(approvals, question(number=number), nursery)
    await settle()
    Asking(approvals, question(number=99), nursery)
    await settle()
    assert approvals.table.last_of_call(question().task_id, 99) is None
    asked = question(number=100)
    own = replace(asked, subject=replace(asked.subject, originator=HERE))
    asking = Asking(approvals, own, nursery)
    await settle()
    assert asking.decision is None


async def test_api_client_requests_do_not_displace_owner_requests(
    world: World, nursery: trio.Nursery
) -> None:
    def from_here(number: int, *chain: str) -> Asking:
        asked = question(number=number)
        subject = replace(asked.subject, originator=HERE, chain=chain)
        return Asking(approvals, replace(asked, subject=subject), nursery)

    approvals = world.approvals()
    for number in range(PENDING_PER_AGENT_MAX):
        from_here(number, HERE, f"{HERE}/client.shop")
    await settle()
    own = from_here(100)
    await settle()
    assert own.decision is None


async def test_requests_after_denial_back_off_exponentially(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    number = 0

    async def ask() -> Asking:
        nonlocal number
        number += 1
        asking = Asking(approvals, question(number=number), nursery)
        await settle()
        return asking

    for pause_ms in (2_000, 4_000, 8_000):
        await ask()
        approvals.vote(only(approvals).id, HERE, approves=False, subject=None)
        assert isinstance((await ask()).decision, TooMany)
        world.pass_ms(pause_ms - 1)
        assert isinstance((await ask()).decision, TooMany)
        world.pass_ms(1)
    await ask()
    yes(approvals, only(approvals))
    asking = await ask()
    assert asking.decision is None


async def test_requests_are_refused_after_too_many_withdrawals(
    world: World, nursery: trio.Nursery
) -> None:
    """A peer that sends and cancels tasks must not be able to flood operators."""
    approvals = world.approvals()
    for number in range(WITHDRAWN_MAX):
        asking = Asking(approvals, question(number=number), nursery)
        await settle()
        approvals.withdraw(question().task_id, "cancelled")
        await settle()
        assert isinstance(asking.decision, Withdrawn)
    assert isinstance(await approvals.ask(question(number=99)), TooMany)
    other = Asking(approvals, question(agent="other", number=100), nursery)
    await settle()
    assert other.decision is None
    world.pass_ms(60_000)
    again = Asking(approvals, question(number=101), nursery)
    await settle()
    assert again.decision is None


async def test_table_stays_bounded_under_request_flood(world: World) -> None:
    approvals = world.approvals()
    with trio.CancelScope() as scope:
        scope.cancel()
        for number in range(CLOSED_PER_AGENT_MAX + 200):
            asked = question(number=number, request=b"x" * 5_000)
            with trio.CancelScope(shield=True), trio.move_on_after(0):
                await approvals.ask(asked)
            approvals.withdraw(asked.task_id, "over")
            world.pass_ms(1)
    count = world.database.value("SELECT COUNT(*) FROM approvals")
    assert count <= CLOSED_PER_AGENT_MAX + 1
    size = world.database.value("SELECT SUM(LENGTH(record)) FROM approvals")
    assert size < (CLOSED_PER_AGENT_MAX + 1) * 6_000
    assert not approvals._waiting


async def test_clock_set_back_does_not_extend_approval(world: World, nursery: trio.Nursery) -> None:
    approvals = world.approvals()
    Asking(approvals, question(timeout_s=60), nursery)
    await settle()
    row = yes(approvals, only(approvals))
    world.wall_ms -= 3_600_000
    world.mono_s += 60
    with pytest.raises(PortRefused, match="approval_timeout"):
        approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)


async def test_clock_set_back_during_restart_does_not_revive_request(
    world: World, nursery: trio.Nursery
) -> None:
    approvals = world.approvals()
    asking = Asking(approvals, question(timeout_s=60), nursery)
    await settle()
    row = only(approvals)
    asking.cancel()
    world.pass_ms(60_000)
    approvals.expire()
    world.wall_ms -= 3_600_000
    late = world.approvals()
    with pytest.raises(ApprovalClosed):
        yes(late, row)
    assert await late.ask(question(timeout_s=60)) == TimedOut()


async def test_request_with_wrong_timestamps_is_reissued(
    world: World, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """The caller is still waiting, so one request with correct timestamps must remain."""
    approvals = world.approvals()
    await nursery.start(approvals.run)
    asking = Asking(approvals, question(timeout_s=60), nursery)
    await settle()
    world.wall_ms -= 2 * 24 * 3_600_000
    await trio.sleep(PAUSE_S_MAX + 1)
    row = only(approvals)
    assert (row.asked_ms, row.state) == (world.wall_ms, ApprovalState.PENDING)
    yes(approvals, row)
    await settle()
    assert asking.decision == Approved(row.id)
    approvals.consume(row.id, row.subject.hash, now_ms=world.wall_ms)
    assert world.approvals().table.last_of_call(row.task_id, row.number).id == row.id  # type: ignore[union-attr]


async def test_only_owner_can_approve_deployment(world: World, nursery: trio.Nursery) -> None:
    world.operators.add(str(ALICE.did))
    approvals, asked = world.approvals(), question()
    subject = replace(asked.subject, function="deploy.install")
    asking = Asking(approvals, replace(asked, subject=subject), nursery)
    await settle()
    with pytest.raises(Denied, match="only the owner"):
        yes(approvals, only(approvals), str(ALICE.did))
    row = yes(approvals, only(approvals))
    await settle()
    assert asking.decision == Approved(row.id)
