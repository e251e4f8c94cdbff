"""The exceptions of `sync`.

The classes differ by the reaction that they need, not by the place of the error:

    StorageUnavailable                 disk full, busy or locked -> fix that; the node goes on
    DatabaseDamaged                    the disk lost something    -> serve nothing, run fsck
    MalformedTask, MalformedJournal    a peer broke the protocol  -> drop its link
                                       or a caller's argument     -> tell the caller
    SubmitRefused, JournalError        not possible, maybe later  -> tell the caller

A bug in this program is an `AssertionError` (or apsw's SQLError); only the edge of the node catches
it.
"""

import errno
from collections.abc import Callable
from functools import partial


class SyncError(Exception):
    """Base class of these errors; catch it only at the edge of the node."""

    hint: str | None = None

    def __init__(self, why: str, *, hint: str | None = None) -> None:
        super().__init__(why)
        if hint is not None:
            self.hint = hint


# --- storage --------------------------------------------------------------------------------------


class StoreError(SyncError):
    """A failed database operation. The open transaction is rolled back."""

    def __init__(self, path: str, why: str, *, hint: str | None = None) -> None:
        super().__init__(f"{path}: {why}", hint=hint)
        self.path = path
        self.why = why


class StorageUnavailable(StoreError):
    """The database cannot be written now: no room, no right, a lock, or too many open files.

    Attributes:
        hint: the command or the action that solves the problem.
    """

    hint: str


class StoreFull(StorageUnavailable):
    """The disk is full. Acknowledged data is safe; nothing new is accepted.

    An urgent write, such as a removal of trust, catches it and tries again with the disk reserve.
    Other callers catch `StorageUnavailable`.
    """

    hint = "free disk space; a running node continues by itself, else: akshi-node run"


class StoreReadOnly(StorageUnavailable):
    """The database, its directory or its file system is read-only."""

    hint = "make the home directory writable, then: akshi-node doctor"


class StoreUnreadable(StoreError):
    """The database cannot be opened or read, for a reason outside its content."""

    hint = "akshi-node doctor"


class StoreStopped(StoreError):
    """A query that exceeded its time limit, or whose caller has gone."""

    hint = "ask for rarer words, or for fewer entries"


class DatabaseDamaged(StoreError):
    """The content does not match its checksum or signature, or tables are missing.

    Any read may raise it. Let it pass: a node must not serve damaged data, so it ends. Even
    `contained` does not catch it.
    """

    hint = "akshi-node fsck"


MakeStoreError = Callable[[str, str], StoreError]  # from a path and a reason

_too_many_files = partial(
    StorageUnavailable, hint="raise the limit of open files, see ulimit -n, then: akshi-node run"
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
    """Return what makes the error for the system's error `number`."""
    return _BY_ERRNO.get(number or 0, StoreUnreadable)


def store_error(path: str, failure: OSError) -> StoreError:
    """Return the error for a `failure` of the file system at `path`."""
    return by_errno(failure.errno)(path, (failure.strerror or str(failure)).lower())


# --- tasks ----------------------------------------------------------------------------------------


class MalformedTask(SyncError, ValueError):
    """An invalid body of an envelope about tasks. No correct peer sends it."""

    def __init__(self, why: str) -> None:
        super().__init__(f"task: {why}")
        self.why = why


class UnknownTask(SyncError):
    """No task with this id is known; it may have been deleted because of its age."""

    hint = "akshi-node task list"

    def __init__(self, task_id: bytes) -> None:
        super().__init__(f"no task {task_id.hex()} is known here")
        self.task_id = task_id


class SubmitRefused(SyncError):
    """The node refuses to send this task; nothing was stored.

    Raised by `TaskEngine.submit`. The same task is refused again, unless the error is `OutboxFull`.
    """


class OutboxFull(SubmitRefused):
    """Too many tasks wait for the peer; the same task may be accepted later."""


class TooManyCalls(SyncError):
    """The host calls of a task exceed the limits of their storage; the task fails."""

    def __init__(self, task_id: bytes, why: str) -> None:
        super().__init__(f"task {task_id.hex()}: {why}")
        self.task_id = task_id
        self.why = why


# --- journals -------------------------------------------------------------------------------------


class JournalError(SyncError):
    """An entry that cannot be added to a journal, or differs from what its author signed."""


class MalformedJournal(JournalError, ValueError):
    """An invalid name, cursor, entry, checkpoint, proof or message."""


class MalformedQuery(JournalError, ValueError):
    def __init__(self, text: str) -> None:
        super().__init__(f"query {text[:80]!r}: no word to look for")
        self.text = text
