"""Nodes with many logs find their differences at a cost that follows the differences."""

import random
from contextlib import suppress

import pytest

from sync.errors import JournalError
from sync.journal import messages, ranges
from sync.journal.messages import Misbehaved, Received, encode, parse
from sync.keep import Keep
from tests.sync.journal.aging import sent_bytes, write_runs
from tests.sync.journal.forks import forked
from tests.sync.journal_mesh import Mesh, Node

SALT = bytes(8)


def synced(logs: int, *, reverse: bool = False) -> tuple[Mesh, Node, Node]:
    mesh = Mesh(2)
    station, base = sorted(mesh.nodes, key=lambda node: node.id, reverse=reverse)
    write_runs(mesh, station, logs)
    mesh.connect(station, base)
    mesh.settle()
    return mesh, station, base


def remove_all(mesh: Mesh, node: Node) -> None:
    with node.database.transaction():
        while node.engine.retention.trim("notes", Keep(size_bytes=1), now_ms=mesh.now.wall_ms):
            pass


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.job("long")
def test_one_entry_after_a_restart_costs_few_bytes(reverse: bool) -> None:
    mesh, station, base = synced(300, reverse=reverse)
    mesh.settle(120)  # each digest confirms the delivery of only some logs
    assert not station.engine.delivered.lacking(base.id, "notes")
    mesh.cut_all()
    remove_all(mesh, base)
    station.start(mesh.now)
    mesh.write(station, "new")
    mesh.sent.clear()
    mesh.connect(station, base)
    mesh.settle()
    assert base.texts(mesh.now) == ["new"]
    assert sent_bytes(mesh) < 3_000


@pytest.mark.job("long")
def test_first_sync_lists_each_log_once_and_waits_for_no_timer() -> None:
    mesh, _, base = synced(1_100)
    assert base.view.counts("notes")["entries"] == 1_100
    sent = [parse(body) for _, _, body in mesh.sent]
    assert sum(len(getattr(message, "rows", ())) for message in sent) == 1_100


def test_logs_of_a_refused_author_do_not_delay_the_others() -> None:
    mesh, station, base = synced(100)
    mesh.cut_all()
    write_runs(mesh, base, 5)
    late = mesh.by_id[Node(3).id] = Node(3)
    late.policy.strangers.add(station.id)
    mesh.connect(base, late)
    mesh.settle()
    assert len(late.texts(mesh.now)) == 5


def test_restored_peer_is_behind_by_exactly_what_it_lost() -> None:
    mesh, station, base = synced(60)
    backup = base.database.image()
    write_runs(mesh, station, 7)
    mesh.settle(30)
    assert station.engine.peers.backlog(base.id).entries == 0
    mesh.cut_all()
    base.database.restore(backup)
    base.start(mesh.now, quota_mb=0)  # so that it stays behind
    mesh.connect(station, base)
    mesh.settle(30)
    assert station.engine.peers.backlog(base.id).entries == 7


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.job("long")
def test_nodes_converge_despite_loss_and_a_fork(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ranges, "FEW_ROWS", 2)
    mesh = Mesh(4, seed=seed, chaos=True)
    forked(mesh, common=2, ones=1, twos=1)
    mesh.loss = 0.1
    nodes = mesh.random.sample(mesh.nodes, 4)
    for node in nodes:
        write_runs(mesh, node, mesh.random.randrange(30))
    for number in range(3):
        mesh.connect(nodes[number], nodes[number + 1])
    mesh.settle(900)
    mesh.assert_converged()
    assert nodes[0].view.counts("notes")["frozen"] == 1
    assert not any(isinstance(effect, Misbehaved) for node in nodes for effect in node.effects)


def test_open_fork_hides_only_later_logs_in_any_order_of_arrival() -> None:
    mesh = Mesh(3)
    author, clone, late = mesh.nodes
    write_runs(mesh, author, 20)
    mesh.now_s += 1
    forked(mesh, common=1, ones=1, twos=1)
    mesh.connect(author, clone)
    mesh.settle(30)
    write_runs(mesh, author, 20)
    mesh.connect(author, late)
    mesh.settle(30)
    mesh.assert_converged()
    assert len(late.texts(mesh.now)) == 21


def test_ranges_omit_a_private_journal() -> None:
    mesh, station, base = synced(0)
    station.write("private", mesh.now, journal="diary")
    (sent,) = station.handle(Received(base.id, encode(messages.AskRange(SALT, 0, 0, 0))), mesh.now)
    assert sent.body == bytes.fromhex("a2 00 09 01 48") + SALT


def test_requests_for_ranges_are_rate_limited() -> None:
    mesh, station, base = synced(1)
    request = Received(base.id, bytes.fromhex(f"a5 00 08 01 48 {SALT.hex()} 02 01 03 06 04 00"))
    assert 1_000 < sum(len(station.handle(request, mesh.now)) for _ in range(1_200)) < 1_100
    mesh.settle(10)
    assert station.handle(request, mesh.now)


def test_false_fingerprints_cause_bounded_work() -> None:
    mesh, station, base = synced(40)
    requests = station.handle(Received(base.id, encode(messages.Digest(bytes(32)))), mesh.now)
    for request in requests:
        reply = messages.RangeReply(parse(request.body).salt, (bytes(8),) * 16)
        requests += station.handle(Received(base.id, encode(reply)), mesh.now)
        assert len(requests) < 600
    assert max(parse(request.body).depth for request in requests) == messages.RANGE_DEPTH_MAX


def test_invalid_range_messages_are_rejected() -> None:
    for message in (
        messages.AskRange(SALT, 1, 16, 0),
        messages.AskRange(SALT, 9, 0, 0),
        messages.RangeReply(SALT, (SALT,) * 15),
        messages.RangeReply(SALT, (SALT,) * 16, bytes(32)),
        messages.RangeReply(SALT, (), bytes(31)),
    ):
        with pytest.raises(JournalError):
            parse(encode(message))


def test_corrupt_range_message_is_rejected_or_has_one_encoding() -> None:
    dice = random.Random(1)
    valid = [
        messages.AskRange(SALT, 2, 200, 7, invites=True),
        messages.RangeReply(SALT, (SALT,) * 16),
        messages.RangeReply(SALT, (), bytes(32)),
    ]
    for _ in range(2_000):
        body = bytearray(encode(dice.choice(valid)))
        body[dice.randrange(len(body))] = dice.randrange(256)
        with suppress(JournalError):
            assert encode(parse(bytes(body))) == body


def test_peer_does_not_answer_for_holes_that_it_cannot_fill() -> None:
    mesh = Mesh(2)
    station, base = mesh.nodes
    write_runs(mesh, station, 40)
    remove_all(mesh, station)
    mesh.connect(station, base)
    mesh.settle(30)
    assert base.view.absent("notes") == (0, 40)
    assert sum(isinstance(parse(body), messages.Entries) for _, _, body in mesh.sent) == 40
