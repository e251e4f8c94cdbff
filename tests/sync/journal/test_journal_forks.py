"""An author that signs two histories is frozen with proof, at the same entry on every node."""

import time

import pytest

from sync.clock import Moment
from sync.journal.check import check_journals
from sync.journal.entry import Branch, Checkpoint, Entry, ForkProof, LogName, Previous
from sync.journal.messages import Entries, ForkFound, Misbehaved, Names, Received, encode
from sync.journal.tables.rows import Batch
from sync.merkle import Frontier, leaf_hash
from sync.messages import LinkUp
from tests.sync.journal.forks import forked
from tests.sync.journal_mesh import NETWORK, Mesh, Node

pytestmark = pytest.mark.slow("long")


def fork_indices(mesh: Mesh) -> list[list[int | None]]:
    return [[log.frozen_at for log in node.view.logs("notes")] for node in mesh.nodes]


@pytest.mark.parametrize(
    ("common", "ones", "twos"),
    [(0, 1, 1), (0, 1, 2), (5, 1, 1), (5, 3, 1), (5, 1, 7), (300, 40, 2), (255, 300, 600)],
)
def test_a_forked_author_is_frozen_at_the_same_entry_everywhere(
    common: int, ones: int, twos: int
) -> None:
    mesh = Mesh(3)
    _, _, author = forked(mesh, common=common, ones=ones, twos=twos)
    mesh.connect_all()
    mesh.settle(40)
    assert fork_indices(mesh) == [[common]] * 3
    mesh.assert_converged()
    for node in mesh.nodes:
        assert node.texts(mesh.now) == [f"common {number}" for number in range(common)]
        assert ForkFound(author, "notes", mesh.nodes[0].run, common) in node.effects
        assert not any(isinstance(effect, Misbehaved) for effect in node.effects)


def test_a_later_log_of_a_forked_author_is_hidden_until_the_operator_accepts() -> None:
    mesh = Mesh(3)
    one, _, author = forked(mesh, common=2, ones=2, twos=2)
    mesh.connect_all()
    mesh.settle(40)
    one.start(mesh.now)
    mesh.cut_all()
    mesh.connect_all()
    mesh.write(one, "after the fork")
    mesh.settle(40)
    mesh.assert_converged()
    third = mesh.nodes[2]
    assert third.texts(mesh.now) == ["common 0", "common 1"]
    assert third.view.counts("notes")["hidden"] == 1
    with third.database.transaction():
        third.engine.accept_fork(author)
    assert third.texts(mesh.now) == ["common 0", "common 1", "after the fork"]


def test_a_log_from_before_the_fork_stays_in_the_view() -> None:
    mesh = Mesh(3)
    one = mesh.nodes[0]
    mesh.write(one, "first run")
    one.start(mesh.now)
    forked(mesh, common=1, ones=1, twos=1)
    mesh.connect_all()
    mesh.settle(40)
    mesh.assert_converged()
    assert mesh.nodes[2].texts(mesh.now) == ["first run", "common 0"]


def test_three_histories_freeze_at_their_first_difference() -> None:
    mesh = Mesh(4)
    one, two, third = mesh.nodes[:3]
    for number in range(3):
        mesh.now_s += 0.01
        mesh.write(one, f"common {number}")
    third.become(one.key, one.database.image(), one.run, mesh.now)
    for number in range(6):
        mesh.now_s += 0.01
        mesh.write(third, f"third {number}", author=one.id)
    # Nodes one and two share those three entries and two more.
    forked(mesh, common=2, ones=3, twos=4)
    mesh.connect(one, two)
    mesh.settle(30)
    assert fork_indices(mesh)[:2] == [[5], [5]]
    mesh.connect_all()
    mesh.settle(60)
    assert fork_indices(mesh) == [[3]] * 4
    mesh.assert_converged()


def test_a_forked_author_opens_another_log_in_the_same_run() -> None:
    mesh = Mesh(2)
    one, *_ = forked(mesh, common=1, ones=1, twos=1)
    mesh.connect_all()
    mesh.settle(30)
    mesh.write(one, "goes on")
    mesh.settle(30)
    mesh.assert_converged()
    epochs = {log.epoch for log in one.view.logs("notes")}
    assert len(epochs) == 2


