"""A test fleet authority that signs anything, including what a registrar never should."""

import secrets
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.process.home import Home
from akshi_mesh.program.hook_providers import home_hooks
from identity import cbor
from identity.envelope import Kind, seal
from identity.keys import SigningKey
from identity.membership import LIFE_MS, appoint, make_membership, make_revocations
from sync.storage.database import Database

NETWORK = "akshi"
DAY_MS = 24 * 3_600_000


def fresh_key():
    return SigningKey.from_seed(secrets.token_bytes(32))


@contextmanager
def members_of(path):
    """The memberships that the stopped node in this home keeps."""
    home = Home(path)
    with closing(Database.open(str(home.database_path), schemas=())) as database:
        node = StoppedNode(
            home_hooks(), home, lambda: load_config(home.config_path, home=path), database
        )
        yield node.trust.members


@dataclass
class Signers:
    now_ms: int
    key: SigningKey = field(default_factory=fresh_key)
    registrar: SigningKey = field(default_factory=fresh_key)
    may_give: tuple[str, ...] = ("*",)
    until_ms: int | None = None
    network: str = NETWORK
    name: str = "acme"

    def __post_init__(self):
        self.did = str(self.key.did)
        self.appointment = appoint(
            self.key,
            self.registrar.public_key,
            name=self.name,
            tags=self.may_give,
            until_ms=self.until_ms,
            **self._sealing(),
        )

    def _sealing(self, later_ms=0):
        return {"network": self.network, "nonce": bytes(16), "issued_ms": self.now_ms + later_ms}

    def chain(self, member, *tags, name="node", invitation=b"", later_ms=0, until_ms=None):
        return make_membership(
            self.registrar,
            self.appointment,
            member,
            name=name,
            tags=tags,
            invitation=invitation,
            until_ms=until_ms,
            **self._sealing(later_ms),
        ).raw

    def revocations(self, number, *keys, invitations=()):
        return make_revocations(
            self.registrar,
            self.appointment,
            number=number,
            keys=keys,
            invitations=invitations,
            **self._sealing(),
        ).raw

    def unchecked(self, member, body, *, by=None, kind=Kind.MEMBER, **fields):
        """A chain with any body, signer and fields."""
        usual = {"audience": member, "in_reply_to": self.appointment.id}
        if kind is Kind.MEMBER:
            usual["expires_ms"] = self.now_ms + LIFE_MS
        signer = by or self.registrar
        sealed = seal(signer, kind=kind, body=cbor.dumps(body), **usual | self._sealing() | fields)
        return cbor.dumps([self.appointment.raw, sealed[1]])
