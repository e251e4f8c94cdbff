"""Journal replication: nodes write, disconnect, reconnect and converge."""

import cProfile
from contextlib import suppress
from dataclasses import replace
from unittest.mock import patch

import pytest

from identity import cbor
from identity.cid import wasm_cid
from identity.envelope import Author, Kind, seal
from sync.clock import Moment
from sync.errors import JournalError
from sync.journal.entry import Entry, LogName, Previous
from sync.journal.link import SERVED_MAX
from sync.journal.messages import (
    Digest,
    Entries,
    EntryNotKept,
    Misbehaved,
    Names,
    PolicyChanged,
    Received,
    SendSync,
    Want,
    encode,
    parse,
)
from sync.journal.reconciler import SOON_S
from sync.journal.summaries import Summary
from sync.journal.writer import RELEASED_MAX
from sync.messages import LinkRoom
from sync.storage.database import Database
from tests.sync.journal.staging import agent_of, introduce, stage_many, word_of
from tests.sync.journal_mesh import NETWORK, START_MS, Mesh, Node


def test_new_entry_reaches_a_connected_peer_immediately() -> None:
    mesh = Mesh(2)
    mesh.connect_all()
    mesh.settle()
    mesh.write(mesh.nodes[0], "hello")
    mesh.settle()
    assert mesh.nodes[1].texts(mesh.now) == ["hello"]
    mesh.assert_converged()


def shown(node: Node, to: Node) -> Summary:
    """Return the have-vector rows that `node` shares with `to`."""
    sharing = node.engine._sharing
    return sharing.rows(sharing.links[to.id])


def test_a_comparison_reads_only_the_logs_that_have_changed() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    for node in mesh.nodes:
        with node.database.transaction():
            for number in range(200):
                node.store.create(LogName("notes", number.to_bytes(32), bytes(16)), None, None)
        node.start(mesh.now)
    one.write("news", mesh.now)
    with (
        patch.object(Database, "row", autospec=True, side_effect=Database.row) as row,
        patch.object(Database, "value", autospec=True, side_effect=Database.value) as value,
    ):
        mesh.connect_all()
        mesh.settle()
    assert len(shown(two, one)) == 201
    assert row.call_count + value.call_count < 100


def test_comparison_shares_agent_log_based_on_its_attesting_node() -> None:
    mesh, agent = Mesh(2), bytes(32)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.settle()
    with (
        patch.object(one.policy, "author_admitted", return_value=False),
        one.database.transaction(),
    ):
        one.store.create(LogName("notes", agent, bytes(16)), None, None)
        for node, count in ((two, 0), (one, 1), (two, 0)):
            one.store.authors.keep_attestation(agent, node.id, b"", is_mutual=True)
            assert len(shown(one, two)) == count


def test_a_comparison_shows_nothing_that_was_rolled_back() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.write(one, "kept")
    mesh.settle()
    before = list(shown(one, two))
    with suppress(InterruptedError), one.database.transaction():
        one.write("lost", mesh.now)
        assert list(shown(one, two)) != before
        one.store.create(LogName("notes", two.id, bytes(16)), None, None)
        assert len(shown(one, two)) == 2
        raise InterruptedError
    assert list(shown(one, two)) == before


def test_repeated_journal_names_cause_no_endless_exchange() -> None:
    """Regression test: two synced nodes answered each other's Names messages forever."""
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.write(one, "something to be equal about")
    mesh.settle(1)
    mesh.sent.clear()
    names, same = Names(("notes",)), Digest(shown(one, two).digest())
    mesh.queue += [(two.id, one.id, encode(message)) for message in (names, same, names)]
    mesh.settle()
    assert len(mesh.sent) < 20


def test_matching_digests_do_not_reset_a_peers_request_limit() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.write(one, "wanted")
    mesh.settle(1)
    mesh.sent.clear()
    (log,) = one.view.logs("notes")
    want = encode(Want(log.log, 0, False))
    same = encode(Digest(shown(one, two).digest()))
    for _ in range(3 * SERVED_MAX):
        for body in (want, same):
            mesh.perform(one, one.handle(Received(two.id, body), mesh.now))
    served = [body for _, _, body in mesh.sent if isinstance(parse(body), Entries)]
    assert len(served) <= SERVED_MAX


