"""Compatibility names from the first release (docs/reference/compatibility.md).

Not for new code.

This file holds the former exports of `identity` and names removed from its modules. The other files
are whole legacy modules: `identity/__init__.py` adds this directory to the package path, so
`did.py` imports as `identity.did`. Everything here is loaded on demand.
"""

from importlib import import_module
from typing import Any, Final

from identity import cbor, envelope, errors, grants, keys, trust
from identity.trust import CapRight, Scope


def _seal(
    key: keys.SigningKey,
    *,
    kind: envelope.Kind,
    body: bytes,
    network: str,
    nonce: bytes,
    issued_ms: int,
    expires_ms: int | None = None,
    audience: bytes | None = None,
    topic: str | None = None,
    in_reply_to: bytes | None = None,
) -> bytes:
    """Call `envelope.seal`, but return only the encoded envelope, as the first release did."""
    return envelope.seal(
        key,
        kind=kind,
        body=body,
        network=network,
        nonce=nonce,
        issued_ms=issued_ms,
        expires_ms=expires_ms,
        audience=audience,
        topic=topic,
        in_reply_to=in_reply_to,
    )[1]


def _to_fields(self: Scope) -> Any:
    return cbor.loads(self.encode())


def _from_fields(cls: type[Scope], fields: Any) -> Scope:
    return cls.decode(cbor.dumps(fields))


_KEYS: Final = "Did SignedFormat SigningKey check_public_key twin verify x25519_public"
_TRUST: Final = "CapRight DailySpend Right Scope TrustStore Trusted"
_FORMATS: Final = "Body Cap Cbor Cid Cose Did Envelope Grant KeyFile Right Trust"
_REFUSALS: Final = "GrantRefused KeyRevoked NotTrusted PetnameTaken TwinOfTrusted"

# Legacy names by module. A removed exception class is an alias for its replacement.
NAMES: Final[dict[str, dict[str, Any]]] = {
    "": {
        **{name: getattr(keys, name) for name in _KEYS.split()},
        **{name: getattr(trust, name) for name in _TRUST.split()},
        **{name: getattr(envelope, name) for name in ("Envelope", "Kind", "open_envelope")},
        "IdentityError": errors.IdentityError,
        "cose": import_module(f"{__name__.rpartition('.')[0]}.cose"),
        "seal": _seal,
    },
    "envelope": {"seal_with_id": envelope.seal},
    "grants": {"Link": grants.GrantHop},
    "errors": {
        **{f"Malformed{what}": errors.Malformed for what in _FORMATS.split()},
        **dict.fromkeys(("EnvelopeTooLarge", "UnexpectedKind"), errors.Malformed),
        **dict.fromkeys(("WeakKey", "WrongFormat"), errors.MalformedKey),
        **dict.fromkeys(_REFUSALS.split(), errors.TrustRefused),
        **dict.fromkeys(("UnsafeFile", "WrongPassphrase"), errors.KeyFileError),
    },
}

for _shape, _name, _method in (
    (CapRight, "as_said_by", CapRight.resolve_self),
    (Scope, "as_said_by", Scope.resolve_self),
    (Scope, "meet", Scope.intersection),
    (Scope, "to_fields", _to_fields),
    (Scope, "from_fields", classmethod(_from_fields)),
):
    setattr(_shape, _name, _method)
