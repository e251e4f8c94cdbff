"""A journal keeps working after many restarts, and after its writers have left."""

import pytest

from sync.errors import JournalError
from sync.journal.entry import LogName
from sync.journal.quota import PROOFS_RESERVE_BYTES, NodeQuotas
from sync.keep import Keep
from sync.storage.migrations import migrate
from tests.sync.journal.staging import agent_of, stage_many
from tests.sync.journal_mesh import Mesh, Node

YEAR_S = 365 * 86_400


def add_empty_logs(node: Node, author: bytes, count: int, journal: str = "notes") -> None:
    with node.database.transaction():
        for number in range(count):
            node.store.create(LogName(journal, author, number.to_bytes(16)), None, None)


def test_entry_is_written_and_stored_after_4096_runs() -> None:
    mesh = Mesh(2)
    station, base = mesh.nodes
    for node in mesh.nodes:
        add_empty_logs(node, station.id, 4_096)
    mesh.write(station, "day 171")
    mesh.connect_all()
    mesh.settle()
    assert base.texts(mesh.now) == ["day 171"]


def test_emptied_log_still_uses_quota() -> None:
    mesh = Mesh(2)
    station, base = mesh.nodes
    for _ in range(3):
        station.start(mesh.now)
        mesh.write(station, "a reading")
    mesh.connect_all()
    mesh.settle(1)
    with base.database.transaction():
        assert base.engine.retention.trim("notes", Keep(age_ms=1), now_ms=mesh.now.wall_ms) == 3
    assert base.store.received_bytes(station.id) == 3 * 1024


def test_logs_of_a_local_agent_use_its_quota() -> None:
    mesh = Mesh(1)
    (node,) = mesh.nodes
    add_empty_logs(node, node.id, 1_024)
    node.start(mesh.now, quota_mb=1)
    with pytest.raises(JournalError, match="quota"):
        stage_many(node, bytes(32), ["a reading"], mesh.now)


def test_logs_with_only_a_fork_proof_are_bounded() -> None:
    node, forker = Mesh(2).nodes
    log = LogName("notes", forker.id, bytes(16))
    quotas = NodeQuotas(node.store, node.policy, me=node.id, quota_mb=1)
    with node.database.transaction():
        node.store.count_received_bytes(forker.id, (1 << 20) + PROOFS_RESERVE_BYTES - 1024)
        assert quotas.claim(log, None, [], is_new_log=True) is not None
        assert quotas.claim_for_proof(log, None) is None
        assert quotas.claim_for_proof(log, None) is not None


def test_migration_charges_stored_logs_to_their_nodes_and_sponsors() -> None:
    node, peer, agent, delegate = Mesh(4).nodes
    for author, count in ((node, 1), (peer, 2), (agent, 4), (delegate, 8)):
        add_empty_logs(node, author.id, count)
    with node.database.transaction():
        node.store.authors.keep_attestation(agent.id, peer.id, b"attestation", is_mutual=True)
        node.store.count_received_bytes(peer.id, 500)
        node.database.execute("CREATE TABLE journal_sponsors (sponsor, logs)")
        node.database.execute("INSERT INTO journal_sponsors VALUES (?, 8)", (peer.id,))
        migrate(node.database, 15, None)
    assert node.database.rows("SELECT * FROM journal_received") == [(peer.id, 500 + 14 * 1024)]


def test_only_the_agents_own_node_introduces_it_after_its_attestation_expired() -> None:
    mesh = Mesh(3)
    home, relay, late = mesh.nodes
    mesh.write(home, "by an agent", author=agent_of(mesh, home).public_key)
    mesh.connect(home, relay)
    mesh.settle()
    mesh.now_s += YEAR_S
    mesh.connect(relay, late)
    mesh.settle(30)
    assert late.texts(mesh.now) == []
    mesh.connect(home, late)
    mesh.settle(30)
    assert late.texts(mesh.now) == ["by an agent"]
    assert late.engine.peers.backlog(relay.id).entries == 0


def test_node_that_may_not_write_cannot_introduce_its_former_agent() -> None:
    mesh = Mesh(2)
    home, late = mesh.nodes
    late.policy.strangers.add(home.id)
    mesh.write(home, "by an agent", author=agent_of(mesh, home).public_key)
    mesh.now_s += YEAR_S
    mesh.connect_all()
    mesh.settle(30)
    assert late.texts(mesh.now) == []


def test_restored_node_gets_the_entries_of_its_former_agent_back() -> None:
    mesh = Mesh(2)
    home, _ = mesh.nodes
    empty = home.database.image()
    agent = agent_of(mesh, home).public_key
    home.policy.strangers.add(agent)
    mesh.write(home, "by an agent", author=agent)
    mesh.connect_all()
    mesh.settle()
    mesh.cut_all()
    mesh.now_s += YEAR_S
    home.database.restore(empty)
    home.start(mesh.now)
    mesh.connect_all()
    mesh.settle(30)
    assert home.texts(mesh.now) == ["by an agent"]
