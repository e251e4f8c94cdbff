"""Read, search and verify journals, and write entries."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Final, Literal, NotRequired, TypedDict

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.options import Argument, Option
from akshi_mesh.api.shapes import CheckReport, Done, JournalInfo
from identity.keys import Did
from sandbox.capabilities.journal import FindEntries, Mode

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

PATIENT_S = 3_600.0  # timeout for operations that read every entry
WRITERS_MAX: Final = 100  # authors per page
APPENDED_MAX: Final = 500  # entries per batch, which occupy the event loop for about 20 ms


class FileInfo(TypedDict):
    """A file of an entry. Its writer chose `name` and `media_type`."""

    name: str
    media_type: str
    size_bytes: int
    sha256: str


class FileSource(TypedDict):
    """A file to attach. `upload` is the ID that the node returned for its bytes."""

    upload: str
    name: str
    media_type: str


class EntryInfo(TypedDict):
    """A journal entry.

    Attributes:
        author: the DID of the key that signed the entry.
        node: the DID of the node that wrote it: the author, or the node that runs that agent.
        writer: the author's display name, as NODE for a node or NODE/AGENT for an agent.
        originator: the party on whose behalf the author claims to have written the entry.
        originator_name: the originator's display name.
        place: the entry's log and index, as LOG:INDEX. It is the same on every node.
        record: the ID of the record that the entry changes, or null for a plain entry.
    """

    id: str
    journal: str
    author: str
    node: str
    writer: str
    epoch: str
    seq: int
    place: str
    at_ms: int
    tag: str
    text: str
    originator: str
    originator_name: str
    task_id: str | None
    score: float | None
    record: str | None
    files: list[FileInfo]


class Note(TypedDict):
    """A note on why journal entries are missing from a result. `hint` may suggest a fix.

    `is_held_back` is true if the node has the entries, but a fork or their timestamps hide them.
    A result's `notices` are notes that clients log instead of warning. Each has a `subject`, which
    stays the same while its counts change, and it supersedes any note with that subject.
    """

    text: str
    hint: str
    is_held_back: NotRequired[bool]
    subject: NotRequired[str]


class AppendedEntry(EntryInfo):
    """The entry that a call wrote, or that an earlier call with its idempotency key wrote.

    If that entry has since been erased or trimmed, `is_erased` is set, and the content is empty.
    """

    is_erased: NotRequired[bool]
    notices: NotRequired[list[Note]]


class AppendedEntries(TypedDict):
    """The IDs of the entries that a batch added to a journal, in input order.

    In a repeat, an entry that has since been erased or trimmed has an empty ID.
    """

    journal: str
    ids: list[str]
    places: NotRequired[list[str]]
    notices: NotRequired[list[Note]]


class EntryPage(TypedDict):
    """A page of journal entries. `after` is the cursor of the next page, or null at the end.

    `notes` explain why any entries are missing.
    """

    entries: list[EntryInfo]
    after: str | None
    notes: list[Note]
    notices: NotRequired[list[Note]]


class FeedEntry(EntryInfo):
    """A journal entry in the feed. Pass its `position` as `after` to continue with the next one.

    With `erasures`, an item that `is_erased` reports a `place`. Its text and author are empty.
    """

    position: str
    is_erased: NotRequired[bool]


@dataclass(frozen=True, slots=True)
class FeedBatch:
    """The next entries of a journal's feed.

    Attributes:
        cursor: the position after this batch.
        removed: the number of entries since the previous position that are no longer stored.
        notes: new reasons why entries may be missing.
        erased: the number of erased entries, in the first batch of a call without `after`.
    """

    cursor: str
    entries: list[FeedEntry]
    removed: int
    notes: list[Note]
    erased: int = 0


class WriterInfo(TypedDict):
    """An author who has written to a journal.

    Attributes:
        author: the author's DID.
        writer: the author's display name, as NODE for a node or NODE/AGENT for an agent.
        entries: the number of the author's entries that are visible.
        hidden: the number that are hidden because the author signed two conflicting histories.
    """

    author: str
    writer: str
    entries: int
    hidden: int


@dataclass(frozen=True, slots=True)
class SharedJournal:
    """The result of sharing a journal with a peer, or with the fleet members that have a tag.

    Attributes:
        peer: the peer's name or DID, or ``@TAG``.
        entries: the number of entries that the peer may now read.
        state: `shared` if the peer also shares the journal; `offered` if it must accept first;
            `away` if it is offline and will see the offer later; `kept` if `peer` is a tag.
        keepers: the names of the nodes that currently have that tag; `self` is this node.
        read_only: whether this node refuses the peer's entries.
        devices: the names of the present own devices, if `peer` is ``own devices``.
        all_writers: whether this call let the peer relay the entries of any writer.
    """

    journal: str
    peer: str
    entries: int
    state: Literal["shared", "offered", "away", "kept"]
    keepers: tuple[str, ...] = ()
    read_only: bool = False
    devices: tuple[str, ...] = ()
    all_writers: bool = False


@dataclass(frozen=True, slots=True)
class DroppedJournal:
    """The result of dropping a journal. The peers in `shared_with` will still send new entries.

    `backlogs` counts the discarded entries that each consumer had not handled.
    """

    journal: str
    entries: int
    shared_with: tuple[str, ...]
    backlogs: dict[str, int] = field(default_factory=dict, hash=False)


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


@dataclass(frozen=True, slots=True)
class ErasedEntry:
    """An entry that is erased, or is about to be.

    Attributes:
        entry: its content, or null if this node does not store it.
        everywhere: whether this node wrote it, and so can erase it on its peers too.
    """

    place: str
    entry: EntryInfo | None
    everywhere: bool
    is_erased: bool


ErasureState = Literal[
    "confirmed", "deferred", "pending", "offline", "unshared", "unsupported", "stalled"
]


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
    """

    journal: str
    entries: list[ErasedEntry]
    peers: list[ErasurePeer]
    copies: list[str]
    former_peers: tuple[str, ...] = ()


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
    """

    review: str
    journal: str
    entries: int
    authors: list[ReviewedAuthor]
    signer: str


REVIEWED_MAX: Final = 200  # entries per page of a review
# Each entry can be 96 KB of JSON, and a page is serialized without yielding to the event loop.
CLIENT_PAGE_MAX: Final = 50
PAGE_MAX: Final = 1_000
PATTERN_CHARS_MAX: Final = 256  # twice the longest tag

With = Annotated[
    str | None, Option("--with", metavar="PEER", help="Name or DID of a trusted node, or @TAG.")
]
IdempotencyKey = Annotated[
    str | None, Option(metavar="KEY", help="Write nothing if this key was used within 30 days.")
]
Devices = Annotated[bool, "All your own devices, including those that you add later."]

operations = Operations("journal")


@operations.reads(offline=True)
async def list_(journals: "JournalService") -> list[JournalInfo]:
    """List this node's journals and those that peers offer.

    Example: akshi-node journal list
    """
    return journals.listed()


@operations.changes()
async def share(
    journals: "JournalService",
    journal: str,
    peer: With = None,
    *,
    devices: Devices = False,
    read_only: Annotated[bool, "Let the node read the journal, but refuse its entries."] = False,
) -> SharedJournal:
    """Share a journal with a trusted node, or with all your devices.

    A node accepts it with one command. With `--devices`, your devices need none.

    With `--with @TAG`, the members of a fleet with that tag keep the journal for this node.

    Example: akshi-node journal share notes --with bob
    """
    _check_one_target(peer, devices=devices)
    if read_only and (peer is None or peer.startswith("@")):
        raise BadRequest("--read-only applies to a single node: use it with --with NAME")
    if peer is None:
        return journals.sharing.share_with_devices(journal)
    if peer.startswith("@"):
        return await journals.sharing.share_with_keepers(journal, peer[1:])
    return journals.sharing.share(journal, peer, read_only=read_only)


@operations.reads()
async def read_only_note(journals: "JournalService", journal: str) -> str:
    """Return a note if no peer accepts this node's writes to a journal, yet they succeed here."""
    return journals.read_only_note(journal)


