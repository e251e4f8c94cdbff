"""Fleet invitations: ``akshi-fleet:`` followed by a `FleetInvitation` in Base58Check.

Spec: docs/spec/registrar.md.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Self

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.fleet import accounts
from akshi_mesh.features.fleet.operations import LINE_PREFIX
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_url import BROKERS_MAX, BrokerUrl
from identity.cbor import OPTIONAL, UNKNOWN_FIELD, Between, Length, Record
from identity.errors import Malformed
from identity.keys import PUBLIC_KEY_BYTES, SIGNATURE_BYTES
from identity.lines import read_line, write_line

SECRET_BYTES: Final = 16
ADDRESSES_MAX: Final = 4
BYTES_MAX: Final = 2_048

Key = Annotated[bytes, Length(PUBLIC_KEY_BYTES)]
Addresses = Annotated[tuple[Address, ...], Length(0, ADDRESSES_MAX)]
Words = frozenset[str]  # bounded only by the invitation's size


@dataclass(frozen=True, slots=True)
class RegistrarContact(Record):
    """Identifies a fleet and says how to reach its registrar, the node that admits members."""

    fleet: Annotated[Key, 1]
    registrar: Annotated[Key, 2]
    network: Annotated[str, 3, Length(1, 64)]
    addresses: Annotated[Addresses, 4]
    brokers: Annotated[tuple[BrokerUrl, ...], 5, Length(0, BROKERS_MAX)]

    def __post_init__(self) -> None:
        # Members add these brokers automatically, whereas iroh requires the owner's consent.
        if any(url.is_iroh for url in self.brokers):
            raise Malformed("fleet", "a fleet's brokers must be NATS servers, not iroh relays")

    @property
    def is_local(self) -> bool:
        """Whether all of the registrar's addresses and brokers are loopback addresses."""
        return all(
            address.is_local for address in (*self.addresses, *(u.address for u in self.brokers))
        )

    def useful(self, addresses: tuple[Address, ...]) -> tuple[Address, ...]:
        """Filter a node's `addresses` to those that other members could connect to."""
        kept = [
            address
            for address in addresses
            if address.port and (self.is_local or not address.is_local)
        ]
        return tuple(dict.fromkeys(kept))[:ADDRESSES_MAX]


@dataclass(frozen=True, slots=True)
class Proposal(Record):
    """The permissions that a fleet invitation asks the joining node's owner to grant.

    Attributes:
        askers: fleet members with one of these tags would get the permissions in `rights`.
        deployers: fleet members with one of these tags could deploy the agents in `agents`.
        caps: the capabilities that those members' tasks and deployed agents could use.
        daily: the daily budget for those tasks and agents.
    """

    askers: Annotated[Words, 1, OPTIONAL] = frozenset()
    rights: Annotated[Words, 2, OPTIONAL] = frozenset()
    deployers: Annotated[Words, 3, OPTIONAL] = frozenset()
    agents: Annotated[Words, 4, OPTIONAL] = frozenset()
    caps: Annotated[Words, 5, OPTIONAL] = frozenset()
    daily: Annotated[str, 6, OPTIONAL] = ""
    limits: Annotated[Words, 7, OPTIONAL] = frozenset()
    may_schedule: Annotated[bool, 8, OPTIONAL] = False
    may_read_errors: Annotated[bool, 9, OPTIONAL] = False
    may_run_native: Annotated[bool, 10, OPTIONAL] = False

    def check(self) -> None:
        if (bool(self.askers), bool(self.deployers)) != (bool(self.rights), bool(self.agents)):
            raise ValueError(
                "the fleet invitation proposes permissions without tags, or tags without "
                "permissions"
            )
        if not (self.rights or self.agents):
            raise ValueError("the invitation proposes no permissions")


@dataclass(frozen=True, slots=True)
class FleetInvitation(Record):
    """An invitation to join a fleet.

    If the fleet runs its own NATS broker, `account` is the public key of its NATS account and
    `signature` is the signature of a user JWT. The joining node rebuilds that JWT from them to log
    in to the broker.
    """

    BYTES_MAX: ClassVar = BYTES_MAX

    contact: Annotated[RegistrarContact, 1]
    secret: Annotated[bytes, 2, Length(SECRET_BYTES)]
    until_s: Annotated[int, 3, Between(0, 1 << 36)]
    account: Annotated[bytes, 4, OPTIONAL, Length(PUBLIC_KEY_BYTES)] = b""
    signature: Annotated[bytes, 5, OPTIONAL, Length(SIGNATURE_BYTES)] = b""
    proposal: Annotated[Proposal | None, 6] = None

    def __str__(self) -> str:
        return write_line(LINE_PREFIX, self)

    def check(self) -> None:
        if bool(self.account) != bool(self.signature):
            raise ValueError("the broker credentials are incomplete")
        if not (self.contact.addresses or self.contact.brokers):
            raise ValueError("the invitation has no address or broker for the registrar")

    @property
    def id(self) -> bytes:
        """The invitation's ID, which is the public key derived from its secret."""
        return accounts.login_key(self.secret, self.contact.fleet).public_key

    @property
    def login(self) -> str:
        """The invitation's broker credentials, or "" if the broker has no fleet accounts."""
        if not self.account:
            return ""
        key = accounts.login_key(self.secret, self.contact.fleet)
        jwt = accounts.invitation_jwt(
            self.account,
            key.public_key,
            self.contact.registrar,
            until_s=self.until_s,
            signature=self.signature,
        )
        return accounts.credentials(jwt, key)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a fleet invitation, ignoring any whitespace in it.

        Raises:
            BadRequest: the text is corrupt, or is not a fleet invitation.
        """
        try:
            return read_line(LINE_PREFIX, cls, text)
        except Malformed as malformed:
            raise _invalid_invitation(malformed.why) from malformed


def _invalid_invitation(why: str) -> BadRequest:
    hint = f"copy the entire invitation again, starting at {LINE_PREFIX}"
    if why == UNKNOWN_FIELD:
        hint = "the invitation was created by a newer release: upgrade this node"
    return BadRequest(f"invalid fleet invitation: {why}", hint=hint)


def parse_brokers(texts: Iterable[str]) -> tuple[BrokerUrl, ...]:
    """Parse and deduplicate a fleet's broker URLs. Raises BadRequest."""
    urls = tuple(dict.fromkeys(map(BrokerUrl.parse, texts)))
    if any(url.is_iroh for url in urls):
        why = "a fleet needs a NATS server: an iroh relay has no accounts, mail or pools"
        raise BadRequest(why, hint="--broker nats://HOST:4222")
    return urls
