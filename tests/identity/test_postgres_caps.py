"""`postgres:NAME` names one database, and nothing else includes it."""

import pytest

from identity.errors import Malformed
from identity.keys import Did
from identity.trust import Capability, CapRight, Fleet, Scope, TagLine, TrustStore

ANN = Did.parse("did:key:z6MkehRgf7yJbgaGfYsdoAsKdBPE3dj2CYhowQdcjqSJgvVd").public_key


def scope(*texts):
    return Scope.of(map(CapRight.parse, texts))


@pytest.mark.parametrize("name", ["stock", "a", "shop_2-eu", "x" * 32])
def test_permission_with_a_name_round_trips(name):
    assert str(CapRight.parse(f"postgres:{name}")) == f"postgres:{name}"
    assert Scope.decode(scope(f"postgres:{name}").encode()) == scope(f"postgres:{name}")


@pytest.mark.parametrize(
    "rest", ["", ":", ":*", ":st*", ":Stock", ":a.b", ":a/b", ":-a", ":a\n", ":" + "x" * 33]
)
def test_permission_has_no_bare_form_or_wildcard(rest):
    with pytest.raises(Malformed, match="one database"):
        CapRight.parse(f"postgres{rest}")


def test_only_the_same_name_covers_the_permission():
    stock = scope("postgres:stock")
    everything_else = scope(*Capability, "journal:*", "postgres:stock2", "postgres:stoc")

    assert stock.covers(stock)
    assert not everything_else.covers(stock)
    assert everything_else.intersection(stock) == scope()
    assert not stock.covers(scope("database"))


def test_only_permissions_for_postgres_name_a_database():
    assert CapRight.parse("postgres:stock").names_database
    assert not any(CapRight.parse(capability).names_database for capability in Capability)


def test_trust_file_keeps_the_databases_of_an_entry_and_of_a_fleet_tag():
    line = TagLine("office", frozenset(), scope("postgres:stock"))
    for store in (
        TrustStore().add(ANN, caps=scope("journal:notes", "postgres:stock").caps),
        TrustStore().with_fleet(Fleet(ANN, "acme", (line,))),
    ):
        assert TrustStore.from_json(store.to_json()) == store
