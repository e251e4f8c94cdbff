"""Ed25519 keys: DIDs, signing, verification and key files.

Only libsodium verifies signatures. In our measurements OpenSSL accepts 165 edge-case signatures
that libsodium rejects, so mixing the two could make nodes disagree about a crafted signature.

The node's X25519 key is derived from the same secret. An Ed25519 key A and its negation −A, called
its *twin*, map to the same X25519 key. So the trust store never holds both, and the handshake binds
the Ed25519 key itself.

A node's or agent's DID is its public key in did:key form:

    did:key:z6Mki…  =  "did:key:z" + base58btc(0xed 0x01 ‖ 32 bytes)

Each key has one canonical DID, which is used in files and for display. Messages and memory hold the
32 raw bytes. See W3C CCG did:key v0.7 §3, and ed25519-pub in the multicodec table.
"""

import base64
import binascii
import enum
import functools
import hashlib
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Self

import base58
import nacl.bindings as sodium
from nacl.exceptions import BadSignatureError, CryptoError

from identity import cbor
from identity.cbor import Between, Length, Record
from identity.errors import BadSignature, KeyFileError, Malformed, MalformedKey, PassphraseNeeded
from identity.file_format import check_format, format_of

PUBLIC_KEY_BYTES: Final = 32
_PREFIX: Final = "did:key:z"
# Multicodec 0xed as an unsigned varint. We use base58 directly (7 µs per DID), because multiformats
# takes 52 µs, plus 220 ms to import.
_ED25519_PUB: Final = b"\xed\x01"
_LENGTH_MAX: Final = 64  # a DID has 56 characters; decoding base58 takes quadratic time
SEED_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64
_AGENT_KEY: Final = b"akshi agent key1"  # the 16 bytes of BLAKE2b's personalisation
_MAC_KEY: Final = b"akshi own mac v1"