def test_nodes_that_append_while_partitioned_converge_on_reconnect() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    for number in range(400):
        mesh.now_s += 0.001
        mesh.write(one, f"one {number}")
        if number % 3 == 0:
            mesh.write(two, f"two {number}")
    mesh.connect_all()
    mesh.settle(1)
    mesh.assert_converged()
    assert len(one.texts(mesh.now)) == 400 + 134
    assert not any(isinstance(effect, Misbehaved) for node in mesh.nodes for effect in node.effects)


def test_restored_backup_opens_a_new_epoch_without_a_fork() -> None:
    """What was written after the backup comes back from the peer."""
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.write(one, "before the backup")
    mesh.settle(1)
    backup = one.database.image()
    mesh.write(one, "after the backup")
    mesh.settle(1)
    mesh.cut_all()
    one.database.restore(backup)
    one.start(mesh.now)
    mesh.now_s += 1
    mesh.write(one, "after the restore")
    assert one.texts(mesh.now) == ["before the backup", "after the restore"]
    mesh.connect_all()
    mesh.settle(20)
    mesh.assert_converged()
    assert two.texts(mesh.now) == ["before the backup", "after the backup", "after the restore"]
    assert two.view.counts("notes")["frozen"] == 0
    assert len(two.view.logs("notes")) == 2


def test_two_copies_of_a_home_write_side_by_side_without_a_fork() -> None:
    mesh = Mesh(3)
    one, two, _ = mesh.nodes
    mesh.write(one, "common")
    two.become(one.key, one.database.image(), two.random.randbytes(16), mesh.now)
    one.start(mesh.now)
    mesh.write(one, "original")
    mesh.write(two, "copy", author=one.id)
    mesh.connect_all()
    mesh.settle(20)
    mesh.assert_converged()
    assert sorted(mesh.nodes[2].texts(mesh.now)) == ["common", "copy", "original"]
    assert mesh.nodes[2].view.counts("notes")["frozen"] == 0


def test_a_new_log_names_the_head_of_the_one_before() -> None:
    mesh = Mesh(1)
    (one,) = mesh.nodes
    mesh.write(one, "first run")
    first = one.view.logs("notes")[0]
    one.start(mesh.now)
    mesh.now_s += 1
    mesh.write(one, "second run")
    second = one.store.own_log("notes", one.id, one.run)
    assert second is not None
    assert second.previous == Previous(first.epoch, 1, first.root)


def test_entry_appended_before_a_crash_is_signed_by_the_next_run() -> None:
    mesh = Mesh(1)
    (one,) = mesh.nodes
    with one.database.transaction():
        one.engine.append("notes", one.id, tag="", text="cut off", originator="me", now=mesh.now)
    assert one.texts(mesh.now) == []
    one.start(mesh.now)
    with one.database.transaction():
        one.engine.flush(mesh.now)
    assert one.texts(mesh.now) == ["cut off"]


def test_untrusted_author_is_refused_once() -> None:
    """The two sides agree on what they share, so their digests are equal again."""
    mesh = Mesh(3)
    one, two, three = mesh.nodes
    two.policy.strangers.add(three.id)
    mesh.write(three, "from three")
    mesh.connect(one, three)
    mesh.settle(1)
    mesh.connect(one, two)
    mesh.write(one, "from one")
    mesh.settle(30)
    assert one.texts(mesh.now) == ["from three", "from one"]
    assert two.texts(mesh.now) == ["from one"]
    mesh.sent.clear()
    mesh.settle(13)
    assert (
        sum(len(body) for source, target, body in mesh.sent if {source, target} == {one.id, two.id})
        <= 100
    )
    two.policy.strangers.clear()
    mesh.perform(two, two.handle(PolicyChanged(), mesh.now))
    mesh.settle(30)
    assert two.texts(mesh.now) == ["from three", "from one"]


def test_a_journal_that_is_not_shared_is_neither_named_nor_sent() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    one.policy.barred.add((two.id, "secret"))
    mesh.perform(one, one.write("hidden", mesh.now, journal="secret"))
    mesh.connect_all()
    mesh.write(one, "open")
    mesh.settle(20)
    assert two.view.journals() == ["notes"]
    assert not any(b"secret" in body for _, _, body in mesh.sent)


def test_idle_sync_and_one_new_entry_stay_within_their_byte_budgets() -> None:
    mesh = Mesh(2)
    mesh.connect_all()
    mesh.write(mesh.nodes[0], "x")
    mesh.settle(30)
    mesh.sent.clear()
    mesh.settle(13)
    assert 0 < sum(len(body) for *_, body in mesh.sent) <= 100
    mesh.sent.clear()
    mesh.write(mesh.nodes[0], "x" * 100)
    mesh.settle(0)
    entry = mesh.nodes[0].view.read("notes", now_ms=mesh.now.wall_ms)[-1].entry
    assert sum(len(body) for *_, body in mesh.sent) <= 400 + len(entry.encode())


