"""Who may erase, how much, and what a peer's word is worth."""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from sync.errors import JournalError
from sync.journal import messages, quota, receiver
from sync.journal.check import salvage_journals
from sync.journal.entry import ERASURES, Entry, EntryPlace
from sync.journal.erasures import DAILY_MAX, DAY_MS
from sync.journal.members import NoFleets
from sync.journal.messages import EntryNotKept, Misbehaved, PolicyChanged
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.messages import LinkUp
from tests.databases import empty_database
from tests.sync.journal.erasing import (
    OTHERS,
    TEXTS,
    ErasingMesh,
    erasure_log,
    numbered,
    release,
    remove_all,
    whole_log,
)
from tests.sync.journal.staging import agent_of, word_of
from tests.sync.journal_mesh import NETWORK


@pytest.fixture
def mesh():
    """Three nodes, of which the first two are linked."""
    mesh = ErasingMesh(3)
    mesh.link(*mesh.nodes[:2], seconds=0)
    return mesh


def test_another_writer_erases_nothing(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    mesh.sign_records(bob, secret)
    assert ann.store.log(erasure_log(bob)).size == 1
    assert (ann.engine.erasures.waiting(), release(ann, bob)) == ({}, 0)
    mesh.assert_has(ann, TEXTS)
    assert bob.engine.confirmations.of("notes", [secret]) == {ann.id: False}


@pytest.mark.parametrize(("hashed", "texts"), [((), TEXTS), ((1,), OTHERS)])
def test_early_erasure_by_another_writer_neither_hides_nor_excuses(mesh, hashed, texts):
    ann, bob, cy = mesh.nodes
    _, secret, _ = mesh.append(cy)
    mesh.sign_records(bob, secret)
    mesh.send(bob, ann, whole_log(cy, secret.log, hashed=hashed))
    mesh.assert_has(ann, texts, missing=len(hashed))


def test_agent_erases_neither_its_own_entries_nor_its_nodes(mesh):
    ann, bob, _ = mesh.nodes
    agent = agent_of(mesh, ann).public_key
    mesh.sign_records(ann, *mesh.append(ann, author=agent), *mesh.append(ann), author=agent)
    assert bob.store.has_log("notes" + ERASURES, agent)
    mesh.assert_has(bob, TEXTS * 2)


def test_nobody_appends_to_an_erasure_log_by_its_name(mesh):
    ann = mesh.nodes[0]
    fields = {"tag": "", "text": "", "originator": "", "now": mesh.now}
    with pytest.raises(JournalError):
        ann.engine.append("notes" + ERASURES, ann.id, **fields)
    with pytest.raises(JournalError):
        ann.engine.stage("notes" + ERASURES, ann.id, task_id=bytes(32), number=0, **fields)


def test_records_for_other_journals_or_records_and_malformed_ones_have_no_effect(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    mesh.append(ann, ["x"], journal="other")
    mesh.perform(ann, ann.handle(PolicyChanged(), mesh.now))
    mesh.sign_records(ann, secret, journal="other")
    mesh.sign_records(ann, "nonsense", EntryPlace(erasure_log(ann), 0))
    assert bob.store.has_log("other" + ERASURES, ann.id)
    assert not bob.database.rows("SELECT * FROM journal_tombstones")
    mesh.erase(ann, secret)
    mesh.assert_has(bob, OTHERS, erased=1)


def test_reader_erases_what_it_wrote_earlier(mesh):
    ann, bob, cy = mesh.nodes
    mesh.link(bob, cy)
    _, secret, _ = mesh.append(ann)
    for node in (bob, cy):
        node.policy.strangers.add(ann.id)
    mesh.append(ann, ["refused"])
    mesh.erase(ann, secret)
    mesh.assert_idle()
    for node in (bob, cy):
        mesh.assert_has(node, OTHERS, erased=1)


def test_erasure_log_of_a_stranger_is_not_stored(mesh):
    ann, bob, _ = mesh.nodes
    bob.policy.strangers.add(ann.id)
    mesh.erase(ann, mesh.append(ann)[1])
    mesh.assert_idle()
    assert bob.store.log(erasure_log(ann)) is None
    assert bob.engine.peers.rejected_authors("notes") == {ann.id: ann.id}


def test_erasure_log_of_an_unshared_journal_is_not_served(mesh):
    ann, _, cy = mesh.nodes
    mesh.erase(ann, mesh.append(ann)[1])
    ann.policy.barred.add((cy.id, "notes"))
    mesh.link(ann, cy)
    for request in (messages.Want(erasure_log(ann), 0), messages.AskApplied(erasure_log(ann))):
        assert mesh.send(cy, ann, request) == []


def test_relayed_writer_erases_within_the_quota_of_its_relay(mesh):
    ann, bob, cy = mesh.nodes
    cy.policy.strangers.add(ann.id)
    cy.policy.takes_all_writers = lambda _peer, journal: journal == "notes"
    mesh.link(bob, cy)
    mesh.erase(ann, mesh.append(ann)[1])
    mesh.assert_idle()
    mesh.assert_has(cy, OTHERS, erased=1)
    assert cy.store.received_bytes(ann.id) == 0


def remove(mesh, node, author):
    node.policy.strangers.add(author.id)
    node.policy.may_erase = lambda _journal, key, *, is_member: is_member or key != author.id
    mesh.perform(node, node.handle(PolicyChanged(), mesh.now))


def test_each_erasure_of_a_removed_node_waits_for_the_owner(mesh):
    ann, bob, cy = mesh.nodes
    mesh.link(bob, cy)
    places = mesh.append(ann)
    remove(mesh, cy, ann)
    for erased, place in enumerate(places):
        mesh.erase(ann, place)
        mesh.assert_idle()
        mesh.assert_has(cy, TEXTS[erased:], erased=erased)
        assert cy.engine.erasures.waiting() == {("notes", ann.id): 1}
        assert release(cy, ann) == 1
    mesh.assert_has(cy, [], erased=3)


def test_relay_does_not_forward_the_erasure_of_a_node_that_it_has_removed():
    mesh = ErasingMesh(4)
    ann, friend, relay, far = mesh.nodes
    far.policy.strangers.add(ann.id)
    far.policy.takes_all_writers = lambda _peer, _journal: True
    for pair in ((ann, friend), (friend, relay), (relay, far)):
        mesh.link(*pair)
    first, secret, _ = mesh.append(ann)
    mesh.erase(ann, first)
    remove(mesh, relay, ann)
    mesh.erase(ann, secret)
    mesh.settle(30)
    mesh.assert_idle()
    assert relay.engine.erasures.waiting()
    mesh.assert_has(far, TEXTS[1:], erased=1)


@pytest.mark.parametrize("is_admitted", [False, True])
def test_blocked_node_deletes_nothing(mesh, is_admitted):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    bob.policy.blocked.add(ann.id)
    if not is_admitted:
        bob.policy.strangers.add(ann.id)
    mesh.erase(ann, secret)
    mesh.settle(30)
    assert (bob.engine.erasures.waiting(), release(bob, ann)) == ({}, 0)
    mesh.assert_has(bob, TEXTS)
    assert not ann.engine.confirmations.of("notes", [secret]).get(bob.id)

    bob.policy.blocked.clear()
    mesh.perform(bob, bob.handle(PolicyChanged(), mesh.now))
    mesh.settle(30)
    assert release(bob, ann) == int(is_admitted)
    mesh.assert_has(bob, OTHERS, erased=1)


@pytest.mark.parametrize("when", ["stored", "released", "on arrival"])
def test_applied_erasure_outlasts_a_removal_and_its_signers_revocation(mesh, when):
    ann, bob, cy = mesh.nodes
    if when == "on arrival":
        mesh.cut_all()
    mesh.link(ann, cy)
    places = mesh.append(ann, numbered(DAILY_MAX + 1) if when == "released" else ["secret"])
    mesh.settle(30)
    entries = whole_log(ann, places[0].log)
    mesh.cut(ann, cy)  # it keeps the entries
    mesh.erase(ann, *places)
    if when == "on arrival":
        bob.handle(LinkUp(cy.id), mesh.now)
        mesh.send(cy, bob, messages.Names(("notes",)))
        mesh.send(cy, bob, whole_log(ann, erasure_log(ann)))
        mesh.send(cy, bob, entries)
    assert release(bob, ann) == (when == "released")
    mesh.cut_all()
    bob.policy.blocked.add(ann.id)
    remove_all(bob)
    with bob.database.transaction():
        bob.store.want_again(bob.store.log(places[0].log))
    mesh.link(bob, cy)
    mesh.assert_has(bob, [], erased=len(places))


@pytest.mark.parametrize("obeyed", [DAILY_MAX, 0], ids=["trusted", "blocked"])
def test_recovery_judges_the_erasures_that_came_after_the_repair(mesh, obeyed):
    ann, bob, _ = mesh.nodes
    empty = ErasingMesh(2).nodes[1].database.image()
    places = mesh.append(ann, numbered(DAILY_MAX + 2))
    aside = empty_database(JOURNALS_SCHEMA)
    aside.restore(bob.database.image())
    mesh.cut_all()
    mesh.erase(ann, *places)
    bob.database.restore(empty)
    bob.start(mesh.now)
    bob.handle(LinkUp(ann.id), mesh.now)
    mesh.send(ann, bob, messages.Names(("notes",)))
    mesh.send(ann, bob, whole_log(ann, erasure_log(ann)))

    if not obeyed:
        bob.policy.blocked.add(ann.id)
    may_erase = partial(bob.policy.may_erase, is_member=True)
    with bob.database.transaction():
        salvage_journals(aside, bob.database, network=NETWORK, may_erase=may_erase)
    bob.start(mesh.now)
    assert bob.texts(mesh.now) == numbered(DAILY_MAX + 2)[obeyed:]
    assert release(bob, ann) == (2 if obeyed else 0)


def test_blocked_node_cannot_erase_by_posing_as_an_agent(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    accomplice = mesh.nodes[2]
    bob.policy.blocked.add(ann.id)
    with bob.database.transaction():
        attestation = word_of(accomplice, ann.key, mesh.now.wall_ms)
        bob.store.authors.keep_attestation(ann.id, accomplice.id, attestation, is_mutual=True)
    mesh.link(bob, accomplice)
    mesh.sign_records(accomplice, secret)
    mesh.assert_has(bob, TEXTS)


def test_revoked_member_deletes_nothing(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    mesh.cut_all()
    with bob.database.transaction():
        bob.store.authors.keep_membership(ann.id, b"chain")
    bob.members = NoFleets()
    bob.members.open = lambda _chain, _node: SimpleNamespace(issued_ms=0)
    bob.members.is_revoked = lambda _membership: True
    bob.start(mesh.now)
    mesh.erase(ann, secret)
    mesh.link(ann, bob)
    assert bob.store.log(erasure_log(ann))
    assert bob.texts(mesh.now) == TEXTS


@pytest.mark.parametrize(("hashed", "texts"), [((), TEXTS), ((1,), OTHERS)])
def test_erasure_of_a_blocked_node_only_accounts_for_a_hash(mesh, hashed, texts):
    ann, bob, cy = mesh.nodes
    _, secret, _ = mesh.append(cy)
    entries = whole_log(cy, secret.log, hashed=hashed)
    mesh.erase(cy, secret)
    bob.policy.blocked.add(cy.id)
    mesh.send(ann, bob, whole_log(cy, erasure_log(cy)))
    mesh.send(ann, bob, entries)
    mesh.assert_idle()
    mesh.assert_has(bob, texts, erased=len(hashed))


# --- bare hashes ----------------------------------------------------------------------------------


def test_bare_hash_does_not_replace_a_stored_entry(mesh):
    ann, bob, cy = mesh.nodes
    _, secret, _ = mesh.append(cy)
    mesh.send(ann, bob, whole_log(cy, secret.log))
    mesh.append(cy, ["new"])
    mesh.send(ann, bob, whole_log(cy, secret.log, hashed=[1]))
    mesh.assert_has(bob, [*TEXTS, "new"])


def test_bare_hash_is_missing_until_another_peer_supplies_the_entry(mesh):
    relay, bob, cy = mesh.nodes
    _, secret, _ = mesh.append(cy)
    mesh.send(relay, bob, whole_log(cy, secret.log, hashed=[1]))
    mesh.settle(30)
    mesh.assert_has(bob, OTHERS, missing=1)
    assert not bob.engine.erasures.is_erased("notes", secret)
    assert mesh.messages_to(bob, messages.Entries) == [], "a hash is not sent again"
    mesh.link(bob, cy)
    mesh.assert_idle()
    for node in (bob, relay):
        mesh.assert_has(node, TEXTS)
    remove_all(bob)
    assert bob.store.received_bytes(cy.id) == quota.LOG_OVERHEAD_BYTES


def test_withheld_entry_is_not_replaced_by_a_forgery_or_for_a_refused_author(mesh):
    relay, bob, cy = mesh.nodes
    _, secret, _ = mesh.append(cy)
    message = whole_log(cy, secret.log, hashed=[1])
    mesh.send(relay, bob, message)
    forged = Entry(1, bytes(16), "", "", "lie").encode()
    mesh.send(relay, bob, replace(message, entries=(forged,) * 3))
    bob.policy.strangers.add(cy.id)
    mesh.send(relay, bob, whole_log(cy, secret.log))
    mesh.assert_has(bob, OTHERS, missing=1)


def test_wrong_hash_and_incomplete_erasure_log_are_violations(mesh):
    relay, bob, cy = mesh.nodes
    places = mesh.append(cy)
    wrong = replace(whole_log(cy, places[0].log), entries=(bytes(33),) * 3)
    mesh.erase(cy, *places)
    hashed = whole_log(cy, erasure_log(cy), hashed=[0])
    skipped = replace(hashed, start=1, entries=hashed.entries[1:], peaks=hashed.entries[0][1:])
    for message in (wrong, hashed, skipped):
        assert list(map(type, mesh.send(relay, bob, message))) == [Misbehaved]


def test_relay_cannot_stop_a_log_by_withholding_its_checkpoints(mesh):
    ann, bob, cy = mesh.nodes
    texts = [text + "x" * 15_000 for text in numbered(9)]
    log = mesh.append(cy, texts)[0].log
    mesh.send(ann, bob, whole_log(cy, log, hashed=range(9)))
    mesh.cut_all()
    mesh.link(bob, cy)
    mesh.link(ann, bob, seconds=60)
    mesh.assert_has(ann, texts)


def test_withheld_entries_of_a_log_are_bounded(mesh, monkeypatch):
    monkeypatch.setattr(receiver, "WITHHELD_MAX", 3)
    relay, bob, cy = mesh.nodes
    for _ in range(2):
        mesh.send(relay, bob, whole_log(cy, mesh.append(cy)[0].log, hashed=range(6)))
    mesh.assert_has(bob, [], missing=3)


# --- the daily limit, confirmations and quotas ----------------------------------------------------


def test_erasures_beyond_the_daily_limit_wait_for_the_owner(mesh):
    ann, bob, _ = mesh.nodes
    texts = numbered(DAILY_MAX + 3)
    *first, second, third, fourth = mesh.append(ann, texts)
    mesh.erase(ann, *first, second)
    assert ann.engine.confirmations.of("notes", first) == {bob.id: True}
    assert ann.engine.confirmations.of("notes", [*first, second]) == {bob.id: False}
    for place, pause_s in ((third, 0), (fourth, DAY_MS / 1000)):
        mesh.cut_all()
        mesh.now_s += pause_s
        ann.start(mesh.now)
        bob.start(mesh.now)
        mesh.erase(ann, place)
        assert ann.engine.confirmations.of("notes", [*first, place]) == {}
        mesh.link(ann, bob)
    mesh.assert_has(bob, texts[-3:-1], erased=DAILY_MAX + 1)
    assert bob.engine.erasures.waiting() == {("notes", ann.id): 2}
    assert [release(bob, ann), release(bob, ann)] == [2, 0]
    mesh.assert_idle()
    mesh.assert_has(bob, [], erased=len(texts))
    assert ann.engine.confirmations.of("notes", [second, third, fourth]) == {bob.id: True}


def test_daily_limit_spans_the_journals_and_agents_of_a_node(mesh):
    ann, bob, _ = mesh.nodes
    others = mesh.append(ann, numbered(DAILY_MAX), journal="other")
    mesh.perform(ann, ann.handle(PolicyChanged(), mesh.now))
    mesh.settle(30)
    mesh.erase(ann, *others, journal="other")
    mesh.erase(ann, mesh.append(ann, author=agent_of(mesh, ann).public_key)[1])
    mesh.assert_has(bob, TEXTS)
    remove_all(bob)
    assert bob.engine.erasures.waiting() == {}


def test_peer_cannot_confirm_future_erasures(mesh):
    ann, bob, _ = mesh.nodes
    first, second, _ = mesh.append(ann)
    mesh.erase(ann, first)
    mesh.send(bob, ann, messages.ErasuresApplied(erasure_log(ann), 99, 99))
    mesh.cut_all()
    mesh.erase(ann, second)
    assert ann.engine.confirmations.of("notes", [second]) == {}


def test_erasure_uses_quota_and_frees_that_of_its_entry(mesh):
    ann, bob, _ = mesh.nodes
    mesh.erase(ann, *mesh.append(ann, ["x" * 9_000]))
    assert bob.store.received_bytes(ann.id) < 3_000
    remove_all(bob)
    (record,) = whole_log(ann, erasure_log(ann)).entries
    expected = 2 * quota.LOG_OVERHEAD_BYTES + quota.counted_bytes(record)
    assert bob.store.received_bytes(ann.id) == expected


def test_full_quota_accepts_an_erasure_that_follows_those_of_refused_entries(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    with bob.database.transaction():
        bob.store.count_received_bytes(ann.id, quota.QUOTA_MB_DEFAULT << 20)
    mesh.erase(ann, *mesh.append(ann, ["refused"]), secret)
    mesh.assert_has(bob, OTHERS, erased=1)


def test_exhausted_reserve_accepts_only_erasures_of_stored_entries(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    with bob.database.transaction():
        bob.store.count_received_bytes(ann.id, 1 << 40)
    mesh.erase(ann, secret)
    mesh.assert_has(bob, OTHERS, erased=1)
    mesh.sign_records(ann, secret)
    assert bob.store.log(erasure_log(ann)).size == 1
    assert any(isinstance(effect, EntryNotKept) for effect in bob.effects)


@pytest.mark.parametrize("is_trusted", [True, False])
def test_erasure_reaches_a_consumers_copy_after_the_original_is_gone(mesh, is_trusted):
    ann, bob, cy = mesh.nodes
    mesh.link(bob, cy)
    places = mesh.append(ann)[:2]
    aside = cy.engine.consumers.aside
    for place, data in zip(places, whole_log(ann, places[0].log).entries, strict=False):
        aside.add("c", place, data, code="", why="")
    if not is_trusted:
        remove(mesh, cy, ann)
    mesh.erase(ann, places[0])
    remove_all(cy)
    mesh.erase(ann, places[1])
    assert aside.count("c") == release(cy, ann) == (0 if is_trusted else 2)
    assert (aside.count("c"), cy.engine.erasures.waiting()) == (0, {})
