"""The keys and JWTs that nats-server uses to restrict each node in a fleet. No I/O.

    operator ─┬─ system account ── the registrar (publishes revocations); sites (receive them)
              ├─ mail account ── no users; owns the stream and exports some requests
              └─ fleet account ─┬─ the registrar; sites; invitations (one subject each)
                                └─ scoped signing key with the permission template ── members

The broker only knows the template, not the members, so a join needs no change there. All of these
keys are derived from the registrar's key, so its backup covers them. Format: nats-io/jwt, version
2.

nats-server checks no permissions when it responds to a reply subject, and its response could be a
JetStream request. So the fleet account has no JetStream, and imports mail requests only under
subjects that clients cannot use as reply subjects.
"""

import base64
import binascii
import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from akshi_mesh.transport import jetstream
from akshi_mesh.transport.circuit import subject_name
from akshi_mesh.transport.jetstream import ACKS, API, FLEET_API, MAIL_SUBJECT, STREAM
from akshi_mesh.transport.revocation_lists import GET_LIST, LISTS, LISTS_STREAM
from identity.errors import BadSignature
from identity.keys import SEED_BYTES, SignedFormat, SigningKey, verify

ACCOUNT, OPERATOR, SEED, USER = 0, 14, 18, 20  # the first letter of an NKey, in base32
LOGIN_LIFE_S: Final = 90 * 86_400  # much longer than a membership, so a node can renew late
SITE_END_S: Final = 1 << 36  # stands for "never": site credentials do not expire
SUBSCRIPTIONS_MAX: Final = 1_024  # per member: one per agent per pool
PAYLOAD_BYTES_MAX: Final = 1 << 17
_DERIVED: Final = b"akshi broker key"  # the 16 bytes of BLAKE2b's personalisation
_NO_POOL: Final = "_none"  # not a valid tag; server versions handle a missing value differently
_UNLIMITED: Final = dict.fromkeys(("subs", "data", "payload"), -1)
_MUTED: Final = "akshi.muted.$1"  # has no subscribers
_ME: Final = "{{name()}}"
TEMPLATE: Final = {
    "pub": {
        "allow": [
            f"akshi.link.*.{_ME}.*",
            f"akshi.pool.*.*.{_ME}",
            f"akshi.claim.*.{_ME}.*",
            f"akshi.registrar.*.{_ME}",
            f"akshi.fleet.ask.{_ME}",
            *jetstream.permissions(_ME, api=FLEET_API),
            f"{FLEET_API}.{GET_LIST}.*",
        ]
    },
    "sub": {
        "allow": [
            *(f"akshi.{what}.{_ME}.>" for what in ("link", "inbox", "claim")),
            "akshi.pool.{{tag(pool)}}.*.*",
            "akshi.fleet.revoked",
        ]
    },
    "subs": SUBSCRIPTIONS_MAX,
    "data": -1,
    "payload": PAYLOAD_BYTES_MAX,
}
# What a leaf node may send to and receive from the hub.
_SITE: Final = {
    "pub": {
        "allow": [
            "akshi.>",
            *jetstream.permissions("*", api=FLEET_API),
            f"{FLEET_API}.{GET_LIST}.*",
        ]
    },
    "sub": {"allow": ["akshi.>"]},
}
_SITE_IN_SYSTEM: Final = {
    "pub": {"allow": ["$SYS.REQ.CLAIMS.PACK"]},
    "sub": {"allow": ["$SYS.REQ.CLAIMS.UPDATE", "$SYS._INBOX.>"]},
}
_REQUESTS: Final = (
    *(f"STREAM.{act}.{STREAM}" for act in ("INFO", "CREATE", "UPDATE", "PURGE")),
    *(f"STREAM.{act}.{LISTS_STREAM}" for act in ("INFO", "CREATE")),
    f"{GET_LIST}.*",
    *(f"CONSUMER.{act}.{STREAM}.*" for act in ("DURABLE.CREATE", "DELETE", "INFO", "MSG.NEXT")),
)
# Maps each subject that the fleet account imports to its subject in the mail account.
_IMPORTS: Final = {
    f"{MAIL_SUBJECT}.*.*": f"{MAIL_SUBJECT}.*.*",
    f"{LISTS}.*": f"{LISTS}.*",
    f"{ACKS}.>": f"{ACKS}.>",
    **{f"{FLEET_API}.{request}": f"{API}.{request}" for request in _REQUESTS},
    # A sink with no subscribers. Without it, nats-server connects this account to JetStream too.
    f"{API}.>": "akshi.nowhere.>",
}


def login_key(secret: bytes, fleet: bytes) -> SigningKey:
    """Derive a NATS login key from `secret`, a node's private seed or an invitation's secret.

    The broker chooses the challenge that this key signs, so the key must have no other use.
    """
    return _derived(secret, fleet, "login")