def test_log_forked_at_first_entry_is_reported_to_later_peers() -> None:
    """Only the proof can be fetched. Without it, the author's later logs would be shown."""
    mesh = Mesh(3)
    one, two, _ = forked(mesh, common=0, ones=1, twos=1)
    mesh.connect(one, two)
    mesh.settle(20)
    mesh.connect_all()
    mesh.settle(20)
    assert fork_indices(mesh) == [[0]] * 3
    mesh.assert_converged()


@pytest.mark.parametrize("common", [3, 256, 300])
def test_new_peer_gets_the_common_part_of_a_forked_log(common: int) -> None:
    """The last common entries are covered only by the proof, not by a checkpoint."""
    mesh = Mesh(3)
    one, two, third = mesh.nodes
    author = one.key
    with one.database.transaction():
        for number in range(common + 5):
            one.engine.append(
                "notes", one.id, tag="", text=f"{number}", originator="", now=mesh.now
            )
        image_before = one.database.image()
        one.engine.flush(mesh.now)
    # The copy signs the same first entries, and then others, under one checkpoint.
    two.become(author, image_before, one.run, mesh.now)
    with two.database.transaction():
        rows = two.store.pending.unsealed()[:common]
        two.store.pending.forget_unsealed()
        for journal, writer, _, data in rows:
            two.store.pending.append(journal, writer, Entry.parse(data))
        for number in range(7):
            two.engine.append(
                "notes", author.public_key, tag="", text=f"x{number}", originator="", now=mesh.now
            )
        two.engine.flush(mesh.now)
    mesh.connect(one, two)
    mesh.settle(30)
    mesh.connect_all()
    mesh.settle(30)
    assert fork_indices(mesh) == [[common]] * 3
    mesh.assert_converged()
    assert third.texts(mesh.now) == [str(number) for number in range(common)]


@pytest.mark.parametrize("same_entries", [False, True])
def test_conflicting_previous_logs_are_a_fork_at_the_first_entry(same_entries: bool) -> None:
    """The earlier history is then uncertain, so nothing else by that author is shown."""
    mesh = Mesh(3)
    one, two, third = mesh.nodes
    mesh.write(one, "first run")
    one.start(mesh.now)
    log = LogName("notes", one.id, one.run)
    entry = Entry(1, bytes(16), "o", "t", "x").encode()
    for number, node in enumerate((one, two)):
        before = Previous(bytes([number + 1]) * 16, 1, bytes(32))
        with node.database.transaction():
            stored = node.store.create(log, before, None)
            size = 1 if same_entries else number + 1
            edge = Frontier().extended([leaf_hash(entry)] * size)
            batch = Batch([1] * size, [entry] * size, [leaf_hash(entry)] * size, edge)
            signed = Checkpoint(log, size, edge.root, before).sealed(one.author, mesh.now)
            node.store.extend(stored, batch, signed)
    mesh.connect_all()
    mesh.settle(40)
    mesh.assert_converged()
    assert [log.frozen_at for log in third.view.logs("notes") if log.epoch == one.run] == [0]
    assert third.texts(mesh.now) == []
    assert third.view.counts("notes") == {"logs": 2, "entries": 1, "frozen": 1, "hidden": 1}


def test_a_proof_of_heads_hides_the_log_until_the_index_is_found() -> None:
    mesh = Mesh(3)
    one, two, author = forked(mesh, common=3, ones=2, twos=2)
    third = mesh.nodes[2]
    log = LogName("notes", author, one.run).id
    heads = []
    for node in (one, two):
        held = node.store.log(log)
        assert held is not None
        head = node.store.checkpoint_over(held, 4)
        assert head is not None
        heads.append(head)
    proof = ForkProof.of_heads(heads[0], heads[1], network=NETWORK)
    mesh.connect(one, third)
    mesh.settle(5)
    assert len(third.texts(mesh.now)) == 5
    mesh.perform(
        third,
        third.handle(
            Received(one.id, encode(Entries(log, proof.index, (), None, proof.raw, None))), mesh.now
        ),
    )
    assert third.texts(mesh.now) == []
    mesh.settle(30)
    mesh.connect_all()
    mesh.settle(60)
    assert fork_indices(mesh) == [[3]] * 3
    mesh.assert_converged()


