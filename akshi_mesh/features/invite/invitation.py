"""The invitation text format: ``akshi:`` followed by an `Invitation` in Base58Check.

Spec: docs/spec/handshake.md.
"""

from dataclasses import dataclass
from typing import Annotated, ClassVar, Final, Self

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.handshake import INVITATION_SECRET_BYTES
from akshi_mesh.transport.wire import KEY_BYTES
from identity.cbor import OPTIONAL, Length, Record
from identity.errors import Malformed
from identity.keys import Did
from identity.lines import read_line, write_line
from identity.trust import Right

PREFIX: Final = "akshi:"
ADDRESSES_MAX: Final = 4  # each may take the joining node 10 s
WAYS_MAX: Final = 3  # applies separately to brokers and to relaying peers
RIGHTS_MAX: Final = 16
BYTES_MAX: Final = 1_024  # a QR code holds twice as much
NETWORK_LENGTH_MAX: Final = 64
VERSION_MAX: Final = 4
VERSION_WITHOUT_MOVE: Final = 3  # which release 0.12 reads


@dataclass(frozen=True, slots=True)
class Invitation(Record):
    """An invitation to pair: how to reach the inviting node, and a single-use secret.

    Attributes:
        rights: what the joining node may do on the inviting one.
        brokers: brokers through which the inviting node can also be reached.
        neighbours: peers that can relay to the inviting node; only set if it has no address or
            broker.
        version: the format version. Only a move needs `VERSION_MAX`.
        group: the ID of the device group that the joining node is invited to, or empty.
        moves: the journals in which the joining node leaves its upstream for the inviter.
    """

    BYTES_MAX: ClassVar = BYTES_MAX

    inviter: Annotated[bytes, 1, Length(KEY_BYTES)]
    secret: Annotated[bytes, 2, Length(INVITATION_SECRET_BYTES)]
    network: Annotated[str, 3, Length(1, NETWORK_LENGTH_MAX)]
    addresses: Annotated[tuple[Address, ...], 4, Length(0, ADDRESSES_MAX)]
    rights: Annotated[tuple[Right, ...], 5, Length(0, RIGHTS_MAX)]
    brokers: Annotated[tuple[BrokerUrl, ...], 6, Length(0, WAYS_MAX), OPTIONAL] = ()
    neighbours: Annotated[tuple[Did, ...], 7, Length(0, WAYS_MAX), OPTIONAL] = ()
    version: Annotated[int, 8, OPTIONAL] = 1
    group: Annotated[bytes, 9, Length(KEY_BYTES), OPTIONAL] = b""
    moves: Annotated[tuple[str, ...], 10, Length(0, RIGHTS_MAX), OPTIONAL] = ()

    def __post_init__(self) -> None:
        if not (self.addresses or self.brokers or self.neighbours):
            raise _invalid_invitation("it has no address, broker or relay for the inviting node")

    def check(self) -> None:
        if self.version > VERSION_MAX:
            raise BadRequest(
                f"the invitation was created by a later release (format {self.version})",
                hint="install a newer release on this machine",
            )
        if not {right.glob for right in self.rights if right.act == "journal"} >= {*self.moves}:
            raise _invalid_invitation("it moves a journal that it does not share")

    @property
    def command(self) -> str:
        """The command that makes another invitation of this kind, for hints."""
        return "devices add NAME" if self.group else "invite"

    def __str__(self) -> str:
        return write_line(PREFIX, self)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an invitation, ignoring any whitespace in it.

        Raises:
            BadRequest: the text is corrupt, or is not an invitation.
        """
        try:
            return read_line(PREFIX, cls, text)
        except Malformed as malformed:
            raise _invalid_invitation(malformed.why) from malformed


def _invalid_invitation(why: str) -> BadRequest:
    hint = "copy the entire invitation again, starting at akshi:"
    return BadRequest(f"invalid invitation: {why}", hint=hint)