def _check_one_target(peer: str | None, *, devices: bool) -> None:
    if devices == (peer is not None):
        raise BadRequest("expected either --with PEER or --devices")


@operations.changes()
async def accept(
    journals: "JournalService",
    journal: str,
    *,
    peer: Annotated[
        str | None, Option("--from", metavar="PEER", help="The node that offers it, if several do.")
    ] = None,
    index: Annotated[
        bool,
        Option("--index/--no-index", help="Without an index, the journal cannot be searched here."),
    ] = True,
    all_writers: Annotated[
        bool, Option("--all-writers", help="Store the entries that it sends, whoever wrote them.")
    ] = False,
    files: Annotated[
        Literal["all", "on-demand"] | None,
        Option(help="Fetch all of its files, or only those that are opened."),
    ] = None,
) -> SharedJournal:
    """Accept a journal that a peer offers, and share it in return.

    Repeat the command with --all-writers to add that to a journal that is already shared.

    Example: akshi-node journal accept diary --from bob
    """
    return await journals.sharing.accept(
        journal, peer, index=index, all_writers=all_writers, files=files
    )


@operations.changes(urgent=True)
async def unshare(
    journals: "JournalService", journal: str, peer: With = None, *, devices: Devices = False
) -> Done:
    """Stop sharing a journal with a node. Both keep the entries that they have.

    Example: akshi-node journal unshare notes --with bob
    """
    _check_one_target(peer, devices=devices)
    if peer is None:
        return {"note": journals.sharing.unshare_with_devices(journal)}
    if peer.startswith("@"):
        return {"note": journals.sharing.unshare_with_keepers(journal, peer[1:])}
    return {"note": journals.sharing.unshare(journal, peer)}


