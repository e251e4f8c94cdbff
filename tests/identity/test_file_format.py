"""A file of a later release is refused by name, whatever else is in it."""

import json

import pytest

from identity import cbor, keys
from identity.errors import NewerFormat
from identity.file_format import check_format
from identity.trust import TrustStore


def test_a_format_up_to_the_newest_is_read() -> None:
    check_format("file", 0, newest=1)
    check_format("file", 1, newest=1)
    with pytest.raises(NewerFormat, match=r"^file was written by a later release"):
        check_format("file", 2, newest=1)


def test_a_trust_file_of_a_later_release_is_refused_whatever_it_holds() -> None:
    with pytest.raises(NewerFormat):
        TrustStore.from_json(json.dumps({"version": 99, "groups": []}))


def test_a_trust_file_with_a_device_that_approves_is_of_the_third_version() -> None:
    did = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"
    entry = {"did": did, "rights": [], "approves": True}
    of_0_3 = {"version": 1, "trusted": [entry], "revoked": [], "accepted_forks": []}
    written = TrustStore.from_json(json.dumps(of_0_3)).to_json()
    assert json.loads(written) == of_0_3 | {"version": 3}
    assert TrustStore.from_json(written).to_json() == written


def test_a_sealed_key_of_a_later_release_is_refused_whatever_it_holds() -> None:
    data = keys._pem(keys._SEALED, cbor.dumps({1: 2, 2: "new"}))
    with pytest.raises(NewerFormat, match=r"^key\.pem was"):
        keys.read_pem(data, "passphrase", path="key.pem")
