"""The `inference:` permission, and the trust.json version that stores it."""

import json

import pytest

from identity.errors import Malformed
from identity.keys import Did
from identity.trust import CapRight, Fleet, Right, TagLine, TrustStore

DID = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"
KEY = Did.parse(DID).public_key
RIGHTS = frozenset({Right.parse("inference:big")})


@pytest.mark.parametrize(
    "store",
    [
        TrustStore().add(KEY, rights=RIGHTS),
        TrustStore().add(KEY).with_rate(KEY, "60/min").add(KEY, petname="laptop"),
        TrustStore().with_fleet(Fleet(KEY, "lab", (TagLine("gpu", RIGHTS),))),
        TrustStore().with_fleet(Fleet(KEY, "lab", (TagLine("gpu"),))),
        TrustStore().add(KEY, caps=[CapRight.parse("inference:big")]),
    ],
)
def test_store_round_trips(store):
    assert TrustStore.from_json(store.to_json()) == store


def test_version_3_entry_with_every_permission_gains_no_model():
    rights = ["a2a:*", "journal:*", "keeper:*"]
    entry = {"did": DID, "rights": rights, "caps": ["inference"], "approves": True}
    document = {"version": 3, "trusted": [entry], "revoked": [], "accepted_forks": []}
    store = TrustStore.from_json(json.dumps(document))
    assert not store.covers(KEY, "inference", "big", now_ms=0)
    assert json.loads(store.to_json()) == document | {"version": 11}


def test_invalid_rate_is_rejected():
    with pytest.raises(Malformed, match="60/min"):
        TrustStore().add(KEY).with_rate(KEY, "fast")
