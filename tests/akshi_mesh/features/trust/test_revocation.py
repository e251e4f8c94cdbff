"""Key revocations: which are accepted, who is notified, and what survives a crash."""

import errno
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import trio.testing

from akshi_mesh.features.trust.effects import (
    INDIRECT_REVOCATIONS_MAX,
    PAGE,
    Revocations,
    TrustEffects,
)
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.service import TABLES, TrustService, keep
from akshi_mesh.process import machine_clock
from identity.errors import KeyFileError, TrustRefused
from identity.files import create_node_key
from identity.keys import Did, SigningKey, twin
from identity.trust import Right
from sandbox.agents.agent import CANCEL_GRACE_S
from sync.clock import EARLIEST_MS
from sync.errors import StorageUnavailable, StoreFull
from sync.storage.database import Database
from sync.tasks.events import RightsChanged, TrustLost

LOST = SigningKey.from_seed(b"l" * 32).public_key
AUTHOR = b"a" * 32
PEER, OTHER = b"p" * 32, b"o" * 32


class LimitedLinks:
    """Links with capacity for a limited number of messages."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.heard: list[tuple[bytes, bytes]] = []

    def tell(self, peer: bytes, message_type: int, body: bytes) -> bool:
        self.room -= 1
        if self.room >= 0:
            self.heard.append((peer, body))
        return self.room >= 0


@pytest.fixture
def book(tmp_path: Path) -> TrustManager:
    create_node_key(tmp_path)
    return TrustManager(tmp_path, now_ms=lambda: 0)


@pytest.fixture
def database() -> Database:
    return Database.open(":memory:", schemas=TABLES)


@pytest.fixture
def links() -> LimitedLinks:
    return LimitedLinks(9)


@pytest.fixture
def revocations(book: TrustManager, database: Database, links: LimitedLinks) -> Revocations:
    def is_author(key: bytes) -> bool:
        return key == AUTHOR

    return Revocations(database, book, send=links.tell, linked={PEER, OTHER}, is_author=is_author)


def key_of(number: int) -> bytes:
    return SigningKey.from_seed(number.to_bytes(32, "big")).public_key


@pytest.mark.parametrize("of", [LOST, twin(LOST)])
def test_revocation_of_unknown_key_is_remembered_but_not_spread(
    tmp_path: Path, database: Database, revocations: Revocations, links: LimitedLinks, of: bytes
) -> None:
    assert not revocations.take(of, b"proof")
    commits = database.commits
    assert not revocations.take(of, b"proof")
    assert (links.heard, database.commits) == ([], commits)
    later = TrustManager(tmp_path, now_ms=lambda: 0)
    assert not later.store.revoked, "anyone can revoke new keys, so the trust file has none"
    replace(revocations, trust=later).restore()
    for trust in (revocations.trust, later):
        assert trust.store.is_revoked(LOST)
        with pytest.raises(TrustRefused, match="revoked"):
            trust.store.add(LOST)


def test_remembered_revocation_removes_trust_that_was_added_while_stopped(
    tmp_path: Path, revocations: Revocations
) -> None:
    revocations.take(LOST, b"proof")
    later = TrustManager(tmp_path, now_ms=lambda: 0)
    later.replace(later.store.add(LOST))
    replace(revocations, trust=later).restore()
    assert (later.lookup(LOST), later.store.revoked) == (None, {LOST})


def test_only_the_latest_revocations_of_unknown_keys_are_remembered(
    book: TrustManager, revocations: Revocations, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("akshi_mesh.features.trust.effects.STRANGERS_MAX", 2)
    keys = list(map(key_of, range(3)))
    for key in keys:
        revocations.take(key, b"proof")
    assert list(map(book.store.is_revoked, keys)) == [False, True, True]


@pytest.mark.parametrize("why", [errno.EROFS, errno.EMFILE, None])
def test_revocation_holds_although_the_trust_file_cannot_be_written(
    tmp_path: Path,
    book: TrustManager,
    database: Database,
    revocations: Revocations,
    monkeypatch: pytest.MonkeyPatch,
    why: int | None,
) -> None:
    """Otherwise, the reporting peer would be blocked, and each retry would add a record."""
    book.replace(book.store.add(LOST))
    asked: list[object] = []
    book.before_write(lambda *change: asked.append(change))

    def refuses(home: Path, _: object) -> None:
        raise KeyFileError(str(home), "lets others in") if why is None else OSError(why, "no")

    with monkeypatch.context() as patch:
        patch.setattr("akshi_mesh.features.trust.trust_file.save_trust", refuses)
        with pytest.raises(StorageUnavailable):
            revocations.take(LOST, b"proof")
        assert book.lookup(LOST) is None
        assert revocations.take(LOST, b"proof")
        assert len(asked) == 1
    later = TrustManager(tmp_path, now_ms=lambda: 0)
    assert later.lookup(LOST) is not None, "the file does not know it"
    Revocations(
        database, later, send=revocations.send, linked=set(), is_author=lambda _: False
    ).restore()
    assert later.lookup(LOST) is None
    assert LOST in TrustManager(tmp_path, now_ms=lambda: 0).store.revoked


@pytest.mark.parametrize("of", [LOST, twin(LOST)])
def test_revocation_of_key_or_its_negation_removes_trust_and_spreads(
    book: TrustManager, revocations: Revocations, links: LimitedLinks, of: bytes
) -> None:
    book.replace(book.store.add(LOST))
    assert revocations.take(of, b"proof")
    assert book.lookup(LOST) is None
    assert sorted(links.heard) == [(OTHER, b"proof"), (PEER, b"proof")]


def test_duplicate_revocation_writes_nothing(
    book: TrustManager, database: Database, revocations: Revocations, links: LimitedLinks
) -> None:
    book.replace(book.store.add(LOST))
    revocations.take(LOST, b"proof")
    links.heard.clear()
    commits = database.commits
    assert revocations.take(LOST, b"proof")
    assert (links.heard, database.commits) == ([], commits)


def test_revocations_of_journal_authors_are_accepted_up_to_limit(
    book: TrustManager, revocations: Revocations
) -> None:
    assert revocations.take(AUTHOR, b"proof")
    store = book.store
    for number in range(INDIRECT_REVOCATIONS_MAX):
        store = store.revoke(key_of(number + 1))
    book.replace(store)
    assert revocations.take(AUTHOR, b"proof"), "known already"
    assert not revocations.take(key_of(0), b"proof")


def test_revocations_continue_after_a_full_queue(
    database: Database, revocations: Revocations, links: LimitedLinks
) -> None:
    proofs = {key_of(number): b"%d" % number for number in range(2 * PAGE)}
    for author, data in proofs.items():
        keep(database, author, data)
    links.room = PAGE // 2
    revocations.link_up(PEER)
    assert len(links.heard) == PAGE // 2
    for _ in range(9):
        links.room = PAGE // 2
        revocations.link_room(PEER)
    assert sorted(data for _, data in links.heard) == sorted(proofs.values()), "each once"


def test_revocation_is_sent_later_if_the_queue_is_full(
    book: TrustManager, revocations: Revocations, links: LimitedLinks
) -> None:
    book.replace(book.store.add(LOST))
    links.room = 0
    revocations.take(LOST, b"proof")
    links.room = 9
    revocations.link_room(PEER)
    revocations.link_down(OTHER)
    revocations.link_room(OTHER)
    assert links.heard == [(PEER, b"proof")]


def test_revoked_key_stays_removed_although_the_proof_cannot_be_stored(
    book: TrustManager,
    database: Database,
    revocations: Revocations,
    links: LimitedLinks,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    book.replace(book.store.add(LOST))

    def full(*_: object) -> None:
        raise StoreFull("node.db", "disk full")

    with monkeypatch.context() as patch:
        patch.setattr(database, "execute", full)
        with pytest.raises(StoreFull):
            revocations.take(LOST, b"proof")
    assert book.lookup(LOST) is None
    assert revocations.take(LOST, b"proof"), "and the retry passes it on"
    assert len(links.heard) == 2


def test_accepting_fork_requires_synced_write(book: TrustManager, database: Database) -> None:
    is_full = True

    def accept_fork(_: bytes) -> None:
        if is_full:
            raise StoreFull("node.db", "full")

    parts: Any = SimpleNamespace(
        transaction=database.transaction,
        journals=SimpleNamespace(accept_fork=accept_fork),
        handle_journal_event=lambda _: None,
    )
    effects = TrustEffects(
        me=PEER, mesh=parts, links=parts, addresses=parts, trust=book, settled_ms=int
    )
    book.listen(effects.changed)
    with pytest.raises(StoreFull):
        book.replace(book.store.with_accepted_fork(LOST))
    assert not book.store.accepted_forks
    is_full, syncs = False, database.syncs
    book.replace(book.store.with_accepted_fork(LOST))
    assert (book.store.accepted_forks, database.syncs) == ({LOST}, syncs + 1)


def test_removal_of_a_right_stops_the_tasks_that_needed_it(tmp_path: Path) -> None:
    create_node_key(tmp_path)
    trust, mesh, right = TrustManager(tmp_path, now_ms=int), Mock(), Right.parse("a2a:reader")
    effects = TrustEffects(
        me=PEER, mesh=mesh, links=Mock(), addresses=Mock(), trust=trust, settled_ms=int
    )
    trust.listen(effects.changed)
    trust.replace(trust.store.add(LOST, rights=[right]))
    mesh.handle_task_event.assert_not_called()
    trust.replace(trust.store.without_right(LOST, right))
    mesh.handle_task_event.assert_called_once_with(RightsChanged(LOST))


async def test_trust_duration_is_preserved_when_fast_clock_is_corrected(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """The node restarts in between. Nothing changes until the clock has settled."""
    create_node_key(tmp_path)
    now_ms = settled_ms = 2 * EARLIEST_MS
    unused: Any = dict.fromkeys(("network", "withdraw", "pass_on", "has_forked"))
    before = TrustService(tmp_path, now_ms=lambda: now_ms, **unused)
    before.add(str(Did(LOST)), until_ms=now_ms + 1_000)
    before.add(str(Did(LOST)), name="bob")
    now_ms = EARLIEST_MS
    trust = TrustManager(tmp_path, now_ms=lambda: now_ms)
    others: Any = {"mesh": Mock(), "links": Mock(), "addresses": Mock()}
    await nursery.start(
        TrustEffects(me=PEER, trust=trust, settled_ms=lambda: settled_ms, **others).run
    )
    ends = []
    for settled_ms in (2 * EARLIEST_MS, EARLIEST_MS):  # noqa: B007 - the clock reads it
        await trio.sleep(2)
        ends += [entry.until_ms for entry in trust.store]
    assert ends == [2 * EARLIEST_MS + 1_000, EARLIEST_MS + 1_000]


@pytest.mark.parametrize("by_grant", [False, True])
async def test_tasks_stop_within_a_second_of_trust_expiry(
    tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock, by_grant: bool
) -> None:
    """A cancelled task can run for its grace period, which leaves less than a second."""
    create_node_key(tmp_path)
    trust = TrustManager(tmp_path, now_ms=lambda: EARLIEST_MS + int(trio.current_time() * 1_000))
    until_ms = EARLIEST_MS + 1_001  # just after a tick
    if by_grant:
        shown = [Mock(holder=LOST)]
        trust.grants = Mock(shown=shown, **{"lookup.return_value": None})
        trust.grants.invalid_presented_grants = lambda _, now_ms: (
            shown if now_ms >= until_ms else []
        )
    else:
        trust.replace(trust.store.add(LOST, until_ms=until_ms))
    mesh = Mock()
    effects = TrustEffects(
        me=PEER, mesh=mesh, links=Mock(), addresses=Mock(), trust=trust, settled_ms=int
    )
    await nursery.start(effects.run)
    await trio.sleep_until(1.001)
    mesh.handle_task_event.assert_not_called()
    await trio.sleep(1 - CANCEL_GRACE_S)
    mesh.handle_task_event.assert_called_with(TrustLost(LOST))


@pytest.mark.parametrize("is_corrected", [False, True])
def test_expiry_by_an_unsettled_clock_refuses_at_once_but_is_final_later(
    tmp_path, monkeypatch, is_corrected
):
    create_node_key(tmp_path)
    now_ms = 2 * EARLIEST_MS
    trust = TrustManager(tmp_path, now_ms=lambda: now_ms)
    trust.replace(trust.store.add(LOST, until_ms=EARLIEST_MS + 1))
    monkeypatch.setattr(machine_clock, "wall_ms", lambda: now_ms)
    monkeypatch.setattr(machine_clock, "settled_ms", lambda: EARLIEST_MS)
    mesh = Mock()
    effects = TrustEffects(
        me=PEER, mesh=mesh, links=Mock(), addresses=Mock(), trust=trust, settled_ms=int
    )
    effects.expire()
    assert not trust.is_trusted(LOST)
    mesh.handle_task_event.assert_called_once_with(TrustLost(LOST, is_final=False))
    now_ms = EARLIEST_MS if is_corrected else now_ms
    monkeypatch.setattr(machine_clock, "settled_ms", lambda: now_ms)
    effects.expire()
    mesh.handle_task_event.assert_called_with((RightsChanged if is_corrected else TrustLost)(LOST))