@operations.changes(timeout_s=PATIENT_S, urgent=True, erases=True)
async def drop(journals: "JournalService", journal: str) -> DroppedJournal:
    """Remove a journal's entries from this node only."""
    return await journals.drop(journal)


@operations.reads()
async def backlogs(journals: "JournalService", journal: str) -> dict[str, int]:
    """Count the entries that each consumer of a journal has yet to handle, if any."""
    return journals.backlogs(journal)


@operations.changes()
async def acknowledge(
    journals: "JournalService", journal: str, *, other_writers: bool = False, undo: bool = False
) -> Done:
    """Stop warning about a journal's missing entries, and those that differ from a peer's.

    `other_writers` instead stops comparing the authors that this node has never accepted, including
    future ones. `undo` withdraws both.
    """
    if other_writers and undo:
        raise BadRequest("--undo also ends --other-writers, so pass only one of them")
    return {"note": journals.acknowledge(journal, other_writers=other_writers, undo=undo)}


@operations.reads(timeout_s=PATIENT_S)
async def erasure(
    journals: "JournalService", journal: str, entries: Sequence[str]
) -> ErasureReport:
    """Show what `erase` would erase, or which peers have confirmed the erasure."""
    return await journals.eraser.report(journal, entries)


@operations.changes(timeout_s=PATIENT_S, urgent=True, erases=True)
async def erase(journals: "JournalService", journal: str, entries: Sequence[str]) -> ErasureReport:
    """Erase up to 256 entries by ID or LOG:INDEX, on every peer if this node wrote them."""
    return await journals.eraser.erase(journal, entries)


@operations.reads()
async def waiting_erasures(journals: "JournalService", journal: str, peer: str) -> int:
    """Count the erasures of a node that exceed its daily limit, and wait for approval."""
    return journals.eraser.waiting(journal, peer)


@operations.changes(timeout_s=PATIENT_S, erases=True)
async def approve_erasures(journals: "JournalService", journal: str, peer: str, count: int) -> int:
    """Apply a node's waiting erasures, and return their number. Fails if over `count` wait."""
    return await journals.eraser.approve(journal, peer, count)


@operations.reads(offline=True, timeout_s=PATIENT_S)
async def written_by(journals: "JournalService", node: str) -> list[str]:
    """List the journals that have entries of the node with this DID, or of its agents."""
    from sync.journal.by_arrival import journals_written_by

    key = Did.parse(node).public_key
    return await journals.ask(lambda reader: journals_written_by(reader.database, key))