def test_fork_proof_handling_stays_fast_with_many_forked_logs() -> None:
    """A proof is 632 bytes, and an author can sign one for every log that the node stores."""
    victim, author = (mesh := Mesh(2)).nodes
    victim.handle(LinkUp(author.id), mesh.now)
    victim.handle(Received(author.id, encode(Names(("notes",)))), mesh.now)
    took: list[float] = []
    before = None
    for number in range(600):
        log = LogName("notes", author.id, number.to_bytes(16))
        heads = [
            Checkpoint(log, 1, leaf_hash(text), before).sealed(author.author, mesh.now)
            for text in (b"one", b"two")
        ]
        before = Previous(log.epoch, 1, leaf_hash(b"one"))
        proof = ForkProof.of_heads(heads[0], heads[1], network=NETWORK)
        message = encode(Entries(log.id, 0, (), None, proof.raw))
        began = time.thread_time()
        victim.handle(Received(author.id, message), mesh.now)
        took.append(time.thread_time() - began)
    assert victim.view.counts("notes")["frozen"] == 600
    assert min(took[-10:]) < 0.03


def _head(mesh: Mesh, log: LogName, entries: list[bytes], before: Previous | None) -> bytes:
    """Return a checkpoint that the third node signs for its own log."""
    edge = Frontier().extended(map(leaf_hash, entries))
    author = mesh.nodes[2].author
    return Checkpoint(log, len(entries), edge.root, before).sealed(author, mesh.now).raw


def _forked_after_two(mesh: Mesh, before: Previous | None) -> tuple[list[bytes], LogName, Entries]:
    """Return two entries, their log, and a proof that the log forks after them."""
    texts = [Entry(n, bytes([n]) * 16, "o", "t", str(n)).encode() for n in range(1, 5)]
    log = LogName("notes", mesh.nodes[2].id, bytes(16))
    common = texts[:2]
    branches = [
        Branch(_head(mesh, log, [*common, last], before), leaf_hash(last), ()) for last in texts[2:]
    ]
    edge = Frontier().extended(map(leaf_hash, common))
    proof = ForkProof.of_leaves(edge, *branches, network=NETWORK)
    return common, log, Entries(log.id, 2, (), None, proof.raw)


def test_contradictions_of_an_author_are_not_blamed_on_other_peers() -> None:
    """The author names a previous log in a proof, but none in its checkpoints.

    Each of the other two nodes has only part of that, and they must not ban each other.
    """
    mesh = Mesh(3)
    one, two, liar = mesh.nodes
    mesh.connect(one, liar)
    mesh.connect(two, liar)
    mesh.settle(1)
    common, log, proof = _forked_after_two(mesh, Previous(b"\x05" * 16, 1, bytes(32)))
    first = Entries(log.id, 0, (common[0],), _head(mesh, log, common[:1], None))
    both = Entries(log.id, 0, tuple(common), _head(mesh, log, common, None))
    for node, message in ((one, proof), (one, first), (two, both)):
        mesh.perform(node, node.handle(Received(liar.id, encode(message)), mesh.now))
    mesh.cut_all()
    mesh.connect(one, two)
    mesh.settle(30)
    assert not [e for node in (one, two) for e in node.effects if isinstance(e, Misbehaved)]
    assert fork_indices(mesh)[:2] == [[0], [0]]


def test_fork_proof_without_entries_reaches_later_peers() -> None:
    mesh = Mesh(3)
    one, two, liar = mesh.nodes
    mesh.connect(one, liar)
    mesh.settle(1)
    *_, proof = _forked_after_two(mesh, None)
    mesh.perform(one, one.handle(Received(liar.id, encode(proof)), mesh.now))
    mesh.cut_all()
    mesh.connect(one, two)
    sent = len(mesh.sent)
    mesh.settle(30)
    assert fork_indices(mesh)[:2] == [[2], [2]]
    assert len(mesh.sent) - sent < 20, "it is asked for once, and not again and again"


