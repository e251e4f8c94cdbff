"""Key file formats: PKCS#8 as openssl writes it, and the passphrase-sealed format."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from identity import cbor, keys
from identity.errors import KeyFileError, MalformedKey, NewerFormat, PassphraseNeeded

SEED = bytes(range(32))
# RFC 8410 §10.3 gives this key as its example.
RFC_8410 = b"""-----BEGIN PRIVATE KEY-----
MC4CAQAwBQYDK2VwBCIEINTuctv5E1hK1bbY8fdp+K06/nwoy/HU++CXqI9EdVhC
-----END PRIVATE KEY-----
"""
RFC_8410_SEED = "d4ee72dbf913584ad5b6d8f1f769f8ad3afe7c28cbf1d4fbe097a88f44755842"


@pytest.fixture(scope="module")
def sealed() -> bytes:
    """Return one sealed key for all tests, because key derivation takes 0.4 s."""
    return keys.sealed_pem(SEED, "correct horse", salt=b"s" * 16, nonce=b"n" * 24)


def read(data: bytes, passphrase: str | None = None) -> bytes:
    return keys.read_pem(data, passphrase, path="node_key.pem")


def test_plain_pem_matches_rfc_8410_example() -> None:
    assert read(RFC_8410).hex() == RFC_8410_SEED
    assert keys.plain_pem(bytes.fromhex(RFC_8410_SEED)) == RFC_8410


@given(st.binary(min_size=32, max_size=32))
def test_plain_pem_round_trips(seed: bytes) -> None:
    assert read(keys.plain_pem(seed)) == seed


@pytest.mark.job("long")
def test_sealed_pem_opens_only_with_its_passphrase(sealed: bytes) -> None:
    assert read(sealed, "correct horse") == SEED
    with pytest.raises(PassphraseNeeded) as needed:
        read(sealed)
    assert needed.value.hint == "--passphrase"
    with pytest.raises(KeyFileError, match="wrong passphrase"):
        read(sealed, "correct horse ")


def test_an_empty_passphrase_is_refused() -> None:
    with pytest.raises(MalformedKey, match="passphrase is empty"):
        keys.sealed_pem(SEED, "", salt=bytes(16), nonce=bytes(24))


def content_of(pem: bytes) -> bytes:
    return base64.b64decode("".join(pem.decode().splitlines()[1:-1]))


def pem(content: bytes, label: str = "AKSHI SEALED PRIVATE KEY") -> bytes:
    text = base64.b64encode(content).decode()
    lines = [text[at : at + 64] for at in range(0, len(text), 64)]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""]).encode()


@pytest.mark.parametrize(
    ("field", "value"),
    [
        (1, 2),
        (1, True),
        (2, b"s" * 15),
        (2, "s" * 16),
        (3, 0),
        (3, 17),
        (3, True),
        (4, 8191),
        (4, (1 << 30) + 1),  # a key file must not be able to exhaust memory
        (4, None),
        (5, b"n" * 23),
        (6, bytes(47)),
        (7, 0),
    ],
)
def test_sealed_key_with_unsupported_parameters_is_rejected(
    sealed: bytes, field: int, value: object
) -> None:
    fields = cbor.loads(content_of(sealed))
    assert isinstance(fields, dict)
    with pytest.raises((MalformedKey, NewerFormat)):
        read(pem(cbor.dumps({**fields, field: value})), "correct horse")  # type: ignore[dict-item]


@pytest.mark.parametrize("content", [b"", b"\x80", b"\xa0", b"\xff"])
def test_sealed_key_that_is_not_a_map_is_malformed(content: bytes) -> None:
    with pytest.raises(MalformedKey):
        read(pem(content), "correct horse")


PLAIN = keys.plain_pem(SEED)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        PLAIN + PLAIN,
        PLAIN + b"\n",
        b"\n" + PLAIN,
        PLAIN.replace(b"\n", b"\r\n"),
        PLAIN.replace(b"PRIVATE", b"PUBLIC"),
        PLAIN.replace(b"BEGIN PRIVATE", b"BEGIN RSA PRIVATE"),
        PLAIN.replace(b"MC4C", b"MC!C"),
        PLAIN.replace(b"MC4C", b"MC4D"),
        PLAIN.replace(b"MC4C", b"MC4"),
        pem(content_of(PLAIN) + b"\x00", "PRIVATE KEY"),
        pem(content_of(PLAIN)[:-1], "PRIVATE KEY"),
        # an X25519 key: 1.3.101.110
        pem(content_of(PLAIN).replace(b"\x2b\x65\x70", b"\x2b\x65\x6e"), "PRIVATE KEY"),
    ],
)
def test_load_refuses_other_formats(data: bytes) -> None:
    with pytest.raises(MalformedKey):
        read(data, "correct horse")


@given(st.binary(max_size=200) | st.binary(max_size=60).map(lambda c: pem(c, "PRIVATE KEY")))
def test_read_pem_round_trips_or_raises_for_arbitrary_bytes(data: bytes) -> None:
    try:
        seed = read(data)
    except MalformedKey, PassphraseNeeded:
        return
    assert keys.plain_pem(seed) == data


@given(st.integers(0, len(PLAIN) - 1), st.integers(1, 255))
def test_load_notices_one_changed_byte(at: int, flip: int) -> None:
    changed = PLAIN[:at] + bytes([PLAIN[at] ^ flip]) + PLAIN[at + 1 :]
    try:
        assert read(changed) != SEED
    except MalformedKey:
        return