@operations.reads(offline=True, timeout_s=PATIENT_S)
async def by_arrival(
    journals: "JournalService",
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
async def review_author(
    journals: "JournalService", journal: str, author: str, *, after: str | None = None
) -> ErasureReview:
    """Select a node's entries that arrived after the entry `after`, or all, to erase everywhere."""
    return await journals.reviews.of_author(journal, author, after)


@operations.reads(timeout_s=PATIENT_S)
async def review_entries(
    journals: "JournalService", journal: str, entries: Sequence[str]
) -> ErasureReview:
    """Select up to 256 entries by ID or LOG:INDEX, to erase everywhere, whoever wrote them."""
    return await journals.reviews.of_entries(journal, entries)


@operations.reads(timeout_s=PATIENT_S)
async def review_erasures_of_others(
    journals: "JournalService", journal: str, peer: str
) -> ErasureReview:
    """Select the entries of other authors that `peer` has erased. It must be a writer here."""
    return await journals.reviews.of_others(journal, peer)


@operations.changes(timeout_s=PATIENT_S, urgent=True)
async def review_refused(journals: "JournalService", journal: str) -> ErasureReview:
    """Select this node's entries that every peer refuses, and that none has ever had."""
    return await journals.reviews.of_refused(journal)


@operations.reads(timeout_s=PATIENT_S)
async def reviewed(
    journals: "JournalService", review: str, *, skip: int = 0
) -> list[ReviewedEntry]:
    """Return up to 200 of the entries that a review has selected, after the first `skip`."""
    return await journals.reviews.entries(review, skip)


@operations.changes(timeout_s=PATIENT_S, urgent=True, erases=True)
async def erase_reviewed(journals: "JournalService", review: str, *, is_saved: bool = False) -> int:
    """Erase the entries that a review has selected, and return their number.

    Refused entries exist nowhere else, so save them and their files, and then pass `is_saved`.
    """
    return await journals.reviews.erase(review, is_saved=is_saved)


@operations.changes(timeout_s=PATIENT_S)
async def refetch(journals: "JournalService", journal: str) -> RefetchedJournal:
    """Fetch removed or missing entries from peers again."""
    return await journals.refetch(journal)


@operations.changes(timeout_s=PATIENT_S)
async def refetch_author(
    journals: "JournalService", journal: str, author: str, peer: str
) -> RefetchedAuthor:
    """Accept from one peer, once, the reported number of entries by a former writer."""
    return await journals.decisions.refetch(journal, author, peer)


@operations.changes(for_clients=True)
async def append(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    text: Annotated[
        str, Argument("TEXT", help="Text of the entry, or - for standard input.", form="text")
    ],
    *,
    tag: Annotated[str, "Tag for finding the entry later."] = "",
    idempotency_key: IdempotencyKey = None,
    files: Sequence[FileSource] = (),
) -> AppendedEntry:
    """Write one entry, as this node.

    Example: akshi-node journal append notes "the kettle is in the shed"
    """
    with journals.noticing_write(caller, journal) as notices:
        entry = journals.append(
            journal, text, tag=tag, caller=caller, key=idempotency_key, files=files
        )
    return with_notices(entry, notices)


@operations.changes(for_clients=True)
async def append_batch(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    texts: Sequence[str],
    *,
    tag: str = "",
    idempotency_key: IdempotencyKey = None,
    finished_key: str | None = None,
) -> AppendedEntries:
    """Write up to 500 entries as this node, in one transaction: either all are written, or none.

    The request is limited to 256 KiB. The node forgets the idempotency key `finished_key`.
    """
    if len(texts) > APPENDED_MAX:
        raise BadRequest(
            f"the batch has {len(texts):,} entries; split it into batches of at most {APPENDED_MAX}"
        )
    with journals.noticing_write(caller, journal) as notices:
        written = journals.append_batch(
            journal, texts, tag=tag, caller=caller, key=idempotency_key, finished_key=finished_key
        )
    places = list(map(str, written.places))
    return with_notices(AppendedEntries(journal=journal, ids=written.ids, places=places), notices)


@operations.reads(for_clients=True)
async def wait_synced(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    places: Sequence[str],
    peer: str,
    *,
    wait_s: float = 0.0,
    files: bool = True,
) -> bool:
    """Return whether entries that this node wrote are on a peer's disk, waiting up to `wait_s`."""
    caller.check_journal(journal)
    own = journals.delivery.own_places(journal, places)
    return await journals.delivery.wait(journal, own, peer, wait_s=wait_s, files=files)


@operations.reads(for_clients=True)
async def why_unsynced(
    journals: "JournalService", caller: Caller, journal: str, peer: str
) -> str | None:
    """Return why `wait_synced` may never end, if the peer is reachable but rejects this node."""
    caller.check_journal(journal)
    return journals.delivery.obstacle(journal, peer, with_hint=caller.client is None)


@operations.reads(offline=True, for_clients=True)
async def read(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    *,
    after: str | None = None,
    limit: int = 100,
    since_ms: int = 0,
    tag: str = "*",
) -> EntryPage:
    """Return a journal's entries in order, starting after the cursor `after`.

    `since_ms` and the pattern `tag` filter them. Only a null `after` marks the last page.
    """
    caller.check_journal(journal)
    limit = _page_size(caller, limit)
    async with journals.turn_of(caller.client):
        return await journals.read(
            journal, after=after, limit=limit, since_ms=since_ms, tag=_pattern(tag)
        )


@operations.reads(offline=True, for_clients=True, timeout_s=PATIENT_S)
async def latest(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    *,
    after: str | None = None,
    limit: int = 100,
    since_ms: int = 0,
    tag: str = "*",
) -> EntryPage:
    """Return the last entry of each tag, sorted by tag, with the filters and pages of `read`."""
    caller.check_journal(journal)
    limit = _page_size(caller, limit)
    async with journals.turn_of(caller.client):
        return await journals.read(
            journal, after=after, limit=limit, since_ms=since_ms, tag=_pattern(tag), latest=True
        )


@operations.streams(for_clients=True)
async def follow(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    *,
    after: str = "",
    tag: str = "*",
    wait: bool = True,
    erasures: bool = False,
) -> AsyncIterator[FeedBatch]:
    """Stream a journal's entries in the order of their arrival, after the position `after`.

    With ``now`` as the position, the first batch is empty, and its cursor is the present position.
    `erasures` also reports the place of each erased entry, whatever its tag.
    When the journal's notices change, the JSON of a batch lists them all in the key `notices`.
    """
    caller.check_journal(journal)
    assert journals.followers is not None, "the node runs"
    return journals.followers.follow(
        journal, after=after, tag=_pattern(tag), wait=wait, erasures=erasures
    )


@operations.reads(offline=True, for_clients=True)
async def newest(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    *,
    after: str | None = None,
    author: Did | None = None,
    limit: int = 100,
) -> EntryPage:
    """Return a journal's latest entries, newest first, optionally only those by `author`."""
    caller.check_journal(journal)
    limit = _limit_for(caller, limit)
    async with journals.turn_of(caller.client):
        return await journals.newest(journal, after=after, author=author, limit=limit)


@operations.reads(offline=True)
async def writers(
    journals: "JournalService",
    journal: str,
    *,
    skip: Annotated[
        int | None, Option(min=0, max=1 << 31, help="Leave out this many authors.")
    ] = None,
) -> list[WriterInfo]:
    """List a journal's authors, sorted by entry count.

    Example: akshi-node journal writers notes
    """
    return await journals.ask(lambda reader: reader.writers(journal, skip=skip or 0))


@operations.reads(offline=True, for_clients=True)
async def search(
    journals: "JournalService",
    caller: Caller,
    journal: str,
    query: str,
    *,
    limit: int = 20,
    mode: Mode = "keyword",
    depth: int | None = None,
    after: str | None = None,
) -> EntryPage:
    """Search a journal by keyword or semantically.

    With `depth`, only that many of the newest matches are ranked. Pass `after` to continue with
    older ones.
    """
    caller.check_journal(journal)
    below = None if after is None else _row_id(after)
    wanted = FindEntries(query, mode, _limit_for(caller, limit))
    async with journals.turn_of(caller.client):
        return await journals.search(journal, wanted, depth=depth, below=below)


def _limit_for(caller: Caller, limit: int) -> int:
    return limit if caller.client is None else min(limit, CLIENT_PAGE_MAX)


def _page_size(caller: Caller, limit: int) -> int:
    return max(0, min(_limit_for(caller, limit), PAGE_MAX))


def _pattern(tag: str) -> str:
    if len(tag) > PATTERN_CHARS_MAX:
        raise BadRequest(f"the tag pattern is longer than {PATTERN_CHARS_MAX} characters")
    return tag


def _row_id(after: str) -> int:
    if not (after.isascii() and after.isdecimal() and len(after) < 19):
        raise BadRequest("expected the `after` cursor from an earlier page of journal entries")
    return int(after)


@operations.reads(offline=True, timeout_s=PATIENT_S)
async def verify(journals: "JournalService", journal: str | None = None) -> CheckReport:
    """Check all hashes and signatures of one journal, or of all."""
    return await journals.ask(lambda reader: reader.verify(journal))


@operations.reads(offline=True)
async def proofs(journals: "JournalService", journal: str) -> list[bytes]:
    """Return the proofs that authors signed two histories of a journal."""
    found = journals.reader().fork_proofs(journal)
    if not found:
        raise NotFound(
            f"there is no fork of {journal!r}: this node has no record of conflicting "
            "entries in that journal",
            hint="akshi-node journal list",
        )
    return found
