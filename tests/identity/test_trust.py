"""The trust store: lookups, rejected additions, and its strict file format."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from identity import trust_json
from identity.errors import Malformed, MalformedKey, NewerFormat, TrustRefused
from identity.keys import Did, twin
from identity.trust import (
    EVERY_MEMBER,
    JSON_LENGTH_MAX,
    CapRight,
    DailySpend,
    Fleet,
    Right,
    Scope,
    TagLine,
    Trusted,
    TrustStore,
    is_petname,
)
from tests.raising import expect_format, raises_malformed
from tests.strategies import key_of, public_keys, rights, trust_stores

ALICE, BOB = key_of(1).public_key, key_of(2).public_key
ALICE_DID = str(Did(ALICE))
A2A, JOURNAL = Right.parse("a2a:*"), Right.parse("journal:notes")


def test_trusted_node_without_rights_may_only_connect() -> None:
    store = TrustStore().add(ALICE)
    assert store.lookup(ALICE, 0) == Trusted(ALICE)
    assert not store.covers(ALICE, "a2a", "reader", 0)
    assert not TrustStore().covers(ALICE, "a2a", "reader", 0)


def test_adding_a_node_twice_adds_its_rights() -> None:
    store = TrustStore().add(ALICE, petname="alice", rights=[A2A], until_ms=9)
    store = store.add(ALICE, rights=[JOURNAL], address="localhost:4820")
    assert store.get(ALICE) == Trusted(
        ALICE, "alice", "localhost:4820", frozenset({A2A, JOURNAL}), 9
    )
    assert store.add(ALICE, petname="al", until_ms=12).get(ALICE) == Trusted(
        ALICE, "al", "localhost:4820", frozenset({A2A, JOURNAL}), 12
    )
    assert store.covers(ALICE, "journal", "notes", 8)


def test_trust_expires_exactly_at_until_ms() -> None:
    store = TrustStore().add(ALICE, rights=[A2A], until_ms=100)
    assert store.covers(ALICE, "a2a", "reader", 99)
    assert store.lookup(ALICE, 100) is None
    assert not store.covers(ALICE, "a2a", "reader", 100)
    assert store.get(ALICE) is not None, "the operator still sees it"


def test_trust_store_is_immutable() -> None:
    store = TrustStore().add(ALICE)
    store.remove(ALICE)
    store.revoke(ALICE)
    store.with_accepted_fork(ALICE)
    assert store == TrustStore().add(ALICE)
    assert len(store) == 1
    assert list(store) == [Trusted(ALICE)]


def test_add_rejects_negation_of_trusted_key() -> None:
    with pytest.raises(
        TrustRefused, match=f"is the twin .* of {ALICE_DID}, which is already trusted"
    ):
        TrustStore().add(ALICE).add(twin(ALICE))
    TrustStore().add(ALICE).remove(ALICE).add(twin(ALICE))


def test_add_rejects_revoked_keys_and_their_negations() -> None:
    store = TrustStore().add(ALICE).add(BOB).revoke(ALICE)
    assert store.lookup(ALICE, 0) is None
    assert store.lookup(BOB, 0) is not None
    for key in (ALICE, twin(ALICE)):
        with pytest.raises(TrustRefused, match="was revoked"):
            store.add(key)
    assert TrustStore().add(twin(ALICE)).revoke(ALICE).get(twin(ALICE)) is None
    assert store.revoke(ALICE) == store


@pytest.mark.parametrize("key", [bytes(32), b"\x01" + bytes(31), b"\xff" * 32, b"short"])
def test_add_rejects_weak_key(key: bytes) -> None:
    with pytest.raises(MalformedKey):
        TrustStore().add(key)


def test_petnames_are_unique() -> None:
    store = TrustStore().add(ALICE, petname="a").add(ALICE, petname="a")
    with pytest.raises(TrustRefused, match=f"the name 'a' belongs to {ALICE_DID}"):
        store.add(BOB, petname="a")
    assert store.by_petname("a") == store.get(ALICE)
    assert store.by_petname("b") is None
    store.add(ALICE, petname="b").add(BOB, petname="a")


def test_remove_refuses_an_untrusted_node_and_hints_how_to_list_the_others() -> None:
    with pytest.raises(TrustRefused, match=f"not trusted: {ALICE_DID}") as refused:
        TrustStore().remove(ALICE)
    assert refused.value.hint == "akshi-node trust list"


@pytest.mark.parametrize(
    "name", ["", "self", "a b", "a/b", "://a:1", "x://a/b", "did:key", ".a", "-a", "a" * 65, "ä"]
)
def test_ambiguous_names_are_refused(name: str) -> None:
    assert not is_petname(name)
    with raises_malformed("trust", match="name"):
        TrustStore().add(ALICE, petname=name)


@pytest.mark.parametrize("address", ["", "a b", "a/b", "a" * 301, "x\n"])
def test_invalid_addresses_are_refused(address: str) -> None:
    with raises_malformed("trust", match="address"):
        TrustStore().add(ALICE, address=address)


def test_an_address_may_name_any_transport() -> None:
    trusted = TrustStore().add(ALICE, address="quic://[::1]:4820").get(ALICE)
    assert trusted is not None
    assert trusted.address == "quic://[::1]:4820"


def test_add_accepts_address_of_maximum_length() -> None:
    assert TrustStore().add(ALICE, address="a" * 300).get(ALICE) is not None


def test_add_rejects_negative_expiry() -> None:
    with raises_malformed("trust", match="1970"):
        TrustStore().add(ALICE, until_ms=-1)


# --- on disk --------------------------------------------------------------------------------------


@pytest.mark.job("long")
@given(trust_stores())
def test_to_json_and_from_json_are_inverse(store: TrustStore) -> None:
    text = store.to_json()
    assert TrustStore.from_json(text) == store
    assert TrustStore.from_json(text).to_json() == text


def full() -> dict[str, Any]:
    entry = {
        "did": ALICE_DID,
        "petname": "alice",
        "address": "localhost:4820",
        "rights": ["a2a:*"],
        "until_ms": 5,
    }
    carol = str(key_of(9).did)
    return {"version": 1, "trusted": [entry], "revoked": [carol], "accepted_forks": [ALICE_DID]}


def spoil(change: Callable[[dict[str, Any]], object]) -> str:
    document = full()
    change(document)
    return json.dumps(document)


def entry_with(**fields: Any) -> str:
    return spoil(lambda document: document["trusted"][0].update(fields))


def another(**fields: Any) -> str:
    return spoil(lambda document: document["trusted"].append({"rights": [], **fields}))


SPOILT = {
    "nothing": "",
    "no json": "{",
    "no object": "[]",
    "not a number": json.dumps(full()).replace(": 5}", ": NaN}"),
    "a huge number": json.dumps(full()).replace(": 5}", f": {'9' * 5000}}}"),
    "deep": "[" * 100_000,
    "a key twice": '{"version": 1, ' + json.dumps(full())[1:],
    "a key too many": spoil(lambda document: document.update(more=1)),
    "a key too few": spoil(lambda document: document.pop("revoked")),
    "another version": spoil(lambda document: document.update(version=0)),
    "true as version": spoil(lambda document: document.update(version=True)),
    "trusted no array": spoil(lambda document: document.update(trusted={})),
    "revoked no array": spoil(lambda document: document.update(revoked="")),
    "revoked twice": spoil(lambda document: document.update(revoked=[ALICE_DID] * 2)),
    "revoked no did": spoil(lambda document: document.update(revoked=["did:key:z6Mk"])),
    "revoked no text": spoil(lambda document: document.update(revoked=[1])),
    "forks no array": spoil(lambda document: document.update(accepted_forks=None)),
    "trusted and revoked": spoil(lambda document: document.update(revoked=[ALICE_DID])),
    "entry no object": spoil(lambda document: document.update(trusted=[1])),
    "entry too many": entry_with(more=1),
    "entry too few": spoil(lambda document: document["trusted"][0].pop("rights")),
    "entry did": entry_with(did="did:key:z6Mk"),
    "entry did type": entry_with(did=1),
    "entry petname": entry_with(petname="self"),
    "entry petname null": entry_with(petname=None),
    "entry address": entry_with(address="a b"),
    "entry until": entry_with(until_ms=1.5),
    "entry until true": entry_with(until_ms=True),
    "entry until past": entry_with(until_ms=-1),
    "entry rights": entry_with(rights="a2a:*"),
    "entry right": entry_with(rights=["http:*"]),
    "entry right type": entry_with(rights=[1]),
    "entry right twice": entry_with(rights=["a2a:*", "a2a:*"]),
    "did twice": another(did=ALICE_DID),
    "petname twice": another(did=str(Did(BOB)), petname="alice"),
    "twin": another(did=str(Did(twin(ALICE)))),
    "weak": another(did=str(Did(bytes(32)))),
    "too long": json.dumps(full()) + " " * JSON_LENGTH_MAX,
}


@pytest.mark.parametrize("text", SPOILT.values(), ids=SPOILT.keys())
def test_from_json_refuses_what_to_json_never_writes(text: str) -> None:
    assert TrustStore.from_json(json.dumps(full())).get(ALICE) is not None
    with raises_malformed("trust") as refused:
        TrustStore.from_json(text)
    assert "\n" not in str(refused.value)


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5) | st.just(ALICE_DID),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner),
    max_leaves=8,
)


@given(st.sampled_from(sorted(full())), st.sampled_from(sorted(full()["trusted"][0])), json_values)
def test_from_json_round_trips_or_rejects_arbitrary_field_values(
    where: str, field: str, value: object
) -> None:
    for text in (
        spoil(lambda document: document.update({where: value})),
        entry_with(**{field: value}),
    ):
        try:
            store = TrustStore.from_json(text)
        except (Malformed, NewerFormat) as refusal:
            expect_format(refusal, "trust")
            continue
        assert TrustStore.from_json(store.to_json()) == store


@given(st.text())
def test_from_json_rejects_arbitrary_text(text: str) -> None:
    with raises_malformed("trust"):
        TrustStore.from_json(text)


class TrustStoreMachine(RuleBasedStateMachine):
    """No sequence of commands yields a negated key, a trusted revoked key or a duplicate name."""

    def __init__(self) -> None:
        super().__init__()
        self.store = TrustStore()
        self.revoked: set[bytes] = set()
        self.granted: dict[bytes, set[Right]] = {}

    @rule(
        key=public_keys, other=st.booleans(), name=st.none() | st.sampled_from("ab"), right=rights
    )
    def add(self, key: bytes, other: bool, name: str | None, right: Right) -> None:
        key = twin(key) if other else key
        try:
            self.store = self.store.add(key, petname=name, rights=[right])
        except TrustRefused:
            return
        self.granted.setdefault(key, set()).add(right)

    @rule(key=public_keys)
    def remove(self, key: bytes) -> None:
        if key in self.granted:
            self.store = self.store.remove(key)
            del self.granted[key]

    @rule(key=public_keys)
    def revoke(self, key: bytes) -> None:
        self.store = self.store.revoke(key)
        self.revoked |= {key, twin(key)}
        self.granted.pop(key, None)
        self.granted.pop(twin(key), None)

    @rule()
    def restart(self) -> None:
        self.store = TrustStore.from_json(self.store.to_json())

    @invariant()
    def trust_is_what_was_granted_and_no_more(self) -> None:
        assert {t.public_key: set(t.rights) for t in self.store} == self.granted
        assert not self.granted.keys() & self.revoked
        assert not any(twin(key) in self.granted for key in self.granted)
        named = [t.petname for t in self.store if t.petname is not None]
        assert len(named) == len(set(named))


TestTrustStoreMachine = pytest.mark.job("long")(TrustStoreMachine.TestCase)


def test_repeated_add_merges_caps_and_replaces_budget() -> None:
    caps = [CapRight.parse("filesystem"), CapRight.parse("http_fetch:example.com")]
    store = TrustStore().add(ALICE, caps=caps[:1], spend=DailySpend.parse("2EUR"))
    store = store.add(ALICE, caps=caps[1:], spend=DailySpend.parse("1EUR"))
    found = store.get(ALICE)
    assert found is not None
    assert found.scope == Scope.of(caps, DailySpend.parse("1EUR"))
    assert TrustStore.from_json(store.to_json()) == store


def test_old_trust_file_without_caps_allows_none() -> None:
    text = TrustStore().add(ALICE).to_json()
    assert '"caps"' not in text
    found = TrustStore.from_json(text).get(ALICE)
    assert found is not None
    assert found.scope == Scope()


@pytest.mark.parametrize(("field", "name"), [("rights", "a right"), ("caps", "a capability")])
def test_from_json_error_has_a_single_format_prefix(field: str, name: str) -> None:
    with raises_malformed("trust", match=f"^trust: {name}: expected text$"):
        TrustStore.from_json(entry_with(**{field: [5]}))


def test_approver_status_survives_add_until_explicitly_removed():
    store = TrustStore().add(ALICE, approves=True).add(ALICE, rights=[A2A]).add(BOB)
    assert store.own_devices() == [ALICE]
    less = store.without_approving(ALICE)
    assert less.own_devices() == []
    assert less.covers(ALICE, "a2a", "reader", 0)
    with pytest.raises(TrustRefused, match="not registered as your own device"):
        store.without_approving(BOB)


def test_without_cap_removes_only_that_capability():
    journal, mcp = CapRight.parse("journal"), CapRight.parse("mcp")
    less = TrustStore().add(ALICE, caps=[journal, mcp]).without_cap(ALICE, mcp)
    assert less.get(ALICE).scope.caps == {journal}
    with pytest.raises(TrustRefused, match="has no capability mcp"):
        less.without_cap(ALICE, mcp)


def test_removing_the_expiry_keeps_the_rest_of_the_entry():
    store = TrustStore().add(ALICE, rights=[A2A], until_ms=9).add(BOB, until_ms=9)
    lasting = store.without_expiry(ALICE)
    assert lasting.lookup(ALICE, 10) == Trusted(ALICE, rights=frozenset({A2A}))
    assert lasting.lookup(BOB, 10) is None


@pytest.mark.parametrize("alias", ["self", "a/b", ""])
def test_alias_must_be_a_valid_name(alias):
    assert Trusted(ALICE, aliases=("al",)).aliases == ("al",)
    with raises_malformed("trust"):
        Trusted(ALICE, aliases=("al", alias))


def test_removing_a_right_names_only_a_wildcard_that_covers_it():
    store = TrustStore().add(ALICE, rights=[A2A, Right.parse("journal:*")])
    with pytest.raises(TrustRefused, match=r"as part of journal:\*"):
        store.without_right(ALICE, JOURNAL)
    with pytest.raises(TrustRefused, match="does not have the permission"):
        TrustStore().add(ALICE, rights=[A2A]).without_right(ALICE, JOURNAL)


def test_former_name_and_membership_condition_survive_saving():
    entry = Trusted(ALICE, "alice", as_member=True, aliases=frozenset({"laptop"}))
    saved = trust_json.trusted_to_object(entry)
    assert (saved["as_member"], saved["aliases"]) == (True, ["laptop"])
    store = TrustStore()._with({ALICE: entry})
    assert store.by_petname("laptop") == entry
    assert store.name_of(BOB) == str(Did(BOB))


def test_adding_again_keeps_the_budget_and_the_time_of_the_expiry():
    budget = DailySpend.parse("2EUR")
    store = TrustStore().add(ALICE, spend=budget, until_ms=9, given_ms=1).add(ALICE, given_ms=2)
    assert (store.get(ALICE).scope.spend, store.get(ALICE).given_ms) == (budget, 1)


def test_membership_condition_applies_only_to_a_node_that_was_not_trusted_without_it():
    assert TrustStore().add(ALICE, as_member=True).get(ALICE).as_member
    assert not TrustStore().add(ALICE).add(ALICE, as_member=True).get(ALICE).as_member


@pytest.mark.parametrize(
    "remove",
    [
        lambda store: store.without_right(ALICE, A2A),
        lambda store: store.without_approving(ALICE),
        lambda store: store.without_cap(ALICE, CapRight("mcp")),
        lambda store: store.without_tag(ALICE, "gpu"),
    ],
)
def test_nothing_can_be_removed_from_an_unknown_node(remove):
    with pytest.raises(TrustRefused):
        remove(TrustStore())


@pytest.mark.parametrize(("cap", "keeps_budget"), [("mcp", True), ("spend", False)])
def test_budget_is_removed_only_with_the_spend_capability(cap, keeps_budget):
    store = TrustStore().add(ALICE, caps=[CapRight("mcp")], spend=DailySpend.parse("2EUR"))
    assert bool(store.without_cap(ALICE, CapRight(cap)).get(ALICE).scope.spend) is keeps_budget


@pytest.mark.parametrize(
    "prepare",
    [
        lambda store: store.revoke(ALICE),
        lambda store: store.add(ALICE),
        lambda store: store.with_fleet(Fleet(BOB, "acme")),
    ],
    ids=["revoked", "a node", "name of another fleet"],
)
def test_fleet_needs_an_unused_key_and_name(prepare):
    store = prepare(TrustStore())
    with pytest.raises(TrustRefused):
        store.with_fleet(Fleet(ALICE, "acme"))


def test_unnamed_fleets_and_nodes_do_not_clash_and_fleets_are_removed_singly():
    store = TrustStore().with_fleet(Fleet(ALICE)).add(key_of(3).public_key).with_fleet(Fleet(BOB))
    assert list(store.without_fleet(ALICE).fleets) == [BOB]


def test_entries_validate_their_tags_and_names():
    assert TagLine(EVERY_MEMBER).tag == EVERY_MEMBER
    for build in (
        lambda: Trusted(ALICE, tags=frozenset({"A B"})),
        lambda: TagLine("A B"),
        lambda: Fleet(ALICE, "a b"),
    ):
        with pytest.raises(Malformed):
            build()


def test_file_of_a_later_version_is_refused():
    document = json.loads(TrustStore().with_fleet(Fleet(ALICE)).to_json())
    with pytest.raises(NewerFormat):
        TrustStore.from_json(json.dumps(document | {"version": 999}))


def test_duplicate_capability_or_revoked_key_in_the_file_is_malformed():
    document = json.loads(TrustStore().add(BOB, caps=[CapRight("mcp")]).to_json())
    twice = [document["trusted"][0] | {"caps": ["mcp", "mcp"]}]
    for change in ({"trusted": twice}, {"revoked": [ALICE_DID, ALICE_DID]}):
        with pytest.raises(Malformed, match="twice"):
            TrustStore.from_json(json.dumps(document | change))


def test_file_is_indented_by_two_spaces():
    assert TrustStore().to_json().startswith('{\n  "version"')


def test_file_may_just_reach_its_limit(monkeypatch):
    text = TrustStore().to_json()
    monkeypatch.setattr("identity.trust_json.JSON_LENGTH_MAX", len(text))
    assert TrustStore.from_json(text) == TrustStore()
