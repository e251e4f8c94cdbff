"""Operations that erase single entries, and review many entries before they are erased."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal, TypedDict

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.journal.api.entries import PAGE_MAX, PATIENT_S, EntryInfo, Note
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

REVIEWED_MAX: Final = 200  # entries per page of a review


@dataclass(frozen=True, slots=True)
class ErasedEntry:
    """An entry that is erased, or is about to be.

    Attributes:
        entry: its content, or null if this node does not store it.
        everywhere: whether this node wrote it, and so can erase it on its peers too.
        is_hidden: whether this node keeps a hidden copy, which erasing it again destroys.
    """

    place: str
    entry: EntryInfo | None
    everywhere: bool
    is_erased: bool
    is_hidden: bool = False


ErasureState = Literal["confirmed", "hidden", "deferred", "pending", "offline", "unshared"]


@dataclass(frozen=True, slots=True)
class ErasurePeer:
    """The state of an erasure on a direct peer. `detail` explains the state to a user."""

    name: str
    state: ErasureState
    detail: str


@dataclass(frozen=True, slots=True)
class ErasureReport:
    """How far the erasure of some entries has come.

    Attributes:
        peers: their states for the entries that this node wrote, once all are erased here.
        copies: the paths of old copies of this node's database, which an erasure does not change.
        former_peers: the nodes that once synced the journal with this one, and may keep a copy.
        notes: why `peers` may be incomplete.
        refusal: why `erase` would be refused, or null.
    """

    journal: str
    entries: list[ErasedEntry]
    peers: list[ErasurePeer]
    copies: list[str]
    former_peers: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    refusal: Note | None = None


class ReviewedEntry(TypedDict):
    """An entry, with what helps its owner to tell an honest write from a thief's.

    Attributes:
        entry: its content, or null if this node has only its hash, or has trimmed it.
        arrived_ms: a time at most an hour before its arrival on this node, or null if unknown.
        is_delete: whether it deletes its record.
    """

    place: str
    entry: EntryInfo | None
    arrived_ms: int | None
    is_delete: bool
    is_in_future: bool
    is_hidden_by_fork: bool


class ArrivalPage(TypedDict):
    """Entries of the node with the DID `node`. `after` is the next page's cursor, or null."""

    node: str
    entries: list[ReviewedEntry]
    after: str | None


class ReviewedAuthor(TypedDict):
    """A node, and how many entries of it and its agents a review would erase."""

    node: str
    name: str
    entries: int
    may_write: bool


class ErasureReview(TypedDict):
    """A fixed list of entries that waits for the owner's confirmation.

    Attributes:
        review: the ID for `reviewed` and `erase_reviewed`. It is valid until the node restarts.
        signer: the DID of the node that signs, or has signed, the erasures.
        rulings: how many of the signer's rulings this node would adopt.
        removals: the names of the nodes that those rulings remove.
    """

    review: str
    journal: str
    entries: int
    authors: list[ReviewedAuthor]
    signer: str
    rulings: int
    removals: list[str]


operations = Operations("journal")


@operations.reads(timeout_s=PATIENT_S)
async def erasure(journals: JournalService, journal: str, entries: Sequence[str]) -> ErasureReport:
    """Show what `erase` would erase, or which peers have confirmed the erasure."""
    return await journals.eraser.report(journal, entries)


@operations.changes(timeout_s=PATIENT_S, urgent=True, erases=True)
async def erase(journals: JournalService, journal: str, entries: Sequence[str]) -> ErasureReport:
    """Erase up to 256 entries by ID or LOG:INDEX, on every peer if this node wrote them."""
    return await journals.eraser.erase(journal, entries)


@operations.reads()
async def waiting_erasures(journals: JournalService, journal: str, peer: str) -> int:
    """Count the erasures of a node that exceed its daily limit, and wait for approval."""
    return journals.eraser.waiting(journal, peer)


@operations.changes(timeout_s=PATIENT_S, erases=True)
async def approve_erasures(journals: JournalService, journal: str, peer: str, count: int) -> int:
    """Apply a node's waiting erasures, and return their number. Fails if over `count` wait."""
    return await journals.eraser.approve(journal, peer, count)


@operations.reads(offline=True, timeout_s=PATIENT_S)
async def written_by(journals: JournalService, node: str) -> list[str]:
    """List the journals that have entries of the node with this DID, or of its agents."""
    from sync.journal.by_arrival import journals_written_by

    key = Did.parse(node).public_key
    return await journals.ask(lambda reader: journals_written_by(reader.database, key))


@operations.reads(offline=True, timeout_s=PATIENT_S)
async def by_arrival(
    journals: JournalService,
    journal: str,
    author: str,
    *,
    after: str | None = None,
    limit: int = 100,
) -> ArrivalPage:
    """Return the entries of a node and its agents in order of arrival, including hidden ones.

    `author` is a name or DID, and `after` is an entry's ID or LOG:INDEX.
    """
    from akshi_mesh.features.journal.authored import arrival_page, find_node

    node = await find_node(journals, journal, author)
    limit = max(1, min(limit, PAGE_MAX))
    return await journals.ask(
        lambda reader: arrival_page(reader, journal, node, after=after, limit=limit)
    )


@operations.reads(timeout_s=PATIENT_S)
async def review_entries(
    journals: JournalService, journal: str, entries: Sequence[str]
) -> ErasureReview:
    """Select up to 256 entries by ID or LOG:INDEX, to erase everywhere, whoever wrote them."""
    return await journals.reviews.of_entries(journal, entries)


@operations.reads(timeout_s=PATIENT_S)
async def review_erasures_of_others(
    journals: JournalService, journal: str, peer: str
) -> ErasureReview:
    """Select what the waiting rulings of `peer` would erase or undo. It must be a writer here."""
    return await journals.reviews.of_others(journal, peer)


@operations.reads(timeout_s=PATIENT_S)
async def review_upstream(
    journals: JournalService, journal: str, *, peer: str | None = None, all_writers: bool = False
) -> ErasureReview | None:
    """List what an upstream's earlier rulings would hide after `accept`, or return null."""
    upstream = journals.sharing.new_upstream(journal, peer, all_writers=all_writers)
    if upstream is None or not journals.sharing.old_rulings(journal, upstream):
        return None
    return await journals.reviews.of_upstream(journal, upstream)


@operations.reads(timeout_s=PATIENT_S)
async def review_hidden(journals: JournalService, journal: str) -> ErasureReview:
    """Select the hidden copies of erased entries that only this node's owner can destroy."""
    return await journals.reviews.of_hidden(journal)


@operations.changes(timeout_s=PATIENT_S, urgent=True)
async def review_refused(journals: JournalService, journal: str) -> ErasureReview:
    """Select this node's entries that every peer refuses, and that none has ever had."""
    return await journals.reviews.of_refused(journal)


@operations.reads(timeout_s=PATIENT_S)
async def reviewed(journals: JournalService, review: str, *, skip: int = 0) -> list[ReviewedEntry]:
    """Return up to 200 of the entries that a review has selected, after the first `skip`."""
    return await journals.reviews.entries(review, skip)


@operations.changes(timeout_s=PATIENT_S, urgent=True, erases=True)
async def erase_reviewed(journals: JournalService, review: str, *, is_saved: bool = False) -> int:
    """Erase the entries that a review has selected, and return their number.

    Refused entries exist nowhere else, so save them and their files, and then pass `is_saved`.
    """
    return await journals.reviews.erase(review, is_saved=is_saved)
