"""Show at which brokers this node has a mailbox, and whether all is posted."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.mail.service import MailService


@dataclass(frozen=True, slots=True)
class MailboxInfo:
    """The mail at a broker that is connected; `why` and `hint` are empty if it works."""

    url: str
    why: str
    hint: str

    @property
    def words(self) -> str:
        """The same for people."""
        none = f"no mail at {self.url}: {self.why}" + (f"; {self.hint}" if self.hint else "")
        return none if self.why else f"a mailbox at {self.url}"


@dataclass(frozen=True, slots=True)
class MailStatus:
    """The mail of a node; `unposted` counts the peers for which something is not posted yet."""

    boxes: tuple[MailboxInfo, ...]
    unposted: int


operations = Operations("mail")


@operations.reads()
async def status(mail: "MailService") -> MailStatus:
    """Show this node's mailboxes, and whether all is posted.

    If all is posted, the node may sleep.

    Example: akshi-node mail status
    """
    return await mail.status()