def credentials(jwt: str, key: SigningKey) -> str:
    """Format a user JWT and its key as a NATS credentials file."""
    # A user's NKey seed starts with "SU" in base32. Pack those two 5-bit letters into the top ten
    # bits of a two-byte prefix.
    seed = _encoded(bytes([SEED << 3 | USER >> 2, (USER << 6) & 0xFF]) + key.seed)
    return (
        f"-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n"
        f"-----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
    )


def nkey(public_key: bytes, kind: int) -> str:
    """Encode a public key as a NATS NKey."""
    return _encoded(bytes([kind << 3]) + public_key)


def invitation_jwt(
    account: bytes, login: bytes, registrar: bytes, *, until_s: int, signature: bytes
) -> str:
    """Rebuild the NATS user JWT with which a fleet invitation logs in to the broker.

    To stay short, an invitation carries the JWT's signature instead of the whole token.
    """
    return f"{_line_claims(account, login, registrar, until_s)}.{_base64url(signature)}"


class BrokerAccounts:
    """Derives the NATS keys for a fleet's broker, and signs its account and user JWTs."""

    def __init__(self, registrar: SigningKey, fleet: bytes) -> None:
        self._registrar = registrar.public_key
        self._fleet = fleet
        self._operator, self._system, self._account, self._scoped, self._own, routes = (
            _derived(registrar.seed, fleet, purpose)
            for purpose in ("operator", "system", "account", "members", "registrar", "routes")
        )
        self.account = self._account.public_key
        self.own_login = self._own.public_key
        self.account_name = nkey(self.account, ACCOUNT)
        self.system_name = nkey(self._system.public_key, ACCOUNT)
        self.mail_name = nkey(_derived(registrar.seed, fleet, "mail").public_key, ACCOUNT)
        self.route_secret = "s" + routes.seed.hex()

    def operator_jwt(self, now_s: int) -> str:
        name = nkey(self._operator.public_key, OPERATOR)
        return _signed(self._operator, OPERATOR, name, now_s, {"type": "operator"})

    def system_jwt(self, now_s: int, *, revoked: Mapping[bytes, int] | None = None) -> str:
        """Return the signed JWT of the NATS system account.

        `revoked` maps the fleet's revoked login keys to their expiry times. Only the keys of NATS
        leaf nodes are copied into this JWT's revocation list.
        """
        nats: dict[str, Any] = {"type": "account", "limits": _UNLIMITED | {"conn": -1, "leaf": -1}}
        sites = {nkey(key, USER): end for key, end in (revoked or {}).items() if end == SITE_END_S}
        nats["revocations"] = sites
        return _signed(self._operator, OPERATOR, self.system_name, now_s, nats)

    def mail_jwt(self, now_s: int) -> str:
        """Return the JWT of the NATS account that stores nodes' mail. It allows no connections."""
        limits = dict.fromkeys(("exports", "disk_storage", "streams", "consumer"), -1)
        exports = [
            {"type": "service", "subject": subject}
            | ({"response_type": "Stream"} if ".MSG.NEXT." in subject else {})  # many responses
            for subject in _IMPORTS.values()
        ]
        nats = {
            "type": "account",
            "limits": _UNLIMITED | limits | {"wildcards": True},
            "exports": exports,
        }
        return _signed(self._operator, OPERATOR, self.mail_name, now_s, nats)

    def account_jwt(
        self, revoked: Mapping[bytes, int], now_s: int, *, muted: Iterable[bytes] = ()
    ) -> str:
        """Return the signed JWT of the NATS account that the fleet's members log in to.

        `revoked` maps each revoked login key to the expiry of its last JWT. Mail from the nodes in
        `muted` is discarded.
        """
        limits = dict.fromkeys(("conn", "leaf", "imports"), -1)
        scope = {"kind": "user_scope", "key": nkey(self._scoped.public_key, ACCOUNT)}
        nats = {
            "type": "account",
            "limits": _UNLIMITED | limits | {"wildcards": True},
            "imports": [
                {"type": "service", "account": self.mail_name, "subject": there}
                | ({} if here == there else {"local_subject": here})
                for here, there in _IMPORTS.items()
            ],
            "signing_keys": [scope | {"role": "member", "template": TEMPLATE}],
            "revocations": {nkey(login, USER): until_s for login, until_s in revoked.items()},
            "mappings": {
                f"{MAIL_SUBJECT}.*.{subject_name(node)}": [{"subject": _MUTED, "weight": 100}]
                for node in muted
            },
        }
        return _signed(self._operator, OPERATOR, self.account_name, now_s, nats)

    def revoked_in(self, account_jwt: bytes) -> dict[bytes, int]:
        """Return {login key: expiry time} for the logins that a NATS account JWT revokes.

        The result is empty if the JWT's signature is invalid.
        """
        revoked = self._settings_in(account_jwt).get("revocations", {})
        return {base64.b32decode(name)[1:-2]: until_s for name, until_s in revoked.items()}

    def have_same_settings(self, first: bytes, second: bytes) -> bool:
        return self._settings_in(first) == self._settings_in(second)

    def _settings_in(self, jwt: bytes) -> dict[str, Any]:
        signed, _, signature = jwt.rpartition(b".")
        try:
            verify(self._operator.public_key, signed, base64.urlsafe_b64decode(signature + b"=="))
        except BadSignature, binascii.Error:
            return {}
        return dict(json.loads(base64.urlsafe_b64decode(signed.partition(b".")[2] + b"=="))["nats"])

    def member_jwt(self, node: bytes, login: bytes, tags: Iterable[str], now_s: int) -> str:
        """Return a fleet member's NATS user JWT for the public key `login`.

        It only allows the NATS subjects of `node` and of the task pools for its `tags`.
        """
        pools = [f"pool:{tag}" for tag in sorted(tags) or [_NO_POOL]]
        nats = {"type": "user", "issuer_account": self.account_name, "tags": pools}
        more = {"name": subject_name(node), "exp": now_s + LOGIN_LIFE_S}
        return _signed(self._scoped, ACCOUNT, nkey(login, USER), now_s, nats, more)

    def invitation_signature(self, login: bytes, until_s: int) -> bytes:
        """Sign the NATS user JWT for an invitation's `login` key, and return only the signature.

        The joining node rebuilds the full JWT with `invitation_jwt`.
        """
        claims = _line_claims(self.account, login, self._registrar, until_s)
        return self._account.sign_as(SignedFormat.JWS, claims.encode())

    def site_key(self, name: str, number: int) -> SigningKey:
        """Derive the key that a site's NATS leaf node uses to log in to the fleet's broker."""
        return _derived(self._own.seed, self._fleet, f"site {name} {number}")

    def site_login(self, key: SigningKey, *, of_system: bool = False) -> str:
        """Return NATS credentials that only allow a site's server to connect as a leaf node.

        `of_system` selects the NATS system account instead of the fleet's account.
        """
        issuer, subjects = (self._system, _SITE_IN_SYSTEM) if of_system else (self._account, _SITE)
        kinds = {"type": "user", "allowed_connection_types": ["LEAFNODE"]}
        jwt = _signed(issuer, ACCOUNT, nkey(key.public_key, USER), 1, _UNLIMITED | subjects | kinds)
        return credentials(jwt, key)

    def registrar_login(self, *, of_system: bool = False) -> str:
        """Return the fleet registrar's NATS credentials, which are unrestricted in their account.

        `of_system` selects the NATS system account instead of the fleet's account.
        """
        issuer = self._system if of_system else self._account
        nats = _UNLIMITED | {"type": "user"}
        jwt = _signed(issuer, ACCOUNT, nkey(self.own_login, USER), 1, nats, {"name": "registrar"})
        return credentials(jwt, self._own)