@dataclass(frozen=True, slots=True, order=True)
class Did:
    """The identity of a node or an agent: its public key.

    >>> str(Did.parse("did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"))
    'did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b'
    """

    public_key: bytes

    def __post_init__(self) -> None:
        if type(self.public_key) is not bytes or len(self.public_key) != PUBLIC_KEY_BYTES:
            raise Malformed("did", "a public key must be 32 bytes", text=repr(self.public_key))

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a DID. Use `check_public_key` to also reject weak keys.

        Raises:
            Malformed: `text` is not a canonical Ed25519 did:key without a fragment.
        """
        if type(text) is not str or not text.startswith(_PREFIX):
            raise Malformed("did", f"expected {_PREFIX}…", text=str(text))
        if len(text) > _LENGTH_MAX:
            raise Malformed("did", f"too long ({len(text)} characters)", text=text)
        try:
            decoded = _decoded(text[len(_PREFIX) :])
        except ValueError as failure:
            raise Malformed("did", "not base58", text=text) from failure
        if not decoded.startswith(_ED25519_PUB):
            raise Malformed("did", "not an ed25519 public key", text=text)
        did = cls(decoded[len(_ED25519_PUB) :])
        if str(did) != text:
            raise Malformed("did", "not the canonical encoding of its key", text=text)
        return did

    def __str__(self) -> str:
        return _text(self.public_key)


# Large enough for all of a node's connected peers. Each miss costs 7 µs.
@functools.lru_cache(maxsize=1_024)
def _text(public_key: bytes) -> str:
    return _PREFIX + base58.b58encode(_ED25519_PUB + public_key).decode("ascii")


_decoded = functools.lru_cache(maxsize=1_024)(base58.b58decode)


class SignedFormat(enum.Enum):
    """The domain separation prefixes for signed data. No value is a prefix of another.

    This ensures that a signature made for one purpose is never valid for another. Always sign
    through `SigningKey.sign_as`, and add a member here for each new format.
    """

    COSE = b"\x84\x6aSignature1"  # RFC 9052 §4.4: array of 4, text "Signature1"
    NOTE = b"akshi.log/"  # C2SP signed note: its first line is the log's origin
    JWS = b"eyJ"  # RFC 7515: base64url of the header's `{"`
    AGENT = b"akshi.agent/"  # docs/spec/envelope.md: an agent confirms its node
    PACKAGE = b"akshi.package/"  # docs/spec/package.md
    INVITATION = b"akshi.invitation/"  # docs/spec/handshake.md: proves knowledge of the secret
    DEVICES = b"akshi.devices/"  # docs/spec/devices.md
    GENERATION = b"akshi.generation/"  # docs/spec/generations.md
    COPY = b"akshi.copy/"  # docs/spec/copies.md: a device signs a part of its copy
    COPY_PERMIT = b"akshi.copy-permit/"  # docs/spec/copies.md: the owner turns copies on


class SigningKey:
    """An Ed25519 private key.

    To avoid leaks, its repr shows only the DID and it cannot be pickled.
    """

    __slots__ = ("_secret", "public_key", "seed")

    def __init__(self, seed: bytes) -> None:
        if type(seed) is not bytes or len(seed) != SEED_BYTES:
            raise MalformedKey("a signing key's seed must be 32 bytes")
        self.seed = seed
        self.public_key, self._secret = sodium.crypto_sign_seed_keypair(seed)

    @classmethod
    def from_seed(cls, seed: bytes) -> Self:
        """Return the key that is derived from 32 random bytes (RFC 8032 §5.1.5)."""
        return cls(seed)

    @property
    def did(self) -> Did:
        return Did(self.public_key)

    def sign(self, message: bytes) -> bytes:
        """Return the raw 64-byte Ed25519 signature of `message`.

        Prefer `sign_as`, which ensures that a signature cannot be reused for another purpose.
        """
        return sodium.crypto_sign(message, self._secret)[:SIGNATURE_BYTES]

    def sign_as(self, signed_format: SignedFormat, message: bytes) -> bytes:
        """Sign `message`, which must start with the prefix of `signed_format`.

        Raises:
            Malformed: The prefix is missing, so the signature could be valid for another format.
        """
        if not message.startswith(signed_format.value):
            raise Malformed(
                "data", f"the message does not start with the {signed_format.name} prefix"
            )
        return self.sign(message)

    def x25519_secret(self) -> bytes:
        """Convert this key to the 32-byte X25519 secret key that handshakes use."""
        return sodium.crypto_sign_ed25519_sk_to_curve25519(self._secret)

    def derive_agent(self, name: str, generation: int) -> SigningKey:
        """Derive the signing key of the agent `name` from this node key.

        `generation` is the key's version number, and each version gives a different key. The
        derivation uses keyed BLAKE2b, so an agent's key reveals nothing about the node's key.

        Raises:
            MalformedKey: `name` is not a string, or `generation` is negative.
        """
        if type(name) is not str or type(generation) is not int or generation < 0:
            raise MalformedKey(
                "deriving an agent's key needs a name and a generation (a key version of 0 or more)"
            )
        seed = hashlib.blake2b(
            cbor.dumps([name, generation]), digest_size=SEED_BYTES, key=self.seed, person=_AGENT_KEY
        )
        return SigningKey(seed.digest())

    def mac(self, message: bytes) -> bytes:
        """Return a 32-byte tag of `message` that only the holder of this key can compute."""
        return hashlib.blake2b(message, digest_size=32, key=self.seed, person=_MAC_KEY).digest()

    def __repr__(self) -> str:
        return f"SigningKey({self.did})"

    def __reduce__(self) -> str:
        raise TypeError("a signing key cannot be pickled")


def verify(public_key: bytes, message: bytes, signature: bytes) -> None:
    """Check that the holder of `public_key` signed `message`.

    Raises:
        BadSignature: the signature is wrong, a length is wrong, or the key is of small
            order or not canonical. tests/vectors/speccheck.json pins what libsodium accepts.

    Cost: one verification, about 40 µs.
    """
    if len(public_key) != PUBLIC_KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        raise BadSignature(public_key)
    try:
        sodium.crypto_sign_open(signature + message, public_key)
    except BadSignatureError as failure:
        raise BadSignature(public_key) from failure


def check_public_key(public_key: bytes) -> None:
    """Reject a weak or invalid public key.

    Call this before trusting a key; it takes about 60 µs.

    Raises:
        MalformedKey: The key is non-canonical, has small order, or is outside the main subgroup.
    """
    has_length = len(public_key) == PUBLIC_KEY_BYTES
    if not has_length or not sodium.crypto_core_ed25519_is_valid_point(public_key):
        raise MalformedKey(f"weak or malformed ed25519 key {public_key.hex()[:80]}")


def x25519_public(public_key: bytes) -> bytes:
    """Convert an Ed25519 public key to X25519 (RFC 7748 §4.1). Raises MalformedKey if it is
    weak.
    """
    check_public_key(public_key)
    return sodium.crypto_sign_ed25519_pk_to_curve25519(public_key)


def twin(public_key: bytes) -> bytes:
    """Negate a public key by flipping the sign of x, the last byte's top bit (RFC 8032 §5.1.2)."""
    return public_key[:-1] + bytes([public_key[-1] ^ 0x80])


# --- key files ------------------------------------------------------------------------------------
# Plain: PKCS#8 (RFC 8410 §7) in PEM, label PRIVATE KEY. Encrypted with a passphrase, label AKSHI
# SEALED PRIVATE KEY: strict CBOR  {1: 1, 2: salt, 3: passes, 4: memory bytes, 5: nonce, 6:
# SecretBox(argon2id(passphrase), seed)}

