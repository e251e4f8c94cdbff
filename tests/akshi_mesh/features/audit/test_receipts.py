"""Both logs hold each task's signed result and receipt, and record missing signatures."""

import hashlib

import pytest

from akshi_mesh.features.audit import receipts
from akshi_mesh.features.audit.receipts import (
    AGREED,
    CONTRADICTED,
    LATE,
    OPEN,
    HeldReceipts,
    of_task,
    one,
)
from identity.envelope import Kind, open_envelope
from sync.errors import StoreFull
from sync.tasks.messages import JsonBody
from sync.tasks.states import TaskState
from tests.akshi_mesh.features.audit.signing_nodes import SigningNode, done, signing_pair
from tests.sync.task_nodes import NETWORK, START_MS, arrived, deliver, linked, pass_time, unlinked

HOUR_S = 3_600.0


def held(node: SigningNode, task_id: bytes) -> HeldReceipts:
    (found,) = of_task(node.db, task_id)
    return found


def test_both_logs_hold_matching_signed_result_and_receipt() -> None:
    ann, bob = signing_pair()
    task_id = done(ann, bob)
    theirs, ours = held(bob, task_id), held(ann, task_id)
    assert (ours.asked, theirs.asked) == (True, False)
    assert (ours.status, theirs.status) == (AGREED, AGREED)
    for field in ("request", "answer", "state", "result_id", "result", "receipt_id", "receipt"):
        assert getattr(ours, field) == getattr(theirs, field), field
    result = open_envelope(ours.result, network=NETWORK, me=ann.me, now_ms=START_MS)
    receipt = open_envelope(ours.receipt, network=NETWORK, me=bob.me, now_ms=START_MS)
    assert (result.author, result.in_reply_to, result.id) == (bob.me, task_id, ours.result_id)
    assert (receipt.author, receipt.kind, receipt.id) == (ann.me, Kind.RECEIPT, ours.receipt_id)
    for node, role in ((ann, "asked"), (bob, "did")):
        (leaf,) = node.leaves
        assert (leaf.event.value, leaf.code, leaf.task_id) == ("receipt", "completed", task_id)
        assert leaf.fact("role") == role
        assert leaf.fact("result") == ours.result_id.hex()
        assert leaf.fact("answer") == hashlib.sha256(result.body).hexdigest()


def test_task_to_self_records_no_receipt() -> None:
    ann, bob = signing_pair()
    task_id = bob.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    deliver(ann, bob)
    assert of_task(bob.db, task_id) == []
    assert bob.leaves == []


def test_lost_receipt_is_resent_after_next_offer() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    for send in bob.wire:
        ann.receive(bob, send.data)
    bob.wire.clear()
    ann.clock.mono_s += 0.1
    ann.wake()
    ann.wire.clear()  # the receipt is lost
    assert (held(ann, task_id).status, held(bob, task_id).status) == (AGREED, OPEN)
    pass_time(10, ann, bob)
    assert held(bob, task_id).status == AGREED
    assert [leaf.event.value for leaf in bob.leaves] == ["receipt"]


def test_missing_signature_is_recorded_after_an_hour() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    unlinked(ann, bob)
    bob.clock.mono_s += HOUR_S - 1
    assert not bob.receipts.turn()
    assert bob.leaves == []
    bob.clock.mono_s += 2
    assert not bob.receipts.turn()
    assert not bob.receipts.turn()
    (leaf,) = bob.leaves
    assert (leaf.event.value, leaf.detail) == ("uncountersigned", "no receipt came")
    assert held(bob, task_id).status == LATE
    linked(ann, bob)
    pass_time(10, ann, bob)
    assert [leaf.event.value for leaf in bob.leaves] == ["uncountersigned", "receipt"]
    assert held(bob, task_id).status == AGREED


def test_missing_result_is_recorded() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob, expires_ms=ann.clock.now.wall_ms + 60_000)
    pass_time(1, ann, bob)
    unlinked(ann, bob)
    ann.clock.mono_s += 2 * HOUR_S
    ann.wake()
    (leaf,) = ann.leaves
    assert (leaf.event.value, leaf.code, leaf.detail) == (
        "uncountersigned",
        "unknown",
        "no result came",
    )
    assert held(ann, task_id).status == LATE


def test_conflicting_result_is_recorded_once_as_evidence() -> None:
    ann, bob = signing_pair()
    task_id = done(ann, bob)
    before = held(ann, task_id)
    text = ann.store.sent.get(task_id).result  # type: ignore[union-attr]
    for words in ("other words", "and others"):
        forged = JsonBody(text.replace("done", words)).encode()  # type: ignore[union-attr]
        ann.handle(arrived(bob, ann, Kind.RESULT, forged, task_id))
    after = held(ann, task_id)
    assert after.status == CONTRADICTED
    assert (after.result, after.receipt) == (before.result, before.receipt)
    other = open_envelope(after.other, network=NETWORK, me=ann.me, now_ms=START_MS)
    assert (other.author, other.in_reply_to) == (bob.me, task_id)
    assert b"other words" in other.body
    assert [leaf.event.value for leaf in ann.leaves] == ["receipt", "contradicted"]
    assert ann.leaves[1].fact("other") == hashlib.sha256(after.other).hexdigest()


def test_duplicate_result_changes_nothing() -> None:
    ann, bob = signing_pair()
    task_id = done(ann, bob)
    text = ann.store.sent.get(task_id).result  # type: ignore[union-attr]
    ann.handle(arrived(bob, ann, Kind.RESULT, JsonBody(text).encode(), task_id))  # type: ignore[arg-type]
    ann.clock.mono_s += 1
    ann.wake()
    assert held(ann, task_id).status == AGREED
    assert len(ann.leaves) == 1


