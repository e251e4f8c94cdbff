"""A hostile peer that may sync can only waste its own bandwidth."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor
from sync import merkle
from sync.errors import JournalError
from sync.journal.entry import (
    BATCH_BYTES_MAX,
    BATCH_ENTRIES_MAX,
    SIZE_MAX,
    Checkpoint,
    Entry,
    LogName,
)
from sync.journal.fork_search import SEARCHES_MAX, ForkSearch
from sync.journal.link import LOOK_ROWS, LOOKED_MAX, PROBES_MAX
from sync.journal.messages import (
    ATTESTATION_BYTES_MAX,
    ROWS_MAX,
    SIGNED_BYTES_MAX,
    Digest,
    Entries,
    Have,
    Leaf,
    Message,
    Misbehaved,
    Names,
    Probe,
    Received,
    Row,
    SendSync,
    encode,
    parse,
)
from sync.journal.wants import ASKED_MAX
from sync.merkle import Frontier
from sync.messages import LinkUp
from tests.forging import one_bit_off
from tests.sync.journal_mesh import NETWORK, Mesh, Node

pytestmark = pytest.mark.slow(first=True)


def linked() -> tuple[Mesh, Node, Node]:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.write(one, "one")
    mesh.now_s += 0.01
    mesh.write(two, "two")
    mesh.settle(1)
    return mesh, one, two


def tell(mesh: Mesh, target: Node, source: Node, message: Message | bytes) -> list[Any]:
    body = message if type(message) is bytes else encode(message)
    return target.handle(Received(source.id, body), mesh.now)


@given(st.data())
def test_corrupted_message_stores_no_false_entry(data: st.DataObject) -> None:
    mesh, one, two = linked()
    mesh.write(one, "last")
    body = data.draw(st.sampled_from([body for source, _, body in mesh.sent if source == one.id]))
    at = data.draw(st.integers(0, len(body) - 1))
    changed = body[:at] + data.draw(st.binary(min_size=1, max_size=2)) + body[at + 1 :]
    mesh.queue.clear()
    tell(mesh, two, one, changed)
    assert set(two.texts(mesh.now)) <= {"one", "two", "last"}
    assert two.view.counts("notes")["frozen"] == 0
    two.effects.clear()
    mesh.settle(30)
    mesh.cut_all()
    mesh.connect_all()
    mesh.settle(30)
    mesh.assert_converged()


@given(st.binary(max_size=100))
def test_arbitrary_bytes_do_not_change_the_database(body: bytes) -> None:
    mesh, one, two = linked()
    before = two.database.image()
    effects = tell(mesh, two, one, body)
    assert two.database.image() == before
    assert all(isinstance(effect, Misbehaved | SendSync) for effect in effects)


def test_every_changed_field_of_entries_is_refused() -> None:
    mesh, one, two = linked()
    effects = one.write("new", mesh.now)
    (send,) = [effect for effect in effects if isinstance(effect, SendSync)]
    message = parse(send.body)
    assert isinstance(message, Entries)
    entry = Entry.parse(message.entries[0])
    stranger = LogName("notes", two.id, bytes(16)).id
    assert message.checkpoint is not None
    wrong: list[Message] = [
        replace(message, log=stranger),
        replace(message, entries=()),
        replace(message, entries=message.entries * 2),
        replace(message, start=0),
        replace(message, start=message.start + 1),
        replace(message, checkpoint=one_bit_off(message.checkpoint)),
        replace(message, checkpoint=b"\xa0"),
        replace(message, proof=message.checkpoint, checkpoint=None),
        replace(message, attestation=message.checkpoint),
    ]
    for field, value in {
        "time": 1,
        "nonce": bytes(16),
        "tag": "",
        "text": "",
        "originator": "",
    }.items():
        changed = replace(entry, **{field: value})  # type: ignore[arg-type]
        wrong.append(replace(message, entries=(changed.encode(),)))
    for case in wrong:
        tell(mesh, two, one, encode(case))
        assert two.texts(mesh.now) == ["one", "two"], case
    tell(mesh, two, one, send.body)
    assert two.texts(mesh.now) == ["one", "two", "new"]


def test_signed_invalid_entry_affects_only_its_own_log() -> None:
    mesh, one, two = linked()
    nonsense = cbor.dumps({1: "not an entry"})
    name = LogName("notes", one.id, b"\x01" * 16)
    leaf = merkle.leaf_hash(nonsense)
    signed = Checkpoint(name, 1, leaf).sealed(one.author, mesh.now)
    effects = tell(mesh, two, one, Entries(name.id, 0, (nonsense,), signed.raw, None, None))
    assert [type(effect) for effect in effects] == [Misbehaved]
    mesh.write(one, "still good")
    mesh.settle(1)
    assert two.texts(mesh.now) == ["one", "two", "still good"]


def test_invented_sizes_cause_few_requests() -> None:
    mesh, one, two = linked()
    rows = tuple(Row(number.to_bytes(16), 1 << 40, bytes(8)) for number in range(1_000))
    effects = tell(mesh, two, one, Have(rows, None))
    assert len([effect for effect in effects if isinstance(effect, SendSync)]) == ASKED_MAX
    mesh.queue.clear()
    mesh.settle(30)
    mesh.write(one, "good")
    mesh.settle(1)
    assert "good" in two.texts(mesh.now)


def test_a_private_log_is_answered_like_one_that_does_not_exist() -> None:
    """A log's id is a hash of its journal's name, which a peer can guess."""

    def answers(*, exists: bool) -> list[Any]:
        mesh, one, two = linked()
        two.policy.barred.add((one.id, "layoffs"))
        guess = LogName("layoffs", two.id, two.run).id
        if exists:
            two.write("private", mesh.now, journal="layoffs")
            assert two.store.log(guess) is not None
        have = Have((Row(guess, 5, bytes(8)),), None)
        entries = Entries(guess, 0, (b"x",), b"no checkpoint", None, None)
        return [tell(mesh, two, one, message) for message in (have, entries)]

    assert answers(exists=True) == answers(exists=False)


def test_unrequested_leaves_are_ignored() -> None:
    mesh, one, two = linked()
    log = next(log for log in two.view.logs("notes") if log.author == one.id)
    held = two.store.log(log.log)
    assert held is not None
    over = two.store.checkpoint_over(held, 0)
    assert over is not None
    assert tell(mesh, two, one, Leaf(over.raw, 0, bytes(32), ())) == []
    answers = [tell(mesh, two, one, Probe(log.log, 0)) for _ in range(PROBES_MAX + 20)]
    assert sum(map(len, answers)) == PROBES_MAX
    assert tell(mesh, two, one, Probe(log.log, 7)) == []


def test_leaf_with_invalid_inclusion_proof_is_misbehavior() -> None:
    mesh, one, two = linked()
    log = next(log for log in two.view.logs("notes") if log.author == one.id)
    held = two.store.log(log.log)
    assert held is not None
    over = two.store.checkpoint_over(held, 0)
    assert over is not None
    row = Row(log.log, 1, b"\x00" * 8)
    (probe,) = [parse(effect.body) for effect in tell(mesh, two, one, Have((row,), None))]
    assert probe == Probe(log.log, 0)
    (effect,) = tell(mesh, two, one, Leaf(over.raw, 0, bytes(32), ()))
    assert isinstance(effect, Misbehaved)


def test_journal_names_are_bounded_and_barred_peer_learns_nothing() -> None:
    mesh, one, two = linked()
    two.policy.barred.add((one.id, "secret"))
    tell(mesh, two, one, Names(("notes", "secret")))
    mesh.perform(two, two.write("hidden", mesh.now, journal="secret"))
    assert not any(b"secret" in body for source, _, body in mesh.sent if source == two.id)
    many = cbor.dumps({0: 0, 1: [f"n{number}" for number in range(129)]})
    assert isinstance(tell(mesh, two, one, many)[0], Misbehaved)


@pytest.mark.parametrize(
    "message",
    [Digest(bytes(32)), Names(("notes",)), Have((), (bytes(16), b"\xff" * 16))],
    ids=["digest", "names", "have"],
)
def test_full_comparisons_are_limited(message: Message, monkeypatch: pytest.MonkeyPatch) -> None:
    mesh, one, two = linked()
    looks = 0
    rows_within = two.engine._sharing.rows_within

    def counted(*bounds: Any) -> Any:
        nonlocal looks
        looks += 1
        return rows_within(*bounds)

    monkeypatch.setattr(two.engine._sharing, "rows_within", counted)
    answers = [tell(mesh, two, one, message) for _ in range(2_000)]
    most = LOOKED_MAX // LOOK_ROWS + 1
    assert looks <= most
    assert sum(map(bool, answers)) <= most
    mesh.write(one, "later")
    mesh.settle(30)
    mesh.assert_converged()
    assert tell(mesh, two, one, message), "heard again in the next period"


def test_additional_journal_names_are_handled_later() -> None:
    mesh, one, two = linked()
    for _ in range(2_000):
        tell(mesh, two, one, Digest(bytes(32)))
    tell(mesh, two, one, Names(("diary", "notes")))
    two.write("private no more", mesh.now, journal="diary")
    mesh.settle(30)
    assert one.texts(mesh.now, "diary") == ["private no more"]


def test_new_log_is_not_accepted_from_peer_not_sharing_its_journal() -> None:
    mesh, one, two = linked()
    tell(mesh, two, one, Names(("notes",)))
    before = two.view.journals()
    tell(mesh, two, one, Names(()))
    effects = one.write("smuggled", mesh.now, journal="diary")
    bodies = [effect.body for effect in effects if isinstance(effect, SendSync)]
    log = one.store.own_log("diary", one.id, one.run)
    assert log is not None
    stretch = one.store.stretch(log, 0)
    assert stretch is not None
    entries = Entries(log.id, 0, stretch.entries, stretch.checkpoint, None, None)
    for body in (*bodies, encode(entries)):
        tell(mesh, two, one, body)
    assert two.view.journals() == before


def test_largest_entries_with_proof_and_attestation_fit_one_message() -> None:
    """Otherwise a peer's long attestation would crash this node when it forwards the entries."""
    entry = BATCH_BYTES_MAX // BATCH_ENTRIES_MAX
    fullest = Entries(
        bytes(16),
        SIZE_MAX - BATCH_ENTRIES_MAX,
        tuple(bytes(entry) for _ in range(BATCH_ENTRIES_MAX)),
        None,
        bytes(SIGNED_BYTES_MAX),
        bytes(ATTESTATION_BYTES_MAX),
    )
    assert parse(encode(fullest)) == fullest