def test_entries_from_the_future_are_marked_until_due() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.settle(1)
    early = Moment(mesh.now_s, mesh.now.wall_ms + 10 * 60 * 1000)
    mesh.perform(one, one.write("from the future", early))
    mesh.settle(1)
    mesh.write(two, "now")
    assert two.texts(mesh.now) == ["now", "from the future"]
    for now_ms, is_marked in ((mesh.now.wall_ms, True), (early.wall_ms - 5 * 60 * 1000, False)):
        for entries in (
            two.view.read("notes", now_ms=now_ms),
            two.view.newest("notes", now_ms=now_ms)[::-1],
        ):
            assert [seen.is_in_future for seen in entries] == [False, is_marked]


def test_many_entries_with_the_highest_time_are_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sync.journal.view.SORTED_MAX", 2)
    mesh = Mesh(1)
    (node,) = mesh.nodes
    monkeypatch.setattr("sync.journal.entry.HybridClock.tick", lambda *_: (1 << 63) - 1)
    for text in "abcd":
        mesh.write(node, text)
    assert node.texts(mesh.now) == list("abcd")
    assert len(node.view.newest("notes", now_ms=mesh.now.wall_ms)) == 4


def claim_of(node: Node, agent: bytes, now_ms: int) -> bytes:
    """Return a one-sided attestation, as earlier releases made them."""
    body = cbor.dumps({1: agent, 2: "scribe", 3: wasm_cid(bytes(32)), 4: []})
    return seal(
        node.key,
        kind=Kind.ATTESTATION,
        body=body,
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=now_ms,
        expires_ms=now_ms + 3_600_000,
    )[1]


def test_attested_agent_is_accepted() -> None:
    mesh = Mesh(3)
    one, two, three = mesh.nodes
    agent = agent_of(mesh, one)
    mesh.perform(one, one.write("by an agent", mesh.now, author=agent.public_key))
    mesh.connect(one, two)
    mesh.connect(two, three)
    mesh.settle(30)
    assert three.texts(mesh.now) == ["by an agent"]
    mesh.assert_converged()
    assert three.store.authors.vouched_by(agent.public_key) == one.id


def test_another_node_cannot_claim_an_agent() -> None:
    """Mallory is trusted, forwards the agent's entries, and claims the agent as her own."""
    mesh = Mesh(3)
    carol, mallory, ada = mesh.nodes
    agent = agent_of(mesh, carol)
    mesh.perform(carol, carol.write("by carol's agent", mesh.now, author=agent.public_key))
    mesh.connect(carol, mallory)
    mesh.settle(30)
    introduce(mallory, agent.public_key, claim_of(mallory, agent.public_key, mesh.now.wall_ms))
    mesh.cut_all()
    mesh.connect(mallory, ada)
    mesh.settle(30)
    assert ada.store.authors.vouched_by(agent.public_key) is None
    assert ada.texts(mesh.now) == [], "nobody has vouched for it"
    mesh.connect(carol, ada)
    mesh.settle(30)
    assert ada.store.authors.vouched_by(agent.public_key) == carol.id
    assert ada.texts(mesh.now) == ["by carol's agent"]


def test_mutual_attestation_replaces_an_older_one() -> None:
    """Another node's one-sided attestation was stored before mutual attestations existed."""
    mesh = Mesh(3)
    carol, mallory, ada = mesh.nodes
    agent = agent_of(mesh, carol)
    claim = claim_of(mallory, agent.public_key, mesh.now.wall_ms)
    with ada.database.transaction():
        ada.store.authors.keep_attestation(agent.public_key, mallory.id, claim, is_mutual=False)
    mesh.perform(carol, carol.write("first", mesh.now, author=agent.public_key))
    mesh.connect(carol, ada)
    mesh.settle(30)
    assert ada.texts(mesh.now) == ["first"]
    assert ada.store.authors.vouched_by(agent.public_key) == carol.id


