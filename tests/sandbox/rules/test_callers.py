"""Caller permissions, the hints in refusals, and how callers are distinguished."""

import pytest

from identity.trust import Capability, CapRight, DailySpend, Scope, TrustStore
from sandbox.rules.budget import Money, SpendPolicy
from sandbox.rules.permissions import (
    Use,
    client_in,
    permissions_of_client,
    principal_of,
    read_scope,
    refusal,
)
from tests.raising import raises_malformed
from tests.sandbox.fakes import FRIEND, ME, spec
from tests.sandbox.rules.sample_permissions import DID, HINT, USES, given_to
from tests.strategies import key_of

STORE = TrustStore().add(key_of(1).public_key, petname="bob")
FILES, JOURNAL = Capability.FILESYSTEM, Capability.JOURNAL
BUDGET = SpendPolicy(Money.parse("2.00EUR"))


def test_read_scope_resolves_petname_to_did():
    scope = read_scope(["a2a:bob/read*", "filesystem:bob"], "2.00EUR/day", STORE)
    caps = map(CapRight.parse, [f"a2a:{DID}/read*", "filesystem:bob"])
    assert scope == Scope.of(caps, DailySpend.parse("2.00EUR/day"))
    assert read_scope(["journal"], None, STORE).spend is None


@pytest.mark.parametrize("cap", ["a2a:nobody/reader", "http_fetch:999.1", "everything"])
def test_read_scope_rejects_capability_that_could_never_match(cap):
    with raises_malformed("capability"):
        read_scope([cap], None, STORE)


def test_only_a_task_or_a_token_can_name_a_peer():
    assert read_scope(["peer:bob"], None, STORE, is_for_task=True).caps == {CapRight("peer", DID)}
    with raises_malformed("capability"):
        read_scope(["peer:bob"], None, STORE)


@pytest.mark.parametrize("cap", ["peer", "peer:", "peer:*", "peer:self", f"peer:{DID}/orders"])
def test_peer_capability_names_exactly_one_node(cap):
    with raises_malformed("capability"):
        read_scope([cap], None, STORE, is_for_task=True)


def test_api_client_is_limited_to_its_token_scope():
    given = [permissions_of_client("editor", read_scope(["journal"], None, STORE))]
    assert refusal(given, USES["journal"]) is None
    why = "the task of editor may not use database here; repeat its `client add` with"
    assert refusal(given, USES["database"])[1] == f"{why} --cap database"


@pytest.mark.parametrize(
    ("given", "use", "agent", "options"),
    [
        (given_to(), Use(JOURNAL), spec(capabilities=frozenset({JOURNAL})), "--cap journal"),
        (
            given_to(),
            Use(FILES, "notes"),
            spec(capabilities=frozenset({FILES})),
            "--cap filesystem (for this call alone: --cap filesystem:notes)",
        ),
        (
            given_to("filesystem:books", spend="1.00EUR/day"),
            Use(FILES, "notes"),
            spec(capabilities=frozenset({FILES}), spend=BUDGET),
            "--cap filesystem:notes",
        ),
        (
            given_to(),
            Use(JOURNAL),
            spec(capabilities=frozenset({FILES, JOURNAL}), spend=BUDGET),
            "--cap journal --cap filesystem --budget AMOUNT/day"
            " (for this call alone: --cap journal)",
        ),
    ],
)
def test_refusal_lists_every_permission_the_caller_is_missing(given, use, agent, options):
    assert refusal([given], use, agent)[1].endswith(f"; {HINT} {options}")


def test_callers_behind_one_sender_get_distinct_principals():
    editor = (FRIEND, f"{FRIEND}/client.editor")
    ways = [((), b""), ((ME, f"{FRIEND}/front"), b""), (editor, b"one"), (editor, b"two")]
    names = [principal_of(FRIEND, *way) for way in ways]
    assert len(set(names)) == len(ways)
    assert [name.partition("#")[0] for name in names] == [FRIEND] * len(ways)
    assert names[2] == principal_of(FRIEND, editor, b"one")


def test_client_in_finds_the_api_client_in_a_task_chain():
    assert client_in((ME, f"{ME}/client.editor", f"{ME}/front")) == f"{ME}/client.editor"
    assert client_in((ME, f"{ME}/front")) == ""
