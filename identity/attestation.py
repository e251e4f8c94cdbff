"""Signed statements about keys: attestations and revocations.

An attestation binds a key to one of a node's agents. The node signs the envelope, and inside it the
agent's key signs the node's key. Agent keys are derived from the node key and carry no permissions.
The body is this map:

    {1: agent's public key, 2: name, 3: CID of its wasm file, 4: [capability, …] sorted,
     5: the agent's signature over its node's key}

An attestation expires with its envelope. Without field 5, any node could claim another node's
agent. Earlier releases omitted that field, in which case `is_mutual` is false.

A did:key cannot be rotated, so `init` creates a revocation up front for the operator to store on
another machine. A revocation is an envelope with an empty map as its body, signed by the key that
it revokes. It never expires and its issue time is ignored, because the signature is sufficient
proof.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final

from identity import cbor, envelope
from identity.cbor import Length, Record, Utf8Length
from identity.cid import wasm_digest
from identity.errors import Malformed
from identity.keys import SIGNATURE_BYTES, SignedFormat, SigningKey, check_public_key, verify

NAME_BYTES_MAX: Final = 255
CAPABILITIES_MAX: Final = 64  # far more than exist
CAPABILITY_BYTES_MAX: Final = 255
_Capability = Annotated[str, Utf8Length(1, CAPABILITY_BYTES_MAX)]
_REVOCATION: Final = b"\xa0"  # CBOR: the empty map
_END_OF_TIME_MS: Final = (1 << 64) - 1  # later than any issue time


@dataclass(frozen=True, slots=True)
class _AttestationBody(Record):
    FORMAT: ClassVar = "envelope"

    agent: Annotated[bytes, 1]
    name: Annotated[str, 2, Utf8Length(1, NAME_BYTES_MAX)]
    wasm_cid: Annotated[str, 3]
    capabilities: Annotated[frozenset[_Capability], 4, Length(0, CAPABILITIES_MAX)]
    agreed: Annotated[bytes | None, 5, Length(SIGNATURE_BYTES)] = None

    def check(self) -> None:
        check_public_key(self.agent)
        wasm_digest(self.wasm_cid)


@dataclass(frozen=True, slots=True)
class Attestation:
    """A verified statement that `node` runs the agent whose public key is `agent`.

    The signature authenticates `node`; the other fields are that node's claims. If `is_mutual` is
    true, the agent's key also signed that it belongs to `node`.
    """

    agent: bytes
    node: bytes
    name: str
    wasm_cid: str
    capabilities: tuple[str, ...]
    until_ms: int
    is_mutual: bool


def attest(
    node_key: SigningKey,
    agent_key: SigningKey,
    *,
    name: str,
    wasm_cid: str,
    capabilities: Iterable[str],
    network: str,
    nonce: bytes,
    issued_ms: int,
    until_ms: int,
) -> bytes:
    """Create a signed statement (attestation) that a node runs the agent `name`.

    Both the node and the agent sign it. It is valid until the wall-clock time `until_ms`.

    Raises:
        Malformed: The name, CID, a capability or an envelope field is invalid.
    """
    agreed = agent_key.sign_as(SignedFormat.AGENT, _agreement(node_key.public_key, network))
    body = _AttestationBody(
        agent_key.public_key, name, wasm_cid, frozenset(capabilities), agreed
    ).encode()
    _AttestationBody.decode(body)  # validate the body before signing it
    return envelope.seal(
        node_key,
        kind=envelope.Kind.ATTESTATION,
        body=body,
        network=network,
        nonce=nonce,
        issued_ms=issued_ms,
        expires_ms=until_ms,
    )[1]


def open_attestation(
    data: bytes, *, network: str, now_ms: int, clock_high_ms: int = 0
) -> Attestation:
    """Decode and verify a node's signed statement that it runs a certain agent.

    Raises an IdentityError if the statement is malformed, is outside its validity period, or has a
    bad signature from the node or the agent.
    """
    opened = envelope.open_envelope(
        data, network=network, me=None, now_ms=now_ms, clock_high_ms=clock_high_ms
    )
    _check_kind(opened, envelope.Kind.ATTESTATION)
    body = _AttestationBody.decode(opened.body)
    if body.agreed is not None:
        verify(body.agent, _agreement(opened.author, network), body.agreed)
    assert opened.expires_ms is not None, "attestations always expire"
    return Attestation(
        agent=body.agent,
        node=opened.author,
        name=body.name,
        wasm_cid=body.wasm_cid,
        capabilities=tuple(sorted(body.capabilities)),
        until_ms=opened.expires_ms,
        is_mutual=body.agreed is not None,
    )


def _agreement(node: bytes, network: str) -> bytes:
    """Return the bytes that an agent's key signs to confirm that it belongs to `node`."""
    return SignedFormat.AGENT.value + cbor.dumps([network, node])


def seal_revocation(key: SigningKey, *, network: str, nonce: bytes, issued_ms: int) -> bytes:
    """Return an envelope that revokes `key` permanently."""
    return envelope.seal(
        key,
        kind=envelope.Kind.REVOCATION,
        body=_REVOCATION,
        network=network,
        nonce=nonce,
        issued_ms=issued_ms,
    )[1]


def open_revocation(data: bytes, *, network: str) -> bytes:
    """Verify a revocation and return the revoked public key, for `TrustStore.revoke`.

    Raises the same errors as `open_envelope`, except that timestamps are not checked.
    """
    opened = envelope.open_envelope(data, network=network, me=None, now_ms=_END_OF_TIME_MS)
    _check_kind(opened, envelope.Kind.REVOCATION)
    if opened.body != _REVOCATION:
        raise Malformed("envelope", "the body of a revocation must be the empty map")
    return opened.author


def _check_kind(opened: envelope.Envelope, kind: envelope.Kind) -> None:
    if opened.kind is not kind:
        raise Malformed("envelope", f"expected kind {kind.value}, got {opened.kind.value}")