def test_accepted_authors_follow_changes_of_trust() -> None:
    """When the attesting node loses Ada's trust, she asks for another attestation."""
    mesh = Mesh(3)
    carol, mallory, ada = mesh.nodes
    agent = agent_of(mesh, carol)
    mesh.perform(carol, carol.write("first", mesh.now, author=agent.public_key))
    mesh.connect(carol, ada)
    mesh.settle(30)
    claim = claim_of(mallory, agent.public_key, mesh.now.wall_ms)
    with ada.database.transaction():
        ada.store.authors.keep_attestation(agent.public_key, mallory.id, claim, is_mutual=False)
    ada.policy.strangers.add(mallory.id)
    mesh.perform(ada, ada.handle(PolicyChanged(), mesh.now))
    mesh.settle(1)
    mesh.perform(carol, carol.write("second", mesh.now, author=agent.public_key))
    mesh.settle(30)
    assert ada.texts(mesh.now) == ["first", "second"]


def test_agent_entries_are_accepted_once_their_node_is_trusted() -> None:
    mesh = Mesh(2)
    carol, ada = mesh.nodes
    agent = agent_of(mesh, carol)
    ada.policy.strangers.add(carol.id)
    mesh.perform(carol, carol.write("by an agent", mesh.now, author=agent.public_key))
    mesh.connect(carol, ada)
    mesh.settle(30)
    assert ada.texts(mesh.now) == []
    ada.policy.strangers.remove(carol.id)
    mesh.perform(ada, ada.handle(PolicyChanged(), mesh.now))
    mesh.settle(30)
    assert ada.texts(mesh.now) == ["by an agent"]


def test_agent_without_an_attestation_is_refused() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    agent = one.key.derive_agent("scribe", 0)
    one.keys[agent.public_key] = Author(agent, network=NETWORK, nonce=lambda: bytes(16))
    two.policy.strangers.add(agent.public_key)
    mesh.perform(one, one.write("by an agent", mesh.now, author=agent.public_key))
    mesh.connect_all()
    mesh.settle(30)
    assert two.texts(mesh.now) == []


def test_staged_entries_are_seen_by_their_task_only_and_committed_once() -> None:
    mesh = Mesh(1)
    (one,) = mesh.nodes
    task = bytes(32)

    def stage(text: str, number: int) -> str:
        return one.engine.stage(
            "notes",
            one.id,
            task_id=task,
            number=number,
            tag="",
            text=text,
            originator="me",
            now=mesh.now,
        )

    with one.database.transaction():
        first = stage("a", 1)
        assert stage("changed", 1) == first
        stage("b", 2)
    assert [staged.text for staged in one.store.pending.staged(task)] == ["a", "b"]
    assert one.view.staged("notes", task) == one.store.pending.staged(task)
    assert one.view.staged("other", task) == []
    assert one.texts(mesh.now) == []
    with one.database.transaction():
        assert one.engine.commit_staged(task)[0] == first
        assert one.engine.commit_staged(task) == []
        one.engine.flush(mesh.now)
    assert one.texts(mesh.now) == ["a", "b"]
    with one.database.transaction():
        stage("c", 3)
        one.engine.drop_staged(task)
    assert one.store.pending.staged(task) == []


def test_entries_of_a_task_are_sealed_in_batches_also_across_crashes() -> None:
    mesh = Mesh(1)
    (one,) = mesh.nodes
    texts = [f"{number} " + "x" * 3_000 for number in range(300)]
    stage_many(one, bytes(32), texts, mesh.now)
    with one.database.transaction():
        one.engine.commit_staged(bytes(32))
        one.engine.flush(mesh.now)
    flushes, last = 1, len(one.texts(mesh.now))
    one.start(mesh.now)  # a new run finds the rest
    one.engine.has_more = True
    while one.engine.has_more:
        with one.database.transaction():
            one.engine.drop_staged(bytes(32))  # too late: the task has completed
            one.engine.flush(mesh.now)
        assert len(one.texts(mesh.now)) - last <= RELEASED_MAX
        flushes, last = flushes + 1, len(one.texts(mesh.now))
    assert flushes > 3
    assert sorted(one.texts(mesh.now)) == sorted(texts)
    assert one.store.pending.staged(bytes(32)) == []


def test_one_task_writes_a_bounded_number_of_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sync.journal.writer.STAGED_BYTES_MAX", 100)
    (one,) = Mesh(1).nodes
    now = Moment(0.0, 1_700_000_000_000)
    stage_many(one, bytes(32), ["x" * 60], now)
    stage_many(one, b"o" * 32, ["x" * 100], now)
    with pytest.raises(JournalError, match="at most 100 bytes"):
        stage_many(one, b"p" * 32, ["x" * 60, "x" * 60], now)
    stage_many(one, b"p" * 32, ["x" * 60], now)  # the failed call no longer counts


