"""The permissions `upstream:` and `downstream:` in the trust file."""

import json

import pytest

from identity.errors import Malformed, TrustRefused
from identity.keys import SigningKey
from identity.trust import Right, TagLine, TrustStore

HQ, NORTH = (SigningKey(bytes([number]) * 32).public_key for number in (1, 2))
UP = Right("upstream", "stock")
DOWN = Right("downstream", "stock")


@pytest.mark.parametrize("right", [UP, DOWN])
def test_position_round_trips(right):
    store = TrustStore().add(HQ, rights=[right])
    assert TrustStore.from_json(store.to_json()) == store


def test_links_of_an_earlier_format_stay_equals_with_their_rights():
    rights = [Right(act, "stock") for act in ("journal", "writers", "eraser")]
    text = TrustStore().add(HQ, rights=rights).add(NORTH, rights=rights[:1]).to_json()
    store = TrustStore.from_json(json.dumps(json.loads(text) | {"version": 8}))
    assert (store.upstream_of("stock"), store.downstreams_of("stock")) == (None, [])
    assert store.to_json() == text


def test_positions_are_looked_up_by_journal():
    store = TrustStore().add(HQ, rights=[UP]).add(NORTH, rights=[DOWN, Right("upstream", "news")])
    assert (store.upstream_of("stock"), store.downstreams_of("stock")) == (HQ, [NORTH])
    assert (store.upstream_of("news"), store.downstreams_of("news")) == (NORTH, [])


def test_second_upstream_is_refused():
    store = TrustStore().add(HQ, rights=[UP]).add(HQ, rights=[UP])
    with pytest.raises(TrustRefused):
        store.add(NORTH, rights=[UP])
    edited = store.add(NORTH, rights=[DOWN]).to_json().replace("downstream", "upstream")
    with pytest.raises(Malformed, match="two upstreams"):
        TrustStore.from_json(edited)


def test_node_cannot_be_on_both_sides():
    with pytest.raises(Malformed):
        TrustStore().add(HQ, rights=[UP]).add(HQ, rights=[DOWN])


@pytest.mark.parametrize("right", [UP, DOWN])
def test_position_is_for_one_journal_and_one_node(right):
    with pytest.raises(Malformed):
        Right(right.act, "st*")
    with pytest.raises(Malformed):
        TagLine("depots", frozenset([right]))
    with pytest.raises(Malformed):
        Right.parse_portable(str(right))
