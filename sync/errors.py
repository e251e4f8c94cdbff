"""The exceptions of `sync`.

Choose a class by how the caller must react:

    StorageUnavailable   the disk is full, read-only or locked  -> refuse new work, keep running
    StoreUnreadable      the database cannot be read            -> tell the operator
    StoreStopped         a query took too long                  -> tell the caller
    DatabaseDamaged      the database is corrupt                -> stop serving, run fsck
    MalformedTask,
    JournalError         a peer's message is invalid            -> drop its link
                         a caller's argument is invalid         -> tell the caller
    SubmitRefused        the task was not sent                  -> tell the caller
    PeerTooOld           the peer needs an upgrade              -> tell the caller
    UnknownTask          the task does not exist                -> tell the caller
    TooManyCalls         a task stored too much                 -> fail the task

Bugs raise `AssertionError` or apsw's SQLError, which only the node's outermost handlers catch.
"""

import errno
from collections.abc import Callable, Sequence
from functools import partial

from identity.errors import AkshiError

# --- storage --------------------------------------------------------------------------------------


class StoreError(AkshiError):
    """A database operation failed, and the open transaction was rolled back.

    Only subclasses are raised. Catching this class also catches `DatabaseDamaged`; to keep running
    through a full disk, catch `StorageUnavailable`.
    """

    def __init__(self, path: str, why: str, *, hint: str | None = None) -> None:
        super().__init__(f"{path}: {why}", hint=hint)
        self.path = path
        self.why = why


class StorageUnavailable(StoreError):
    """The database is temporarily unwritable: it is full, read-only or locked, or too many files
    are open.

    Nothing was stored, so do not acknowledge anything. Reject the request or retry later. `hint` is
    always set.
    """

    hint: str


class StoreFull(StorageUnavailable):
    """The disk is full. Acknowledged data is safe, but nothing new is accepted.

    Urgent writes, such as revocations, catch this error, free the node's reserved disk space and
    retry. Other callers should catch `StorageUnavailable`.
    """

    hint = (
        "free disk space; a running node recovers automatically, otherwise: akshi-node run --detach"
    )


class StoreReadOnly(StorageUnavailable):
    """The database, its directory or its file system is read-only.

    A read-only `Database` catches this error, and opens a writable connection to create missing
    tables. Other callers should catch `StorageUnavailable`.
    """

    hint = "make the home directory writable, then: akshi-node doctor"


class StoreUnreadable(StoreError):
    """The database could not be opened or read because of an I/O error, a missing file or low
    memory.

    Reject the request, and log the reason for the operator.
    """

    hint = "akshi-node doctor"


class StoreStopped(StoreError):
    """A query timed out or was cancelled. The database is intact."""

    hint = "search for less common words, or request fewer entries"


class DatabaseDamaged(StoreError):
    """The database is corrupt: a checksum or signature does not match, or tables are missing.

    Any read may raise this. Let it propagate, because a node must exit rather than serve corrupt
    data.
    """

    hint = "akshi-node fsck"


class LogLost(DatabaseDamaged):
    """Commits that were on disk are missing, because the WAL was deleted or emptied."""

    hint = "put that file back, or accept the loss: akshi-node fsck --repair"


MakeStoreError = Callable[[str, str], StoreError]  # from a path and a reason

_too_many_files = partial(
    StorageUnavailable,
    hint="raise the open file limit (see ulimit -n), then: akshi-node run --detach",
)
_BY_ERRNO: dict[int, MakeStoreError] = {
    errno.ENOSPC: StoreFull,
    errno.EDQUOT: StoreFull,
    errno.EROFS: StoreReadOnly,
    errno.EACCES: StoreReadOnly,
    errno.EPERM: StoreReadOnly,
    errno.EMFILE: _too_many_files,
    errno.ENFILE: _too_many_files,
}


def by_errno(number: int | None) -> MakeStoreError:
    """Return the StoreError constructor for an errno value."""
    return _BY_ERRNO.get(number or 0, StoreUnreadable)


def store_error(path: str, failure: OSError) -> StoreError:
    """Convert an OSError for `path` to the matching StoreError."""
    return by_errno(failure.errno)(path, (failure.strerror or str(failure)).lower())


# --- tasks ----------------------------------------------------------------------------------------


class MalformedTask(AkshiError, ValueError):
    """A task, result or receipt is invalid.

    Raised when encoding or decoding one. If a peer sent it, drop the link; otherwise tell the
    caller.
    """

    def __init__(self, why: str) -> None:
        super().__init__(f"task: {why}")
        self.why = why


class UnknownTask(AkshiError):
    """No task has this ID. It may have been deleted because of its age.

    Code that stored the ID should continue without the task. The API returns 404.
    """

    hint = "akshi-node task list"

    def __init__(self, task_id: bytes) -> None:
        super().__init__(f"task {task_id.hex()} not found")
        self.task_id = task_id


