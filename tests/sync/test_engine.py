"""The sync engine sends only committed data, and reports peers that send invalid messages.

Two engines have real keys and a real database each. A message is a function call.
"""

import pytest

from identity import cbor, envelope
from identity.attestation import seal_revocation
from identity.envelope import Kind
from identity.keys import SigningKey
from sync.clock import Moment
from sync.errors import StoreFull
from sync.journal.messages import Refuse, encode
from sync.messages import ENVELOPE, HELLO, SYNC, pack_hello
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from tests.forging import one_bit_off
from tests.sync.engine_node import ALICE, BOB, NETWORK, NOW, Node


@pytest.fixture
def alice() -> Node:
    node = Node(ALICE)
    node.mesh.link_up(BOB.public_key)
    node.heard.sent.clear()
    return node


def sealed(
    kind: Kind, *, key: SigningKey = BOB, network: str = NETWORK, audience: SigningKey = ALICE
) -> bytes:
    return envelope.seal(
        key,
        kind=kind,
        body=b"\xa0",
        network=network,
        nonce=bytes(16),
        issued_ms=NOW.wall_ms,
        expires_ms=NOW.wall_ms + 1_000,
        audience=audience.public_key,
        in_reply_to=None if kind in (Kind.TASK, Kind.RECEIPT) else bytes(32),
    )[1]


def test_a_link_begins_with_hello() -> None:
    node = Node(ALICE)
    node.mesh.link_up(BOB.public_key)
    assert node.heard.sent[0][:2] == (BOB.public_key, HELLO)


def test_submitted_task_is_stored_and_then_sent(alice: Node) -> None:
    task_id = alice.submit(BOB)
    assert alice.mesh.tasks.views.get(task_id).id == task_id
    assert [kind for _, kind, _ in alice.heard.sent] == [ENVELOPE]


def test_receipt_waits_for_room_on_full_link(alice: Node) -> None:
    bob = Node(BOB)
    bob.mesh.link_up(ALICE.public_key)
    bob.heard.sent.clear()
    bob.heard.takes = False
    task_id = alice.submit(BOB)
    bob.mesh.message(ALICE.public_key, ENVELOPE, alice.heard.sent[0][2])
    bob.mesh._clock = lambda: Moment(NOW.mono_s + 1, NOW.wall_ms)
    bob.mesh.flush()
    bob.heard.takes = True
    bob.mesh.link_room(ALICE.public_key)
    ((_, kind, receipt),) = bob.heard.sent
    alice.mesh.message(BOB.public_key, kind, receipt)
    assert alice.mesh.tasks.views.get(task_id).step > 0


def test_failed_transaction_sends_nothing_and_stores_nothing(alice: Node) -> None:
    """Promise 3: anything that a crash or full storage rolls back was never sent."""
    with pytest.raises(StoreFull):
        alice.submit_on_a_full_disk(BOB)
    assert alice.heard.sent == []
    assert alice.mesh.tasks.views.ledger(BOB.public_key).sent == 0


def test_after_a_failed_transaction_the_next_one_works(alice: Node) -> None:
    with pytest.raises(StoreFull), alice.mesh.transaction():
        raise StoreFull("node.db", "disk full")
    alice.submit(BOB)
    assert [kind for _, kind, _ in alice.heard.sent] == [ENVELOPE]


def test_nested_failure_discards_only_its_own_messages(alice: Node) -> None:
    with alice.mesh.transaction():
        order = NewTask(peer=BOB.public_key, agent="echo", parts=text_parts("kept"))
        alice.mesh.after_commit(alice.mesh.tasks.submit(order, NOW)[1])
        with pytest.raises(StoreFull):
            alice.submit_on_a_full_disk(BOB)
    assert len(alice.heard.sent) == 1
    assert alice.mesh.tasks.views.ledger(BOB.public_key).sent == 1


def test_task_and_result_round_trip_between_two_engines(alice: Node) -> None:
    from sync.tasks.events import AgentReady, AttemptEnded
    from sync.tasks.messages import Completed

    bob = Node(BOB)
    bob.mesh.handle_task_event(AgentReady("echo"))
    bob.mesh.link_up(ALICE.public_key)
    task_id = alice.submit(BOB)
    for _, kind, body in alice.heard.sent:
        bob.mesh.message(ALICE.public_key, kind, body)
    assert bob.heard.started == [task_id]
    bob.mesh.handle_task_event(AttemptEnded(task_id, Completed(text_parts("world"))))
    bob.mesh.flush()
    for _, kind, body in bob.heard.sent:
        if kind == ENVELOPE:
            alice.mesh.message(BOB.public_key, kind, body)
    assert alice.mesh.tasks.views.get(task_id).is_ended


@pytest.mark.parametrize("body", [b"", b"\x00", b"\xd2\x84", bytes(100)])
def test_malformed_message_counts_against_the_peer(alice: Node, body: bytes) -> None:
    for kind in (ENVELOPE, SYNC, HELLO):
        alice.heard.misdeeds.clear()
        alice.mesh.message(BOB.public_key, kind, body)
        assert alice.heard.misdeeds == [(BOB.public_key, False)]


def test_unknown_message_type_is_ignored(alice: Node) -> None:
    alice.mesh.message(BOB.public_key, 0x2F, b"whatever")
    assert alice.heard.misdeeds == []


