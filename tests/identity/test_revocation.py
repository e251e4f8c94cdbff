"""Only a key can revoke itself, and its revocation is valid regardless of clocks."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity.attestation import open_revocation, seal_revocation
from identity.envelope import Kind, seal
from identity.errors import IdentityError, WrongAudience
from identity.keys import twin
from identity.trust import TrustStore
from tests.raising import raises_malformed
from tests.strategies import UINT_MAX, key_of, networks, nonces, sealed_fields

KEY = key_of(1)


@given(networks, nonces, st.integers(0, UINT_MAX))
def test_revocation_revokes_its_signer_at_any_time(
    network: str, nonce: bytes, issued_ms: int
) -> None:
    data = seal_revocation(KEY, network=network, nonce=nonce, issued_ms=issued_ms)
    revoked = open_revocation(data, network=network)
    assert revoked == KEY.public_key
    assert TrustStore().add(revoked).revoke(revoked).lookup(revoked, 0) is None


@pytest.mark.parametrize("revoked", [KEY.public_key, twin(KEY.public_key)], ids=["key", "twin"])
def test_revocation_of_a_stranger_covers_its_key_and_no_other(revoked: bytes) -> None:
    store = TrustStore(revoked_strangers=frozenset({revoked}))
    assert store.is_revoked(KEY.public_key)
    assert not store.is_revoked(key_of(2).public_key)


def sealed(**fields: Any) -> bytes:
    basic = {"kind": Kind.REVOCATION, "body": b"\xa0", "nonce": bytes(16), "issued_ms": 1}
    return seal(KEY, network="akshi", **{**basic, **fields})[1]


def test_revocation_must_be_public_with_an_empty_body() -> None:
    assert open_revocation(sealed(), network="akshi") == KEY.public_key
    with raises_malformed("envelope", match="expected kind revocation, got checkpoint"):
        open_revocation(sealed(kind=Kind.CHECKPOINT), network="akshi")
    for body in (b"", b"\x80", b"\xa1\x01\x02"):
        with raises_malformed("envelope"):
            open_revocation(sealed(body=body), network="akshi")
    with pytest.raises(WrongAudience):
        open_revocation(sealed(audience=key_of(2).public_key), network="akshi")


@given(st.binary(max_size=300))
def test_open_revocation_rejects_arbitrary_bytes(data: bytes) -> None:
    with pytest.raises(IdentityError):
        open_revocation(data, network="akshi")


@given(sealed_fields())
def test_revocation_refuses_other_kinds_of_envelopes(fields: dict[str, Any]) -> None:
    data = seal(KEY, network="akshi", **fields)[1]
    try:
        assert open_revocation(data, network="akshi") == KEY.public_key
    except IdentityError:
        assert (
            fields["kind"] is not Kind.REVOCATION
            or fields["body"] != b"\xa0"
            or (fields.get("audience") is not None)
        )


def test_sealed_revocation_names_its_signer():
    data = seal_revocation(KEY, network="akshi", nonce=bytes(16), issued_ms=1)
    assert open_revocation(data, network="akshi") == KEY.public_key
