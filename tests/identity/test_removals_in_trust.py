"""Suspensions and invited keys, which need version 11 of trust.json."""

import json
import random
from dataclasses import replace

import pytest

from identity.errors import Malformed
from identity.keys import Did, SigningKey
from identity.trust import Right, TrustStore
from identity.trust_entries import RemovalState, UpstreamRemoval

LAPTOP, TOP = (SigningKey(bytes([number]) * 32).public_key for number in (1, 2))
REMOVAL = UpstreamRemoval(TOP, 1_000, "ab" * 16 + ":3", ("stock",), RemovalState.SUSPENDED)
INVITED = TrustStore().add(LAPTOP, rights=[Right("downstream", "stock")], is_invited=True)
SUSPENDED = INVITED.with_removals({LAPTOP: REMOVAL})


@pytest.mark.parametrize("state", RemovalState)
@pytest.mark.parametrize("after_ms", [None, 0, 1_000])
def test_only_a_suspension_ends_the_trust_and_each_state_is_stored(state, after_ms):
    store = INVITED.with_removals({LAPTOP: replace(REMOVAL, state=state, after_ms=after_ms)})
    assert TrustStore.from_json(store.to_json()) == store
    assert (store.lookup(LAPTOP, 0) is None) == (state is RemovalState.SUSPENDED)


def test_more_permissions_neither_lift_a_suspension_nor_change_who_was_invited():
    store = SUSPENDED.add(LAPTOP, rights=[Right("a2a", "*")])
    assert store.is_suspended(LAPTOP)
    assert store.get(LAPTOP).is_invited
    assert not TrustStore().add(TOP).add(TOP, is_invited=True).get(TOP).is_invited


def test_removal_waits_for_the_owner_until_it_is_decided():
    assert REMOVAL.is_open
    assert not SUSPENDED.with_removal_decided(LAPTOP).removals[LAPTOP].is_open


def test_key_that_is_removed_and_added_again_inherits_no_suspension():
    assert SUSPENDED.remove(LAPTOP).add(LAPTOP).lookup(LAPTOP, 0)


@pytest.mark.parametrize(("version", "is_invited"), [(10, True), (11, False)])
def test_downstream_of_an_earlier_format_counts_as_invited(version, is_invited):
    document = json.loads(INVITED.add(TOP, rights=[Right("upstream", "stock")]).to_json())
    for entry in document["trusted"]:
        entry.pop("invited", None)
    store = TrustStore.from_json(json.dumps(document | {"version": version}))
    assert (store.get(LAPTOP).is_invited, store.get(TOP).is_invited) == (is_invited, False)


@pytest.mark.parametrize("removals", [[], {"n1": {}}, {str(Did(LAPTOP)): 1}])
def test_malformed_removals_are_refused(removals):
    with pytest.raises(Malformed):
        TrustStore.from_json(json.dumps(json.loads(INVITED.to_json()) | {"removals": removals}))


def test_damaged_removal_is_read_whole_or_refused():
    dice = random.Random(0)
    values = [None, -1, 7, True, "", "kept", "x:1", "ab:1", str(Did(TOP)), [], [1], ["a b"], {}]
    refused = 0
    for _ in range(300):
        document = json.loads(SUSPENDED.to_json())
        removal = document["removals"][str(Did(LAPTOP))]
        name = dice.choice(sorted(removal))
        removal[name] = dice.choice(values)
        if removal[name] is None:
            del removal[name]
        try:
            store = TrustStore.from_json(json.dumps(document))
        except Malformed:
            refused += 1
        else:
            assert json.loads(store.to_json()) == document
    assert 0 < refused < 300
