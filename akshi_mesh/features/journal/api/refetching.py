"""Operations that fetch entries again which this node has removed."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.journal.api.entries import PATIENT_S

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService


@dataclass(frozen=True, slots=True)
class RefetchedJournal:
    """The result of requesting a journal's missing entries.

    Attributes:
        entries: the number that have arrived.
        missing: the number that have not. They arrive later if a peer has them.
        keep: the journal's retention limit, which applies to these entries too, or empty.
    """

    journal: str
    entries: int
    missing: int
    keep: str


RefetchOutcome = Literal["complete", "exceeded", "ended", "offline", "waiting"]


@dataclass(frozen=True, slots=True)
class RefetchedAuthor:
    """The result of letting one peer supply the entries of an author that is not accepted.

    Attributes:
        permitted: the number of entries that the last report showed.
        entries: the number that have arrived.
        outcome: `complete`; `exceeded` if the peer has more than were permitted; `ended` if it has
            fewer; `offline` or `waiting` if it may still send the rest, within 24 hours.
    """

    journal: str
    author: str
    peer: str
    permitted: int
    entries: int
    outcome: RefetchOutcome


operations = Operations("journal")


@operations.changes(timeout_s=PATIENT_S)
async def refetch(journals: JournalService, journal: str) -> RefetchedJournal:
    """Fetch removed or missing entries from peers again."""
    return await journals.refetch(journal)


@operations.changes(timeout_s=PATIENT_S)
async def refetch_author(
    journals: JournalService, journal: str, author: str, peer: str
) -> RefetchedAuthor:
    """Accept from one peer, once, the reported number of entries by a former writer."""
    return await journals.decisions.refetch(journal, author, peer)
