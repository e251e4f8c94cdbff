"""Report this node's mailboxes, and whether all outgoing mail has reached a broker."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.mail.service import MailService


@dataclass(frozen=True, slots=True)
class MailboxInfo:
    """The status of this node's mailbox on the connected broker at `url`.

    If mail does not work there, `why` is the error and `hint` suggests a fix. Otherwise both are
    empty.
    """

    url: str
    why: str
    hint: str

    @property
    def words(self) -> str:
        """A human-readable summary of the mailbox status."""
        none = f"no mail at {self.url}: {self.why}" + (f"; {self.hint}" if self.hint else "")
        return none if self.why else f"a mailbox at {self.url}"


@dataclass(frozen=True, slots=True)
class MailStatus:
    """The status of this node's store-and-forward mail.

    Attributes:
        boxes: this node's mailbox on each connected broker.
        unposted: the number of peers with outgoing mail that has not reached a broker yet.
        stalls: the mailboxes whose waiting mail is not arriving, even if their broker is
            disconnected now.
    """

    boxes: tuple[MailboxInfo, ...]
    unposted: int
    stalls: tuple[MailboxInfo, ...] = ()


operations = Operations("mail")


@operations.reads()
async def status(mail: MailService) -> MailStatus:
    """Show this node's mailboxes and any unposted mail.

    Once all outgoing mail is posted to a broker, this node can safely go offline.

    Example: akshi-node mail status
    """
    return await mail.status()
