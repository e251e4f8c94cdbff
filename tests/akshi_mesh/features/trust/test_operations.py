"""The owner's trust operations, on a running node and on a stopped one."""

from pathlib import Path
from typing import Any

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OWNER, Operation
from akshi_mesh.config.model import Config
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.features.audit.reader import AuditReader
from akshi_mesh.features.grant.service import GrantStore
from akshi_mesh.features.trust import operations
from akshi_mesh.features.trust.effects import Revocations
from akshi_mesh.features.trust.operations import TrustedInfo
from akshi_mesh.features.trust.service import TrustService
from akshi_mesh.process.home import Home
from akshi_mesh.program.hook_providers import home_hooks
from identity.attestation import seal_revocation
from identity.files import load_trust
from identity.grants import make_grant
from identity.keys import SigningKey
from identity.trust import NOTHING, Right
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage.database import Database
from tests.akshi_mesh.features.trust.world import ME, new_service, service_at

PEER = SigningKey.from_seed(b"p" * 32)
DID = str(PEER.did)


@pytest.fixture
def trust(tmp_path: Path) -> TrustService:
    return new_service(tmp_path / "home")


@pytest.fixture
def home(tmp_path: Path) -> Home:
    home = Home(tmp_path / "home")
    home.create()
    return home


def ask(trust: TrustService, operation: Operation[..., Any], *args: Any, **kwargs: Any) -> Any:
    return trio.run(operation.run, trust, OWNER, operation.bind(*args, **kwargs))


def at_rest(home: Home, operation: Operation[..., Any], *args: Any, **kwargs: Any) -> Any:
    return call_offline(home_hooks(), home, Config, operation, operation.bind(*args, **kwargs))


def test_add_keeps_existing_rights(trust: TrustService) -> None:
    ask(trust, operations.add, DID, name="bob", allow=["a2a:*"], until_ms=5_000)
    added = ask(trust, operations.add, "bob", caps=["journal"])
    assert added == TrustedInfo(DID, "bob", None, ("a2a:*",), ("journal",), None, 5_000, "trusted")
    assert ask(trust, operations.list_) == [added]
    assert ask(trust, operations.show, DID) == added


def test_add_refuses_the_node_itself(trust: TrustService) -> None:
    with pytest.raises(BadRequest, match="the node itself"):
        ask(trust, operations.add, str(ME.did))


def test_remove_withdraws_grants_of_an_untrusted_node(
    trust: TrustService, monkeypatch: pytest.MonkeyPatch
) -> None:
    withdrawn: list[bytes] = []

    def withdraw(key: bytes) -> bool:
        withdrawn.append(key)
        return True

    monkeypatch.setattr(trust, "_withdraw", withdraw)
    assert ask(trust, operations.remove, DID) == {"note": "its grants are withdrawn"}
    assert withdrawn == [PEER.public_key]


def test_changes_on_stopped_node_are_audited(home: Home) -> None:
    at_rest(home, operations.add, DID)
    at_rest(home, operations.remove, DID)
    reader = AuditReader(Database.read_only(str(home.database_path)))
    told = [(kept.code, kept.fact("subject")) for _, kept in reader.tail(limit=10)]
    assert told == [("added", DID), ("removed", DID)]
    assert load_trust(home.path).get(PEER.public_key) is None


def test_list_of_a_node_that_never_ran_writes_nothing(home: Home) -> None:
    before = sorted(home.path.rglob("*"))
    assert at_rest(home, operations.list_) == []
    assert sorted(home.path.rglob("*")) == before


def test_remove_withdraws_grants_while_no_node_runs(home: Home) -> None:
    at_rest(home, operations.add, DID)
    grant = make_grant(
        ME,
        PEER.public_key,
        rights=[Right.parse("a2a:*")],
        scope=NOTHING,
        network="akshi",
        nonce=bytes(16),
        issued_ms=1,
        until_ms=3_600_000,
    )

    def grants() -> GrantStore:
        database = Database.open(str(home.database_path), schemas=())
        store = GrantStore(database, me=ME.public_key, network="akshi")
        store.load()
        return store

    grants().keep("shown", grant)
    at_rest(home, operations.remove, DID)
    assert grants().of(PEER.public_key, load_trust(home.path), 2) is None


def test_revocation_is_sent_at_the_next_start(home: Home) -> None:
    proof = seal_revocation(PEER, network="akshi", nonce=bytes(16), issued_ms=1)
    assert at_rest(home, operations.revoked, proof).state == "revoked"
    heard: list[bytes] = []

    def tell(peer: bytes, message_type: int, body: bytes) -> bool:
        heard.append(body)
        return True

    database = Database.open(str(home.database_path), schemas=())
    trust = service_at(home.path)
    revocations = Revocations(database, trust, send=tell, linked=set(), is_author=lambda _: False)
    revocations.link_up(b"p")
    database.close()
    assert heard == [proof]


def test_accept_fork_requires_existing_fork(home: Home) -> None:
    at_rest(home, operations.add, DID)
    with pytest.raises(NotFound, match="has not forked any journal"):
        at_rest(home, operations.accept_fork, DID)


def test_accept_fork_works_offline_and_for_second_fork(home: Home) -> None:
    """Otherwise, the entries of an author that forked again would stay hidden permanently."""
    path = str(home.database_path)
    for log in (1, 2):
        database = Database.open(path, schemas=JOURNALS_SCHEMA)
        with database.transaction():
            row = (log, PEER.public_key, 0, 1, 0, 0, b"proof")
            database.execute("INSERT INTO journal_forks VALUES (?, ?, ?, ?, ?, ?, ?)", row)
        database.close()
        at_rest(home, operations.accept_fork, DID)
        database = Database.read_only(path)
        assert database.value("SELECT count(*) FROM journal_forks WHERE NOT accepted") == 0
        database.close()