def test_agent_logs_count_against_their_nodes_quota(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sync.journal.quota.LOG_OVERHEAD_BYTES", 300 << 20)
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    for number in range(5):
        agent = one.key.derive_agent(f"a{number}", 0)
        one.keys[agent.public_key] = Author(
            agent, network=NETWORK, nonce=lambda: one.random.randbytes(16)
        )
        two.policy.strangers.add(agent.public_key)
        introduce(one, agent.public_key, word_of(one, agent, mesh.now.wall_ms))
        mesh.perform(one, one.write(f"by {number}", mesh.now, author=agent.public_key))
        mesh.settle(1)
    assert len(two.texts(mesh.now)) == 3
    assert any(isinstance(effect, EntryNotKept) for effect in two.effects)


def test_delegating_a_grant_does_not_raise_the_quota_for_logs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sync.journal.quota.LOG_OVERHEAD_BYTES", 400 << 20)
    mesh = Mesh(5)
    keeper, *writers = mesh.nodes
    mesh.connect_all()
    for writer in writers:
        # The node knows only the latest key, as it would after the earlier grants expired.
        keeper.policy.sponsors = {writer.id: writers[0].id}
        mesh.perform(writer, writer.write("a line", mesh.now))
        mesh.settle(1)
    assert len(keeper.texts(mesh.now)) == 2


def test_an_attestation_is_kept_only_with_a_log_of_its_agent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Agent keys are free to create, so a peer could otherwise fill storage with attestations."""
    monkeypatch.setattr("sync.journal.quota.LOG_OVERHEAD_BYTES", 1024 << 20)
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    agent = agent_of(mesh, one)
    mesh.perform(one, one.write("by an agent", mesh.now, author=agent.public_key))
    mesh.settle(1)
    assert any(isinstance(effect, EntryNotKept) for effect in two.effects)
    assert two.store.authors.attestation(agent.public_key) is None


def test_entries_not_matching_their_checkpoint_are_rejected_as_misbehavior() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.settle(1)
    for known in ("", "first"):
        if known:
            mesh.write(one, known)
            mesh.settle(0)
        mesh.perform(one, [])
        effects = one.write("second", mesh.now)
        (send,) = [effect for effect in effects if isinstance(effect, SendSync)]
        message = parse(send.body)
        assert isinstance(message, Entries)
        other = Entry(1, bytes(16), "o", "t", "forged").encode()
        forged = encode(replace(message, entries=(other,)))
        before = two.texts(mesh.now)
        mesh.perform(two, two.handle(Received(one.id, forged), mesh.now))
        mesh.settle(0)
        assert two.texts(mesh.now) == before
        mesh.perform(two, two.handle(Received(one.id, send.body), mesh.now))
        mesh.settle(0)
        assert two.texts(mesh.now)[-1] == "second"
        assert [e for e in two.effects if isinstance(e, Misbehaved)]
        two.effects.clear()


def test_repeated_requests_get_few_answers() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.write(one, "x")
    mesh.settle(1)
    log = one.view.logs("notes")[0].log
    answers = [
        one.handle(Received(two.id, encode(Want(log, 0, False))), mesh.now) for _ in range(20)
    ]
    assert 0 < sum(map(len, answers)) <= SERVED_MAX


def test_the_view_is_read_page_by_page() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    for number in range(25):
        mesh.now_s += 0.001 * (number % 3)
        mesh.write(mesh.nodes[number % 2], str(number))
    mesh.connect_all()
    mesh.settle(5)
    now_ms = mesh.now.wall_ms
    whole = one.view.read("notes", now_ms=now_ms)
    pages: list[str] = []
    after = ""
    while page := two.view.read("notes", after=after, limit=4, now_ms=now_ms):
        pages += [seen.entry.id for seen in page]
        after = str(page[-1].cursor)
    assert pages == [seen.entry.id for seen in whole]
    assert len(pages) == 25
    gone = str(replace(whole[3].cursor, log=bytes(16)))
    later = two.view.read("notes", after=gone, now_ms=now_ms)
    assert {seen.entry.id for seen in whole[4:]} <= {seen.entry.id for seen in later}


def test_paging_stays_cheap_when_many_entries_share_a_timestamp() -> None:
    """A journal's writer chooses the timestamps of its entries."""
    node = Node(1)
    now = Moment(0.0, START_MS)
    for text in ("a", "b", "c"):
        node.write(text, now)
    time = node.database.value("SELECT min(time) FROM journal_entries")
    node.database.execute(
        "WITH RECURSIVE n(seq) AS (SELECT 3 UNION ALL SELECT seq + 1 FROM n WHERE seq < 19999)"
        " INSERT INTO journal_entries SELECT log, n.seq, journal, time, data"
        " FROM journal_entries e, n WHERE e.seq = 0"
    )
    node.database.execute("UPDATE journal_entries SET time = ?", (time,))
    node.database.execute("UPDATE journal_logs SET size = 20000, visible = 20000")
    steps: list[int] = []
    node.database.stop_when(lambda: bool(steps.append(1)))
    after, seen = "", []
    for _ in range(10):
        page = node.view.read("notes", after=after, limit=100, now_ms=START_MS)
        after = str(page[-1].cursor)
        seen += [item.cursor.seq for item in page]
    assert seen == list(range(1_000))
    assert len(steps) < 20, "it sorts the others for each page"


def test_view_order_is_stable_when_many_entries_share_a_timestamp(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mesh = Mesh(3)
    mesh.connect_all()
    for number in range(30):
        mesh.write(mesh.nodes[number % 3], str(number))
        mesh.settle(0.001 * (number % 2))
    node, now_ms = mesh.nodes[0], mesh.now.wall_ms
    node.database.execute("UPDATE journal_entries SET time = time >> 17 << 17")
    whole = node.view.read("notes", limit=100, now_ms=now_ms)
    assert len(whole) == 30
    monkeypatch.setattr("sync.journal.view.SORTED_MAX", 2)
    for limit in (1, 4, 100):
        after, seen = "", []
        while page := node.view.read("notes", after=after, limit=limit, now_ms=now_ms):
            seen += page
            after = str(page[-1].cursor)
        assert seen == whole


def test_the_newest_entries_come_first_page_by_page() -> None:
    mesh = Mesh(2)
    mesh.connect_all()
    for number in range(20):
        mesh.write(mesh.nodes[number % 2], str(number))
        mesh.settle(0.001 * (number % 3))
    one, two = mesh.nodes
    now_ms = mesh.now.wall_ms
    one.database.execute("UPDATE journal_logs SET visible = 8 WHERE author = ?", (two.id,))
    whole = one.view.read("notes", now_ms=now_ms)
    assert len(whole) == 18
    for limit in (1, 4, 100):
        before, seen = "", []
        while page := one.view.newest("notes", before=before, limit=limit, now_ms=now_ms):
            seen += page
            before = str(page[-1].cursor)
        assert seen == whole[::-1]
    theirs = one.view.newest("notes", author=two.id, limit=3, now_ms=now_ms)
    assert theirs == [entry for entry in whole if entry.author == two.id][:-4:-1]
    assert one.view.newest("other", now_ms=now_ms) == []
    assert one.view.writers("notes", limit=9) == [(one.id, 10, 0), (two.id, 8, 2)]


def test_dropped_entries_are_resynced_when_the_link_has_capacity() -> None:
    mesh = Mesh(2)
    one, two = mesh.nodes
    mesh.connect_all()
    mesh.settle(1)
    one.write("lost on the way", mesh.now)
    assert one.engine.deadline > mesh.now_s + SOON_S * 2
    one.handle(LinkRoom(two.id), mesh.now)
    mesh.settle(SOON_S * 2)
    assert two.texts(mesh.now) == ["lost on the way"]


def test_oversized_or_misnamed_entry_is_refused_at_once() -> None:
    mesh = Mesh(1)
    (one,) = mesh.nodes
    with one.database.transaction():
        for journal, text, error in (
            ("notes", "x" * 16_384, JournalError),
            ("no/slash", "x", JournalError),
            ("notes", "\ud800", JournalError),
        ):
            with pytest.raises(error):
                one.engine.append(journal, one.id, tag="", text=text, originator="", now=mesh.now)


def test_a_comparison_calls_no_function_for_each_log() -> None:
    """All logs are compared in one event loop step."""
    mesh = Mesh(2)
    one, two = mesh.nodes
    with one.database.transaction():
        for number in range(4_000):
            one.store.create(LogName("notes", bytes(32), number.to_bytes(16)), None, None)
    one.start(mesh.now)
    mesh.connect_all()
    mesh.settle()
    assert len(shown(one, two)) == 4_000
    with cProfile.Profile() as calls:
        shown(one, two).digest()
    assert sum(call.callcount for call in calls.getstats()) < 2_000