def test_forged_signature_is_distinguished_from_malformed_data(alice: Node) -> None:
    alice.mesh.message(BOB.public_key, ENVELOPE, sealed(Kind.TASK, network="other"))
    assert alice.heard.misdeeds == [(BOB.public_key, True)]


@pytest.mark.parametrize("kind", [Kind.TASK, Kind.RECEIPT, Kind.PROGRESS, Kind.RESULT, Kind.CANCEL])
def test_envelope_of_another_author_is_refused(alice: Node, kind: Kind) -> None:
    """A trusted peer cannot deliver another node's task, result or receipt."""
    mallory = SigningKey.from_seed(b"x" * 32)
    alice.mesh.message(BOB.public_key, ENVELOPE, sealed(kind, key=mallory))
    assert alice.heard.misdeeds == [(BOB.public_key, False)]


def test_a_checkpoint_outside_a_session_is_refused(alice: Node) -> None:
    data = envelope.seal(
        BOB,
        kind=Kind.CHECKPOINT,
        body=b"\xa0",
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=NOW.wall_ms,
    )[1]
    alice.mesh.message(BOB.public_key, ENVELOPE, data)
    assert alice.heard.misdeeds == [(BOB.public_key, False)]


def test_any_peer_may_forward_a_revocation(alice: Node) -> None:
    lost = SigningKey.from_seed(b"l" * 32)
    data = seal_revocation(lost, network=NETWORK, nonce=bytes(16), issued_ms=1)
    alice.mesh.message(BOB.public_key, ENVELOPE, data)
    assert alice.heard.revocations == [lost.public_key]


@pytest.mark.parametrize("kind", [Kind.APPROVAL_REQUEST, Kind.APPROVAL])
def test_only_verified_approval_messages_are_delivered(alice: Node, kind: Kind) -> None:
    good = sealed(kind)
    alice.mesh.message(BOB.public_key, ENVELOPE, good)
    assert alice.heard.for_people_heard == [(BOB.public_key, b"\xa0")]
    carol = SigningKey.from_seed(b"c" * 32)
    alice.mesh.message(carol.public_key, ENVELOPE, good)
    alice.mesh.message(BOB.public_key, ENVELOPE, one_bit_off(good))
    alice.mesh.message(BOB.public_key, ENVELOPE, sealed(kind, audience=carol))
    assert len(alice.heard.for_people_heard) == 1
    assert alice.heard.misdeeds == [(carol.public_key, False), (BOB.public_key, True)]
    assert len(alice.heard.refusals) == 1


def test_an_expired_envelope_is_refused_and_the_link_kept(alice: Node) -> None:
    data = envelope.seal(
        BOB,
        kind=Kind.TASK,
        body=b"\xa0",
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=NOW.wall_ms - 2_000,
        expires_ms=NOW.wall_ms - 1_000,
        audience=ALICE.public_key,
    )[1]
    alice.mesh.message(BOB.public_key, ENVELOPE, data)
    assert (alice.heard.misdeeds, len(alice.heard.refusals)) == ([], 1)


def test_a_full_link_is_tried_again(alice: Node) -> None:
    alice.heard.takes = False
    alice.submit(BOB)
    alice.heard.takes = True
    alice.mesh.link_room(BOB.public_key)
    assert any(kind == ENVELOPE for _, kind, _ in alice.heard.sent)


def test_hello_with_unknown_fields_is_accepted(alice: Node) -> None:
    body = cbor.dumps({1: bytes(16), 2: "newer"})
    alice.mesh.message(BOB.public_key, HELLO, body)
    alice.mesh.message(BOB.public_key, HELLO, pack_hello(b"e" * 16))
    assert alice.heard.misdeeds == []


def test_messages_after_an_invalid_one_are_ignored(alice: Node) -> None:
    """Promise 4: nothing more is processed for a banned peer, even from the same record."""
    bob = Node(BOB)
    bob.mesh.link_up(ALICE.public_key)
    bob.submit(ALICE)
    *_, (_, _, task) = bob.heard.sent
    alice.mesh.messages(BOB.public_key, [(HELLO, b"\xa0"), (ENVELOPE, task)])
    assert alice.heard.misdeeds == [(BOB.public_key, False)]
    assert alice.database.value("SELECT count(*) FROM tasks_received") == 0


def test_messages_after_a_malformed_sync_message_are_ignored(alice: Node) -> None:
    alice.mesh.messages(BOB.public_key, [(SYNC, b"\xff"), (SYNC, b"\xff")])
    assert alice.heard.misdeeds == [(BOB.public_key, False)]


def test_message_batch_stops_when_its_time_is_up(alice: Node) -> None:
    """Some messages are costly for their size, so a full record would block the event loop."""
    syncs = [(SYNC, encode(Refuse("notes", bytes(32))))] * 3
    assert alice.mesh.messages(BOB.public_key, syncs, is_late=lambda: True) == 1
    assert alice.mesh.messages(BOB.public_key, syncs) == 3
    # Reading an envelope may have an effect, so none is read twice.
    questions = [(ENVELOPE, sealed(Kind.APPROVAL_REQUEST))] * 3
    assert alice.mesh.messages(BOB.public_key, questions, is_late=lambda: True) == 1
    assert len(alice.heard.for_people_heard) == 1
