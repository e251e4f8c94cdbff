"""Tags in the trust store: node tags, a fleet's per-tag entries, and pools in scopes."""

import json

import pytest

from identity import trust_json
from identity.errors import Malformed, TrustRefused
from identity.keys import twin
from identity.trust import TAGS_MAX, CapRight, Fleet, Right, TagLine, TrustStore, check_tags
from tests.strategies import key_of

ANN, BOB, ACME = (key_of(number).public_key for number in (1, 2, 3))
ECHO = Right.parse("a2a:echo")
ALL, GPU = TagLine("*"), TagLine("gpu", frozenset({ECHO}))


def test_a_scope_names_a_pool_only_by_a_valid_tag():
    assert str(CapRight.parse("a2a:@gpu/clerk")) == "a2a:@gpu/clerk"
    with pytest.raises(Malformed, match="expected a tag"):
        CapRight.parse("a2a:@GPU/clerk")


def test_a_node_has_a_limited_number_of_tags():
    tags = [f"tag-{number}" for number in range(TAGS_MAX)]
    assert check_tags(tags) == frozenset(tags)
    with pytest.raises(Malformed, match="at most"):
        check_tags([*tags, "more"])


def test_fleet_member_gets_entries_for_its_tags_and_the_wildcard():
    fleet = Fleet(ACME, "acme").with_line(TagLine("gpu")).with_line(ALL).with_line(GPU)
    assert fleet.lines == (ALL, GPU)
    assert (fleet.line("gpu"), fleet.line("ci")) == (GPU, None)
    assert fleet.lines_for(frozenset({"gpu"})) == [ALL, GPU]
    assert fleet.lines_for(frozenset({"ci"})) == [ALL]
    assert fleet.without_line("gpu").lines == (ALL,)
    assert (GPU.covers("a2a", "echo"), GPU.covers("a2a", "clerk")) == (True, False)


def test_member_name_has_fleet_name_or_did_as_suffix():
    assert Fleet(ACME, "acme").name_of("ann") == "ann@acme"
    assert Fleet(ACME).name_of("ann") == f"ann@{Fleet(ACME).did}"


def test_fleet_rejects_duplicate_tag_entries():
    with pytest.raises(Malformed, match="without duplicates"):
        Fleet(ACME, lines=(GPU, GPU))


def test_revoked_key_and_its_negation_stay_recorded():
    store = TrustStore().add(ANN).add(BOB).revoke(BOB)
    keys = (ANN, BOB, twin(BOB), ACME)
    assert [store.is_on_file(key) for key in keys] == [True, True, True, False]
    assert [store.is_revoked(key) for key in keys] == [False, True, True, False]


def test_removing_tag_or_right_fails_unless_the_node_has_it():
    store = TrustStore().add(ANN, petname="ann", tags=["gpu"], rights=[ECHO]).add(BOB)
    assert store.labelled("gpu") == [ANN]
    assert store.without_tag(ANN, "gpu").labelled("gpu") == []
    assert not store.without_right(ANN, ECHO).covers(ANN, "a2a", "echo", 0)
    with pytest.raises(TrustRefused, match="ann has no tag"):
        store.without_tag(ANN, "ci")
    with pytest.raises(TrustRefused, match=r"did:key:\w+ does not have the permission"):
        store.without_right(BOB, ECHO)


def test_removing_a_right_that_a_wildcard_covers_names_the_wildcard():
    store = TrustStore().add(ANN, petname="ann", rights=[Right.parse("a2a:*")])
    with pytest.raises(TrustRefused) as refused:
        store.without_right(ANN, ECHO)
    assert refused.value.hint == "akshi-node trust remove ann --right 'a2a:*'"


def test_add_rejects_key_or_name_of_a_fleet():
    store = TrustStore().with_fleet(Fleet(ACME, "acme"))
    with pytest.raises(TrustRefused, match="is a fleet"):
        store.add(ACME)
    with pytest.raises(TrustRefused, match="belongs to the fleet"):
        store.add(ANN, petname="acme")


def test_trust_file_with_duplicate_fleet_is_rejected():
    document = json.loads(TrustStore().with_fleet(Fleet(ACME)).to_json())
    document["fleets"] *= 2
    with pytest.raises(Malformed, match="listed twice"):
        TrustStore.from_json(json.dumps(document))


def test_accepted_fork_can_be_removed():
    store = TrustStore().with_accepted_fork(ANN).with_accepted_fork(BOB)
    assert store.without_accepted_fork(ANN).accepted_forks == {BOB}


def test_tag_entries_of_an_edited_file_may_be_in_any_order():
    fleet = Fleet(ACME, "acme", (ALL, GPU))
    written = trust_json.fleet_to_object(fleet)
    written["lines"].reverse()
    assert trust_json.fleet_from_object(written) == fleet