def test_too_long_attestation_is_malformed() -> None:
    longer = Entries(bytes(16), 0, (b"x",), b"c", None, bytes(ATTESTATION_BYTES_MAX + 1))
    with pytest.raises(JournalError, match="2048"):
        parse(encode(longer))


@pytest.mark.parametrize("shares", [True, False])
def test_peers_announcing_endless_logs_do_not_starve_other_peers(shares: bool) -> None:
    """Keys are free to create, and a node only requests a few logs at a time."""
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.write(one, "one")
    liars = [bytes([number]) * 32 for number in range(100, 110)]

    def flood() -> None:
        for liar in liars:
            for _ in range(2):
                rows = sorted(Row(mesh.random.randbytes(16), 1, bytes(8)) for _ in range(ROWS_MAX))
                two.handle(Received(liar, encode(Have(tuple(rows), None))), mesh.now)

    for liar in liars:
        two.handle(LinkUp(liar), mesh.now)
        if shares:
            two.handle(Received(liar, encode(Names(("notes",)))), mesh.now)
    flood()
    mesh.connect_all()
    for _ in range(10):
        flood()
        mesh.settle(1)
    assert two.texts(mesh.now) == ["one"]


def test_one_peer_can_use_only_half_of_the_free_fork_searches() -> None:
    """Otherwise an author could keep a node from finding the proof of its own fork."""
    store = Mesh(1).nodes[0].store
    search = ForkSearch(store, network=NETWORK)
    logs = [
        store.create(LogName("notes", bytes(32), number.to_bytes(16)), None, None)
        for number in range(SEARCHES_MAX)
    ]
    for peer, most in ((b"liar", SEARCHES_MAX // 2), (b"other", SEARCHES_MAX // 4)):
        begun = [search.begin(peer, log, size=1, accuses=False, now_s=0) for log in logs]
        assert sum(probe is not None for probe in begun) == most


def test_forwarder_is_not_blamed_for_junk_entries_from_another_peer() -> None:
    """A node only needs a message's new entries, so it checks and forwards only those."""
    mesh = Mesh(3)
    one, two, liar = mesh.nodes
    mesh.connect(one, liar)
    mesh.connect(one, two)
    mesh.settle(1)
    log, edge = LogName("notes", liar.id, b"\x01" * 16), Frontier()
    entries = [
        Entry(number, bytes([number]) * 16, "", "", f"{number}").encode() for number in range(4)
    ]
    for size, entry in enumerate(entries, 1):
        edge = edge.extended([merkle.leaf_hash(entry)])
        head = Checkpoint(log, size, edge.root).sealed(liar.author, mesh.now)
        said = (*[b"junk"] * (size - 1), entry)
        message = Entries(log.id, 0, said, head.raw)
        mesh.perform(one, one.handle(Received(liar.id, encode(message)), mesh.now))
        if size < 4:  # a full link loses a message, and reconciliation makes up for it
            mesh.queue.clear()
    mesh.settle(30)
    assert two.texts(mesh.now) == one.texts(mesh.now) == ["0", "1", "2", "3"]
    assert not [e for node in (one, two) for e in node.effects if isinstance(e, Misbehaved)]
