"""Grants from the issuer's side: creating, listing and revoking them."""

from functools import cache
from pathlib import Path
from typing import Any, ClassVar

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OWNER, Operation
from akshi_mesh.features.grant import operations
from akshi_mesh.features.grant.service import SHARE_MAX, GrantService, GrantStore
from identity.grants import LIFE_MS_MAX, grant_bytes, make_grant, open_grant
from identity.keys import Did, SigningKey
from sync.storage.database import Database
from tests.akshi_mesh.features.audit.logs import SmallLog
from tests.akshi_mesh.features.trust.world import ME, NOW_MS, new_service

DID = str(SigningKey.from_seed(b"p" * 32).did)


class NoEffects:
    """A mock without links."""

    news: ClassVar[list[bool]] = []  # whether each presented grant was new

    def shown(self, holder: bytes, *, is_new: bool) -> None:
        del holder
        self.news.append(is_new)

    def present_grant_again(self, issuer: bytes) -> None: ...

    def expire(self) -> None: ...


@pytest.fixture
def grants(tmp_path: Path) -> GrantService:
    store = GrantStore(Database.open(":memory:", schemas=()), me=ME.public_key, network="akshi")
    return GrantService(
        store,
        new_service(tmp_path / "home"),
        cache(lambda: SmallLog().log),
        ME,
        NoEffects,
        network="akshi",
        nonce=lambda: bytes(16),
        wall_ms=lambda: NOW_MS,
    )


def ask(grants: GrantService, operation: Operation[..., Any], *args: Any, **kwargs: Any) -> Any:
    return trio.run(operation.run, grants, OWNER, operation.bind(*args, **kwargs))


def test_grant_is_listed_until_it_is_dropped(grants: GrantService) -> None:
    made = ask(grants, operations.make, DID, allow=["a2a:echo"], until_ms=NOW_MS + 1_000)
    assert (made.holder, made.allow, made.state) == (DID, ("a2a:echo",), "in force")
    assert ask(grants, operations.list_) == [made]
    assert ask(grants, operations.show, made.id[:4]) == made
    assert "withdrawn" in ask(grants, operations.drop, made.id)["note"]
    with pytest.raises(NotFound):
        ask(grants, operations.show, made.id)


def test_unknown_keys_are_expected_only_while_a_grant_is_valid(grants: GrantService) -> None:
    assert not grants.expects(b"e" * 32)
    made = ask(grants, operations.make, DID, until_ms=NOW_MS + 1_000)
    assert grants.expects(b"e" * 32)
    ask(grants, operations.drop, made.id)
    assert not grants.expects(b"e" * 32)


def test_make_refuses_more_than_a_day(grants: GrantService) -> None:
    with pytest.raises(BadRequest, match="at most a day"):
        ask(grants, operations.make, DID, until_ms=NOW_MS + LIFE_MS_MAX + 1)


def test_grant_over_capacity_is_not_audited(
    grants: GrantService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys cost nothing, so each new key could otherwise add a record that is kept for months."""
    made = ask(grants, operations.make, DID, allow=["a2a:echo"], until_ms=NOW_MS + 1_000)
    records: list[str] = []
    monkeypatch.setattr(grants, "_note", lambda code, _grant: records.append(code))
    monkeypatch.setattr("akshi_mesh.features.grant.service.SHARE_MAX", 0)
    peer = Did.parse(DID).public_key
    grants.take(peer, grant_bytes(made.text))
    assert records == []
    monkeypatch.undo()
    monkeypatch.setattr(grants, "_note", lambda code, _grant: records.append(code))
    grants.take(peer, grant_bytes(made.text))
    assert records == ["grant-shown"]


def test_repeated_grant_is_not_treated_as_new(grants: GrantService) -> None:
    """Otherwise, each new link would make the node compare all journals with all peers."""
    made = ask(grants, operations.make, DID, allow=["a2a:echo"], until_ms=NOW_MS + 1_000)
    NoEffects.news.clear()
    for _ in range(3):
        grants.take(Did.parse(DID).public_key, grant_bytes(made.text))
    assert NoEffects.news == [True, False, False]


def test_new_grants_from_one_holder_are_limited(
    grants: GrantService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A peer delegates its grant to the same key many times, and each is a new grant."""
    friend, holder = (SigningKey.from_seed(seed * 32) for seed in (b"f", b"h"))
    made = ask(grants, operations.make, str(friend.did), until_ms=NOW_MS + 1_000)
    parent = open_grant(
        grant_bytes(made.text), network="akshi", now_ms=NOW_MS, holder=friend.public_key
    )
    records: list[str] = []
    monkeypatch.setattr(grants, "_note", lambda code, _grant: records.append(code))
    grants.clock_s = lambda: 0.0
    for number in range(3 * SHARE_MAX):
        handed_on = make_grant(
            friend,
            holder.public_key,
            rights=(),
            scope=parent.last.scope,
            network="akshi",
            nonce=number.to_bytes(16),
            issued_ms=NOW_MS,
            until_ms=parent.until_ms,
            parent=parent,
        )
        grants.take(holder.public_key, handed_on.raw)
    assert len(records) == 2 * SHARE_MAX
    assert grants.why_not(holder.public_key, handed_on.raw) is None, "the earlier one still counts"


def test_grant_from_a_fast_clock_is_refused_with_the_reason(grants: GrantService) -> None:
    now_ms = grants.trust.now_ms()
    grants.wall_ms = lambda: now_ms + 3_600_000
    made = ask(grants, operations.make, DID, until_ms=now_ms + 7_200_000)
    grants.wall_ms = lambda: now_ms
    why = grants.why_not(Did.parse(DID).public_key, grant_bytes(made.text))
    (listed,) = ask(grants, operations.list_)
    assert "60 minutes in the future" in why
    assert listed.state == why