def test_a_third_history_before_a_known_fork_is_not_shown_as_the_common_part() -> None:
    """The proof arrives first. Then two nodes get different entries up to its index."""
    mesh = Mesh(3)
    one, two, liar = mesh.nodes
    mesh.connect(one, liar)
    mesh.connect(two, liar)
    mesh.settle(1)
    common, log, proof = _forked_after_two(mesh, None)
    third = [common[0], Entry(9, bytes(16), "o", "t", "only for two").encode()]
    for node, entries in ((one, common), (two, third)):
        for message in (proof, Entries(log.id, 0, tuple(entries), _head(mesh, log, entries, None))):
            node.handle(Received(liar.id, encode(message)), mesh.now)
    mesh.cut_all()
    mesh.connect(one, two)
    mesh.settle(30)
    assert one.texts(mesh.now) == two.texts(mesh.now) == ["1"]


def _proof_after(author: Node, log: LogName, before: Frontier, now: Moment) -> Entries:
    """Return a proof that `author` forked after the entries with this frontier."""
    branches = []
    for leaf in (leaf_hash(b"one"), leaf_hash(b"two")):
        edge = before.extended([leaf])
        head = Checkpoint(log, edge.size, edge.root, None).sealed(author.author, now)
        branches.append(Branch(head.raw, leaf, ()))
    proof = ForkProof.of_leaves(before, *branches, network=NETWORK)
    return Entries(log.id, before.size, (), None, proof.raw)


def test_entries_under_another_proof_of_the_same_index_are_not_the_common_part() -> None:
    victim, _, liar = (mesh := Mesh(3)).nodes
    mesh.connect(victim, liar)
    mesh.settle(1)
    _, log, first = _forked_after_two(mesh, None)
    others = tuple(Entry(n, bytes(16), "o", "t", "other").encode() for n in (8, 9))
    second = _proof_after(liar, log, Frontier().extended(map(leaf_hash, others)), mesh.now)
    for message in (first, Entries(log.id, 0, others, None, second.proof)):
        victim.handle(Received(liar.id, encode(message)), mesh.now)
    assert victim.texts(mesh.now) == []
    assert check_journals(victim.database, network=NETWORK).is_sound
    held = victim.store.log(log.id)
    assert held is not None
    assert victim.store.stretch(held, 0) is None, "its proof does not cover them: peers would ban"


def test_additional_proofs_for_a_forked_log_are_not_reported_again() -> None:
    """Each costs its author only two signatures, but would cost the node an fsync."""
    victim, author = (mesh := Mesh(2)).nodes
    victim.handle(LinkUp(author.id), mesh.now)
    victim.handle(Received(author.id, encode(Names(("notes",)))), mesh.now)
    log = LogName("notes", author.id, bytes(16))

    def told(size: int) -> int:
        before = Frontier().extended([leaf_hash(b"%d" % number) for number in range(size)])
        message = encode(_proof_after(author, log, before, mesh.now))
        effects = victim.handle(Received(author.id, message), mesh.now)
        assert fork_indices(mesh)[0] == [size]
        return sum(isinstance(effect, ForkFound) for effect in effects)

    assert [told(size) for size in (9, 8, 7, 6)] == [1, 0, 0, 0]
    with victim.database.transaction():
        victim.engine.accept_fork(author.id)
    assert [told(size) for size in (5, 4)] == [1, 0], "it hides again what the operator accepted"


def test_a_fork_far_back_is_located_without_reading_all_entries_before_it() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect(one, two)
    for number in range(1_500):
        with one.database.transaction():
            one.engine.append("notes", one.id, tag="", text="x" * 100, originator="", now=mesh.now)
        if number % 300 == 299:
            with one.database.transaction():
                mesh.perform(one, one.engine.flush(mesh.now))
            mesh.settle(1)
    log = LogName("notes", one.id, one.run)
    held = two.store.log(log.id)
    assert held is not None
    assert held.size == 1_500
    leaves = [leaf_hash(data) for (data,) in two.database.rows("SELECT data FROM journal_entries")]
    length = two.database.value("SELECT sum(length(data)) FROM journal_entries WHERE seq < 1400")
    with two.database.transaction():
        two.database.execute("DELETE FROM journal_entries WHERE seq < 256")
    message = encode(_proof_after(one, log, Frontier().extended(leaves[:1_400]), mesh.now))
    two.handle(Received(one.id, message), mesh.now)
    frozen = two.store.log(log.id)
    assert frozen is not None
    assert (frozen.size, frozen.total_bytes) == (1_400, length)