SALT_BYTES: Final = 16
BOX_NONCE_BYTES: Final = 24
FILE_BYTES_MAX: Final = 4096  # the longer format needs 400
_PLAIN: Final = "PRIVATE KEY"
_SEALED: Final = "AKSHI SEALED PRIVATE KEY"
# SEQUENCE {INTEGER 0, SEQUENCE {OID 1.3.101.112}, OCTET STRING {OCTET STRING of 32}}
_PKCS8: Final = bytes.fromhex("302e020100300506032b657004220420")
_PASSES: Final = 3  # libsodium's MODERATE: 0.4 s and 256 MiB (measured)
_MEMORY_BYTES: Final = 256 << 20
# Bound the Argon2 parameters, so that a key file cannot stall startup.
_PASSES_MAX: Final = 16
_MEMORY_BYTES_MIN: Final = 8 << 10
_MEMORY_BYTES_MAX: Final = 1 << 30
_VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class _SealedKey(Record):
    MALFORMED: ClassVar = MalformedKey

    version: Annotated[int, 1, Between(_VERSION, _VERSION)]
    salt: Annotated[bytes, 2, Length(SALT_BYTES)]
    passes: Annotated[int, 3, Between(1, _PASSES_MAX)]
    memory_bytes: Annotated[int, 4, Between(_MEMORY_BYTES_MIN, _MEMORY_BYTES_MAX)]
    nonce: Annotated[bytes, 5, Length(BOX_NONCE_BYTES)]
    box: Annotated[bytes, 6, Length(SEED_BYTES + sodium.crypto_secretbox_MACBYTES)]


def plain_pem(seed: bytes) -> bytes:
    """Return the key as an unencrypted PEM file, which `openssl pkey -in` reads."""
    return _pem(_PLAIN, _PKCS8 + seed)


def sealed_pem(seed: bytes, passphrase: str, *, salt: bytes, nonce: bytes) -> bytes:
    """Return the key as a PEM file encrypted with `passphrase`; `salt` and `nonce` are random.

    Raises:
        MalformedKey: an empty passphrase.
    """
    if not passphrase:
        raise MalformedKey("the passphrase is empty")
    wrapping_key = _stretch(passphrase, salt, _PASSES, _MEMORY_BYTES)
    box = sodium.crypto_secretbox(seed, nonce, wrapping_key)
    sealed = _SealedKey(_VERSION, salt, _PASSES, _MEMORY_BYTES, nonce, box)
    return _pem(_SEALED, sealed.encode())


def read_pem(data: bytes, passphrase: str | None, *, path: str) -> bytes:
    """Return the seed from a plain or encrypted key file. `path` is used in error messages.

    Raises:
        PassphraseNeeded: The file is encrypted and `passphrase` is None.
        KeyFileError: Decryption failed.
        NewerFormat: A later release wrote the file.
        MalformedKey: The file is not in either format.
    """
    label, content = _from_pem(data)
    if label == _PLAIN:
        if len(content) != len(_PKCS8) + SEED_BYTES or not content.startswith(_PKCS8):
            raise MalformedKey("not an ed25519 key in pkcs#8")
        return content[len(_PKCS8) :]
    if passphrase is None:
        raise PassphraseNeeded(path)
    check_format(path, format_of(content), newest=_VERSION)
    sealed = _SealedKey.decode(content)
    key = _stretch(passphrase, sealed.salt, sealed.passes, sealed.memory_bytes)
    try:
        return sodium.crypto_secretbox_open(sealed.box, sealed.nonce, key)
    except CryptoError as failure:
        raise KeyFileError(path, "wrong passphrase, or the file is corrupt") from failure


def _stretch(passphrase: str, salt: bytes, passes: int, memory_bytes: int) -> bytes:
    return sodium.crypto_pwhash_alg(
        sodium.crypto_secretbox_KEYBYTES,
        passphrase.encode(),
        salt,
        passes,
        memory_bytes,
        sodium.crypto_pwhash_ALG_ARGON2ID13,
    )


def _pem(label: str, content: bytes) -> bytes:
    text = base64.b64encode(content).decode("ascii")
    lines = [text[at : at + 64] for at in range(0, len(text), 64)]
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""]).encode()


def _from_pem(data: bytes) -> tuple[str, bytes]:
    """Return the label and the content of the only block in `data` (RFC 7468 §3, strict form)."""
    try:
        text = "".join(data.decode("ascii").splitlines()[1:-1])
        content = base64.b64decode(text, validate=True)
    except (UnicodeDecodeError, binascii.Error) as failure:
        raise MalformedKey("not a PEM file") from failure
    for label in (_PLAIN, _SEALED):
        if _pem(label, content) == data:
            return label, content
    raise MalformedKey(f"not a PEM file labeled {_PLAIN} or {_SEALED}")
