"""The line with which nodes join a fleet: ``akshi-fleet:`` and a `FleetInvitation` in Base58Check.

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
from identity.cbor import OPTIONAL, Between, Length, Record
from identity.errors import Malformed
from identity.keys import PUBLIC_KEY_BYTES, SIGNATURE_BYTES
from identity.lines import read_line, write_line

SECRET_BYTES: Final = 16
ADDRESSES_MAX: Final = 4
BYTES_MAX: Final = 2_048

Key = Annotated[bytes, Length(PUBLIC_KEY_BYTES)]
Addresses = Annotated[tuple[Address, ...], Length(0, ADDRESSES_MAX)]
Words = frozenset[str]  # as many as fit the line


@dataclass(frozen=True, slots=True)
class RegistrarContact(Record):
    """A fleet, its registrar, and the ways to that node."""

    fleet: Annotated[Key, 1]
    registrar: Annotated[Key, 2]
    network: Annotated[str, 3, Length(1, 64)]
    addresses: Annotated[Addresses, 4]
    brokers: Annotated[tuple[BrokerUrl, ...], 5, Length(0, BROKERS_MAX)]

    def __post_init__(self) -> None:
        # A member adds these brokers unasked, and iroh needs the consent of its owner.
        if any(url.is_iroh for url in self.brokers):
            raise Malformed("fleet", "its brokers must be NATS servers, not iroh relays")

    @property
    def is_local(self) -> bool:
        """Return True if only programs of one machine can use any of the ways."""
        return all(one.is_local for one in (*self.addresses, *(u.address for u in self.brokers)))

    def useful(self, addresses: tuple[Address, ...]) -> tuple[Address, ...]:
        """Return those of a node's `addresses` at which other members may reach it."""
        kept = [one for one in addresses if one.port and (self.is_local or not one.is_local)]
        return tuple(dict.fromkeys(kept))[:ADDRESSES_MAX]


@dataclass(frozen=True, slots=True)
class Proposal(Record):
    """The rights that a line proposes to the owner of a joining node.

    Attributes:
        askers, deployers: the tags of the members that would get `rights`, or may deploy `agents`.
        caps, daily: the most that their tasks, and the agents that they deploy, may use.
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

    def check(self) -> None:
        if (bool(self.askers), bool(self.deployers)) != (bool(self.rights), bool(self.agents)):
            raise ValueError("it proposes a right for nobody, or nothing for somebody")
        if not (self.rights or self.agents):
            raise ValueError("it proposes nothing")


@dataclass(frozen=True, slots=True)
class FleetInvitation(Record):
    """The content of a line. `account` and `signature` make its login at a fleet's own broker."""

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
            raise ValueError("half of its login is missing")
        if not (self.contact.addresses or self.contact.brokers):
            raise ValueError("it names no way to the registrar")

    @property
    def id(self) -> bytes:
        """The public key of its login, by which the registrar knows it."""
        return accounts.login_key(self.secret, self.contact.fleet).public_key

    @property
    def login(self) -> str:
        """Its login at the broker; empty if the broker has no accounts of the fleet."""
        if not self.account:
            return ""
        key = accounts.login_key(self.secret, self.contact.fleet)
        jwt = accounts.line_jwt(
            self.account,
            key.public_key,
            self.contact.registrar,
            until_s=self.until_s,
            signature=self.signature,
        )
        return accounts.credentials(jwt, key)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read the line; white space within it is ignored.

        Raises:
            BadRequest: it is damaged, or it is something else.
        """
        try:
            return read_line(LINE_PREFIX, cls, text)
        except Malformed as malformed:
            raise _not_whole(malformed.why) from malformed


def _not_whole(why: str) -> BadRequest:
    hint = f"copy the whole line again, from {LINE_PREFIX} to its end"
    if why == "a field that does not exist":
        hint = "a later release has made the line: upgrade this node"
    return BadRequest(f"not a whole line of a fleet: {why}", hint=hint)


def parse_brokers(texts: Iterable[str]) -> tuple[BrokerUrl, ...]:
    """Return the brokers that an owner names for a fleet, each once. Raises BadRequest."""
    urls = tuple(dict.fromkeys(map(BrokerUrl.parse, texts)))
    if any(url.is_iroh for url in urls):
        why = "a fleet needs a NATS server: an iroh relay has no accounts, mail or pools"
        raise BadRequest(why, hint="--broker nats://HOST:4222")
    return urls
