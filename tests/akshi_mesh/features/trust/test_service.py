"""Every trust change is audited before it takes effect, and fails if it cannot be."""

from pathlib import Path

import pytest

from akshi_mesh.features.audit.reader import AuditReader
from akshi_mesh.features.trust.manager import TrustManager
from akshi_mesh.features.trust.service import noting
from identity.files import create_node_key
from identity.keys import SigningKey
from identity.trust import Right
from sync.errors import StoreFull
from tests.akshi_mesh.features.audit.logs import SmallLog

PEER = SigningKey.from_seed(b"p" * 32)
DID = str(PEER.did)


@pytest.fixture
def log() -> SmallLog:
    return SmallLog()


@pytest.fixture
def book(tmp_path: Path, log: SmallLog) -> TrustManager:
    create_node_key(tmp_path)
    book = TrustManager(tmp_path, now_ms=lambda: 0)
    book.before_write(noting(log.log))
    return book


def noted(book: AuditReader) -> list[tuple[str, str, str]]:
    return [(kept.event.value, kept.code, kept.fact("subject")) for _, kept in book.tail(limit=10)]


def test_every_trust_change_is_audited(book: TrustManager, log: SmallLog) -> None:
    book.replace(book.store.add(PEER.public_key, petname="bob"))
    book.replace(book.store.add(PEER.public_key, rights=[Right.parse("a2a:*")]))
    book.replace(book.store.with_accepted_fork(PEER.public_key))
    book.replace(book.store.remove(PEER.public_key))
    book.replace(book.store.add(PEER.public_key))
    assert book.revoke(PEER.public_key)
    assert not book.revoke(PEER.public_key)
    assert noted(log.book) == [
        ("trust", "added", DID),
        ("trust", "changed", DID),
        ("trust", "fork-accepted", DID),
        ("trust", "removed", DID),
        ("trust", "added", DID),
        ("trust", "revoked", DID),
    ]
    changed = log.book.tail(limit=5)[0][1]
    assert (changed.fact("rights"), changed.fact("name")) == ("a2a:*", "bob")


def test_a_change_that_cannot_be_recorded_does_not_happen(
    book: TrustManager, log: SmallLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(row: object, *, fsync: bool) -> None:
        raise StoreFull("node.db", "full")

    monkeypatch.setattr(log.log, "_append", full)
    with pytest.raises(StoreFull):
        book.replace(book.store.add(PEER.public_key))
    assert book.store.get(PEER.public_key) is None