class SubmitRefused(AkshiError):
    """The node refused to send a task, and stored nothing. Only `OutboxFull` is worth retrying."""


class OutboxFull(SubmitRefused):
    """Too many tasks are queued for the peer. The caller may retry later."""


class ResultGone(SubmitRefused):
    """An earlier task had this message ID, and has been deleted with its result."""


class PeerTooOld(SubmitRefused):
    """The peer's release does not support this request, so nothing was stored or sent."""

    hint: str

    def __init__(self, name: str, *, release: str, ability: str, wanted: str) -> None:
        super().__init__(
            f"{name} runs release {release}, which cannot {ability}: it needs an upgrade",
            hint=upgrade_hint(name, wanted),
        )


def upgrade_hint(name: str, wanted: str) -> str:
    """Return a hint to upgrade the node `name` to the release `wanted`."""
    return f"upgrade {name} to akshi-mesh {wanted} or later, and start it again"


class TooManyCalls(AkshiError):
    """The replay log of a task's host calls (its calls to the node) exceeds its storage limit.

    An unrecorded call cannot be replayed safely, so the task fails.
    """

    def __init__(self, task_id: bytes, why: str) -> None:
        super().__init__(f"task {task_id.hex()}: {why}")
        self.task_id = task_id
        self.why = why


# --- journals -------------------------------------------------------------------------------------


class EntriesRemoved(AkshiError):
    """A Merkle proof needs journal entries that this node no longer stores.

    Always handled within `sync.journal`.
    """


class JournalError(AkshiError, ValueError):
    """A journal name, cursor, entry, checkpoint, proof or message is invalid.

    Also raised when an entry cannot be added. If a peer sent the data, drop the link. If it came
    from an agent or user, reject the call. For stored data, `fsck` reports it.
    """


class NotBelow(JournalError):
    """A node cannot be removed here, because it is this node or is in another branch."""

    def __init__(self, journal: str, node: bytes) -> None:
        super().__init__(f"that node is not below this one in the journal {journal!r}")
        self.journal = journal
        self.node = node


_READ_AGAIN = "read the record again, and pass its version"
_RECORD_REFUSALS = {
    "stale": ("{} changed since that version", _READ_AGAIN),
    "conflict": ("there is a conflict in {}", "to resolve it, pass the record's version"),
    "unknown-version": ("that version was erased, or is not from this node", _READ_AGAIN),
    "deleted": ("it was deleted", "to restore it, update it with force and without a version"),
    "erased": ("it was erased, and its ID cannot be used again", "use a new ID"),
    "oversized": (
        "its values exceed 1 MiB",
        "exclude members that its history shows, overwrite fields with force, or erase it",
    ),
    "frozen": ("a writer has used up its ranks", "erase that writer's entry from its history"),
}


class RecordRefused(JournalError):
    """The state of a record forbids a write. `reason` is a key of `_RECORD_REFUSALS`."""

    def __init__(self, record_id: str, reason: str, fields: Sequence[str] = ()) -> None:
        why, hint = _RECORD_REFUSALS[reason]
        why = why.format(", ".join(map(repr, fields)) or "it")
        verb = "use" if reason in {"oversized", "unknown-version"} else "write"
        super().__init__(f"could not {verb} record {record_id!r}: {why}", hint=hint)
        self.record_id = record_id
        self.reason = reason
        self.fields = tuple(fields)


class TotalRefused(RecordRefused):
    """An update without a version or `force` would overwrite a counter or a set."""

    def __init__(self, record_id: str, fields: Sequence[str]) -> None:
        super().__init__(record_id, "conflict", fields)
        why = f"a plain value would overwrite the operations on {', '.join(map(repr, fields))}"
        hint = "use an operation, or to overwrite them, pass force or the record's version"
        JournalError.__init__(self, f"could not write record {record_id!r}: {why}", hint=hint)


class NotIndexed(JournalError):
    """A journal cannot be searched, because the owner has turned its search index off."""

    def __init__(self, journal: str) -> None:
        super().__init__(
            f"cannot search the journal {journal!r}: its search index is off on this node",
            hint="set index = true for it in runtime.toml, then: akshi-node reload",
        )


class UnknownPosition(JournalError):
    """A position is not part of a journal's feed on this node."""

    def __init__(
        self, journal: str, position: str, why: str, *, is_malformed: bool = False
    ) -> None:
        super().__init__(
            f"could not follow {journal!r} after {position[:80]!r}: {why}",
            hint=f"start again, and skip known IDs: akshi-node journal follow {journal}",
        )
        self.is_malformed = is_malformed


class MalformedQuery(JournalError):
    """A keyword query contains no words. Hybrid search falls back to semantic search alone."""

    def __init__(self, text: str) -> None:
        super().__init__(f"query {text[:80]!r} contains no words to search for")
        self.text = text
