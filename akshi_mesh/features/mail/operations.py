"""Report this node's mailboxes, and whether all outgoing mail has reached a broker."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.mail.service import MailService


@dataclass(frozen=True, slots=True)
class MailboxInfo:
    """The mailbox status on a connected broker. `why` and `hint` are empty if mail works."""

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
    """A node's mail status. `unposted` counts the peers whose mail has not reached a broker."""

    boxes: tuple[MailboxInfo, ...]
    unposted: int


operations = Operations("mail")


@operations.reads()
async def status(mail: "MailService") -> MailStatus:
    """Show this node's mailboxes and any unposted mail.

    Once all outgoing mail is posted to a broker, this node can safely go offline.

    Example: akshi-node mail status
    """
    return await mail.status()