def _line_claims(account: bytes, login: bytes, registrar: bytes, until_s: int) -> str:
    name = subject_name(login)
    nats = {
        "type": "user",
        "pub": {"allow": [f"akshi.registrar.{subject_name(registrar)}.{name}"]},
        "sub": {"allow": [f"akshi.inbox.{name}.>"]},
        "subs": 4,
        "data": -1,
        "payload": 4_096,
    }
    more = {"name": name, "exp": until_s}
    return _claims(nkey(account, ACCOUNT), nkey(login, USER), 1, nats, more)


def _signed(  # noqa: PLR0917 - the parts of a JWT, in their order
    issuer: SigningKey,
    kind: int,
    subject: str,
    issued_s: int,
    nats: Mapping[str, Any],
    more: Mapping[str, Any] | None = None,
) -> str:
    text = _claims(nkey(issuer.public_key, kind), subject, issued_s, nats, more or {})
    return f"{text}.{_base64url(issuer.sign_as(SignedFormat.JWS, text.encode()))}"


def _claims(
    issuer: str, subject: str, issued_s: int, nats: Mapping[str, Any], more: Mapping[str, Any]
) -> str:
    """Return a JWT's encoded header and claims. The output is deterministic."""
    claims = {"iss": issuer, "sub": subject, "iat": issued_s, "nats": {**nats, "version": 2}}
    claims |= more
    claims["jti"] = hashlib.sha256(_json(claims)).hexdigest()[:32]
    return ".".join(
        _base64url(_json(part)) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, claims)
    )


def _json(value: object) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def _derived(secret: bytes, fleet: bytes, purpose: str) -> SigningKey:
    data = fleet + purpose.encode()
    return SigningKey(
        hashlib.blake2b(data, digest_size=SEED_BYTES, key=secret, person=_DERIVED).digest()
    )


def _encoded(data: bytes) -> str:
    checksum = binascii.crc_hqx(data, 0).to_bytes(2, "little")
    return base64.b32encode(data + checksum).decode().rstrip("=")


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