def test_receipt_is_not_sent_without_its_record(monkeypatch: pytest.MonkeyPatch) -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    for send in bob.wire:
        ann.receive(bob, send.data)
    bob.wire.clear()

    def full(row: object, *, fsync: bool) -> None:
        raise StoreFull("node.db", "full")

    monkeypatch.setattr(ann.audit, "_append", full)
    ann.clock.mono_s += 0.1
    with pytest.raises(StoreFull):
        ann.wake()
    assert [send for send in ann.wire if send.id is None] == []
    assert held(ann, task_id).status == OPEN


def test_stored_receipts_are_limited_in_number_and_age(monkeypatch: pytest.MonkeyPatch) -> None:
    ann, bob = signing_pair()
    first = done(ann, bob, "first")
    ann.clock.mono_s += 10
    second = done(ann, bob, "second")
    at_ms = held(ann, second).at_ms
    ann.receipts.prune(at_ms)
    assert one(ann.db, bob.me, first, asked=True) is None
    assert held(ann, second).status == AGREED
    monkeypatch.setattr(receipts, "ROWS_MAX", 1)
    bob.receipts.prune(0)
    assert of_task(bob.db, first) == []
    assert held(bob, second).status == AGREED
    for _ in range(3):
        done(ann, bob, "more")
    monkeypatch.setattr(receipts, "ROWS_MAX", 1_000)
    with monkeypatch.context() as lowered:
        lowered.setattr(receipts, "BYTES_MAX", 10)
        bob.receipts.prune(0)
    assert bob.db.value("SELECT count(*) FROM audit_receipts") == 3
    monkeypatch.setattr(receipts, "UNSEALED_MAX", 1)
    ann.receipts._unsealed.update({b"a": b"x", b"b": b"y"})
    done(ann, bob, "again")
    assert ann.leaves[-1].event.value == "receipt"


def test_receipt_with_an_old_date_lasts_as_long_as_the_one_before_it() -> None:
    ann, bob = signing_pair()
    at_ms = held(ann, done(ann, bob, "first")).at_ms
    second = done(ann, bob, "second")
    with ann.db.transaction():
        ann.db.execute("UPDATE audit_receipts SET at_ms = 1 WHERE task_id = ?", (second,))
    ann.receipts.prune(at_ms)
    assert of_task(ann.db, second)
    ann.receipts.prune(at_ms + 1)
    assert not of_task(ann.db, second)


def test_stored_envelopes_stay_within_byte_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each row holds a copy of its receipt, which a peer can make 60 KB long."""
    monkeypatch.setattr(receipts, "BYTES_MAX", 5_000)
    monkeypatch.setattr(receipts, "FREED_AT_ONCE", 1)
    ann, bob = signing_pair()
    size = "SELECT sum(length(result) + length(receipt)) FROM audit_receipts"
    for _ in range(20):
        task_id = done(ann, bob)
        for node in (ann, bob):
            assert node.db.value(size) <= receipts.BYTES_MAX
            assert held(node, task_id).status == AGREED
    assert bob.db.value(size) > receipts.BYTES_MAX / 2


def test_receipt_for_other_envelope_id_does_not_countersign_result() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    before = held(bob, task_id)
    offered = bob.store.outbox.get(ann.me, 1)
    assert offered is not None
    result = open_envelope(before.result, network=NETWORK, me=ann.me, now_ms=START_MS)
    bob.receipts.results_acknowledged([offered._replace(id=b"x" * 32)], result)
    assert held(bob, task_id).status == OPEN
    bob.receipts.results_acknowledged([offered], result)
    assert held(bob, task_id).status == AGREED


def test_resealed_result_replaces_only_unsigned_one() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    task, offered = bob.store.received.get(task_id), bob.store.outbox.get(ann.me, 1)
    assert task is not None
    assert offered is not None
    result = open_envelope(offered.data, network=NETWORK, me=ann.me, now_ms=START_MS)
    bob.receipts.result_offered(
        task, offered._replace(id=b"x" * 32), result.body, TaskState.COMPLETED
    )
    assert held(bob, task_id).result_id == b"x" * 32
    bob.receipts.result_offered(task, offered, result.body, TaskState.COMPLETED)
    bob.receipts.results_acknowledged([offered], result)
    signed = held(bob, task_id)
    bob.receipts.result_offered(
        task, offered._replace(id=b"x" * 32), result.body, TaskState.COMPLETED
    )
    bob.receipts.results_acknowledged([offered], result)
    assert held(bob, task_id) == signed
    assert [leaf.event.value for leaf in bob.leaves] == ["receipt"]


def test_late_result_is_stored_and_countersigned() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    task = ann.store.sent.get(task_id)
    assert task is not None
    ann.receipts.result_missed(task)
    assert held(ann, task_id).status == LATE
    deliver(ann, bob)
    ann.clock.mono_s += 0.1
    ann.wake()
    deliver(ann, bob)
    assert held(ann, task_id).status == held(bob, task_id).status == AGREED
    assert held(ann, task_id).result == held(bob, task_id).result


def test_contradiction_stays_after_a_receipt() -> None:
    ann, bob = signing_pair()
    task_id = ann.submit(bob)
    deliver(ann, bob)
    bob.finish_all()
    offered = bob.store.outbox.get(ann.me, 1)
    assert offered is not None
    ann.receive(bob, offered.data)
    forged = JsonBody(ann.store.sent.get(task_id).result.replace("done", "other")).encode()  # type: ignore[union-attr]
    ann.handle(arrived(bob, ann, Kind.RESULT, forged, task_id))
    ann.clock.mono_s += 0.1
    ann.wake()
    assert held(ann, task_id).status == CONTRADICTED
    assert [leaf.event.value for leaf in ann.leaves] == ["contradicted"]
