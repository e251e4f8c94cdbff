"""Files written by a later release are rejected by format number, regardless of content."""

import json

import pytest

from identity import cbor, keys
from identity.errors import NewerFormat
from identity.file_format import check_format
from identity.trust import TrustStore


def test_check_format_accepts_known_versions_and_rejects_newer() -> None:
    check_format("file", 0, newest=1)
    check_format("file", 1, newest=1)
    with pytest.raises(NewerFormat, match=r"^file was written by a later release"):
        check_format("file", 2, newest=1)


def test_trust_file_from_later_release_is_rejected() -> None:
    with pytest.raises(NewerFormat):
        TrustStore.from_json(json.dumps({"version": 99, "groups": []}))


@pytest.mark.parametrize("version", range(1, 11))
def test_trust_file_of_each_format_is_read_and_written_in_the_newest(version: int) -> None:
    did = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"
    entry = {"did": did, "rights": [], "approves": True}
    stored = {"version": version, "trusted": [entry], "revoked": [], "accepted_forks": []}
    written = TrustStore.from_json(json.dumps(stored)).to_json()
    assert json.loads(written) == stored | {"version": 11}
    assert TrustStore.from_json(written).to_json() == written


def test_sealed_key_from_later_release_is_rejected() -> None:
    data = keys._pem(keys._SEALED, cbor.dumps({1: 2, 2: "new"}))
    with pytest.raises(NewerFormat, match=r"^key\.pem was"):
        keys.read_pem(data, "passphrase", path="key.pem")
