"""Upload and download the files of entries and records, as raw HTTP bodies."""

from typing import TYPE_CHECKING, TypedDict

from akshi_mesh.api.errors import Damaged, NotFound
from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.raw import STALL_S, RawBody, RawResult

if TYPE_CHECKING:
    from akshi_mesh.features.files.service import FileService

operations = Operations("files")
PATIENT_S = 5 * STALL_S  # before it answers, the node may flush or scan 1 GiB on a slow disk


class UploadInfo(TypedDict):
    """A stored file. Pass `upload` in the `files` of an append or an update."""

    upload: str
    size_bytes: int
    sha256: str


@operations.changes(for_clients=True, timeout_s=PATIENT_S)
async def upload(files: FileService, caller: Caller, journal: str, body: RawBody) -> UploadInfo:
    """Store the raw request body as a file to attach. `journal` goes in the URL's query."""
    caller.check_journal_write(journal)
    owner = files.owner_of(caller)
    stored = await files.receive(owner, journal, body.chunks, size_bytes=body.size_bytes)
    return {"upload": stored.id, "size_bytes": stored.size_bytes, "sha256": stored.sha256}


@operations.changes(for_clients=True)
async def discard(files: FileService, caller: Caller, journal: str, upload: str) -> None:
    """Delete an upload that you have not attached."""
    caller.check_journal_write(journal)
    owner = files.owner_of(caller)
    # This refuses the upload of another caller.
    files.uploads.describe(owner, journal, {"upload": upload, "name": "-", "media_type": "-"})
    files.uploads.discard([upload])


@operations.reads(for_clients=True, timeout_s=PATIENT_S)
async def download(
    files: FileService,
    caller: Caller,
    journal: str,
    place: str,
    index: int = 0,
    *,
    offset: int = 0,
    wait_s: float = 0.0,
    sha256: str | None = None,
) -> RawResult:
    """Return a file of an entry as a raw response body.

    The node waits up to `wait_s` for a file that it must fetch. With `sha256`, it refuses a
    different file, which a place can name after a fork. From offset 0, a damaged file is refused,
    or its body ends early.
    """
    from sync.journal.entry import EntryPlace

    caller.check_journal(journal)
    if offset:
        files.store.damaged.check_resumption((journal, place, index, offset))
    is_token = caller.client is not None
    opened = await files.open(
        journal, EntryPlace.parse(place), index, offset=offset, wait_s=wait_s, scan_secrets=is_token
    )
    if sha256 not in {None, opened.file.sha256}:
        await opened.aclose()
        raise NotFound(f"file {index} of entry {place} has a different hash")

    async def read() -> bytes:
        try:
            return await opened.read()
        except Damaged:
            files.store.damaged.note_cut((journal, place, index, opened.offset), opened.file.name)
            raise

    return RawResult(opened.file.size_bytes - offset, read, opened.aclose)


@operations.reads(for_clients=True, timeout_s=PATIENT_S)
async def verify(
    files: FileService, caller: Caller, journal: str, place: str, index: int = 0
) -> bool:
    """Hash a stored file, and return whether it is here and sound. A bad one is fetched again."""
    from sync.journal.entry import EntryPlace

    caller.check_journal(journal)
    return await files.verify(journal, EntryPlace.parse(place), index)


@operations.reads(for_clients=True)
async def fetched(
    files: FileService, caller: Caller, journal: str, place: str, index: int = 0
) -> int:
    """Return how many bytes of a file have reached this node."""
    from sync.journal.entry import EntryPlace

    caller.check_journal(journal)
    return files.fetched_bytes(journal, EntryPlace.parse(place), index)
