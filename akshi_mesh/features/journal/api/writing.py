"""Operations that append entries, and wait until they have reached a peer."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Final, NotRequired, TypedDict

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import with_notices
from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.options import Argument, Option
from akshi_mesh.features.journal.api.entries import EntryInfo, FileSource, Note

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

APPENDED_MAX: Final = 500  # entries per batch, which occupy the event loop for about 20 ms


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


IdempotencyKey = Annotated[
    str | None, Option(metavar="KEY", help="Write nothing if this key was used within 30 days.")
]


operations = Operations("journal")


@operations.changes(for_clients=True)
async def append(
    journals: JournalService,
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
    journals: JournalService,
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
    journals: JournalService,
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
    journals: JournalService, caller: Caller, journal: str, peer: str
) -> str | None:
    """Return why `wait_synced` fails, if the peer is reachable but rejects this node."""
    caller.check_journal(journal)
    return journals.delivery.obstacle(journal, peer, with_hint=caller.client is None)
