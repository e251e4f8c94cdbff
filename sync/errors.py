"""The exceptions of `sync`.

Choose a class by what the catcher must do, not by the place of the error:

    StorageUnavailable   the disk is full, read-only or locked  -> refuse new work, keep the node
    StoreUnreadable      the system cannot read the database    -> tell the operator
    StoreStopped         a query took too long                  -> tell the caller
    DatabaseDamaged      the disk has lost something            -> serve nothing, run fsck
    MalformedTask,
    JournalError         a peer's message is invalid            -> drop its link
                         or a caller's argument is              -> tell the caller
    SubmitRefused        the task is not sent                   -> tell the caller
    PeerTooOld           the peer needs an upgrade              -> tell the caller
    UnknownTask          there is no such task                  -> tell the caller
    TooManyCalls         a task has stored too much             -> fail the task

A bug in this program is an `AssertionError` (or apsw's SQLError); only the edge of the node catches
it.
"""

import errno
from collections.abc import Callable
from functools import partial

from identity.errors import AkshiError

# --- storage --------------------------------------------------------------------------------------


class StoreError(AkshiError):
    """A database operation has failed, and the open transaction is rolled back.

    Only subclasses are raised. A handler of this class also gets `DatabaseDamaged`; to keep working
    through a full disk, catch `StorageUnavailable`.
    """

    def __init__(self, path: str, why: str, *, hint: str | None = None) -> None:
        super().__init__(f"{path}: {why}", hint=hint)
        self.path = path
        self.why = why


class StorageUnavailable(StoreError):
    """The database cannot be written now: no room, no right, a lock, or too many open files.

    Any write may raise it. Nothing was stored, so acknowledge nothing: refuse the request, or try
    again later. `hint` is always set.
    """

    hint: str


class StoreFull(StorageUnavailable):
    """The disk is full. Acknowledged data is safe; nothing new is accepted.

    A write that a peer's revocation causes catches it, and tries again with the disk reserve.
    Other callers catch `StorageUnavailable`.
    """

    hint = "free disk space; a running node continues by itself, else: akshi-node run"


class StoreReadOnly(StorageUnavailable):
    """The database, its directory or its file system is read-only.

    `Database` catches it to create tables through a second connection. Other callers catch
    `StorageUnavailable`.
    """

    hint = "make the home directory writable, then: akshi-node doctor"


class StoreUnreadable(StoreError):
    """The database cannot be opened or read, for a reason outside its content.

    Raised for an I/O error, a missing file or a lack of memory. Refuse the request, and log the
    reason for the operator.
    """

    hint = "akshi-node doctor"


class StoreStopped(StoreError):
    """A query has exceeded its time limit, or its caller has gone.

    The database is intact. Tell the caller to ask for less.
    """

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


class MalformedTask(AkshiError, ValueError):
    """A task, a result or a receipt is invalid.

    Raised when such a body is made or decoded. If a peer sent it, drop the link; else tell the
    caller.
    """

    def __init__(self, why: str) -> None:
        super().__init__(f"task: {why}")
        self.why = why


class UnknownTask(AkshiError):
    """No task with this id is known; it may have been deleted because of its age.

    Raised when a task is looked up or cancelled. Code that has kept an id goes on without the task;
    the API answers 404.
    """

    hint = "akshi-node task list"

    def __init__(self, task_id: bytes) -> None:
        super().__init__(f"no task {task_id.hex()} is known here")
        self.task_id = task_id


class SubmitRefused(AkshiError):
    """The node refuses to send this task; nothing was stored.

    Raised by `TaskEngine.submit`. The same task is refused again, unless the error is `OutboxFull`.
    """


class OutboxFull(SubmitRefused):
    """Too many tasks wait for the peer.

    Tell the caller that the same task may be accepted later.
    """


class PeerTooOld(SubmitRefused):
    """The peer runs a release that cannot do this; nothing was stored or sent.

    `PeerSupport.require` raises it. Tell the caller; the same request works after the upgrade.
    """

    hint: str

    def __init__(self, name: str, *, release: str, ability: str, wanted: str) -> None:
        super().__init__(
            f"{name} runs release {release}, which cannot {ability}: it needs an upgrade",
            hint=upgrade_hint(name, wanted),
        )


def upgrade_hint(name: str, wanted: str) -> str:
    """Return what the owner of the node `name` must do to get the release `wanted`."""
    return f"upgrade {name} to akshi-mesh {wanted} or later, and start it again"


class TooManyCalls(AkshiError):
    """The host calls of a task exceed the limits of their storage.

    Raised when a call or its answer is stored. A call that is not stored cannot be repeated safely,
    so the task fails.
    """

    def __init__(self, task_id: bytes, why: str) -> None:
        super().__init__(f"task {task_id.hex()}: {why}")
        self.task_id = task_id
        self.why = why


# --- journals -------------------------------------------------------------------------------------


class EntriesRemoved(AkshiError):
    """A proof needs entries that this node does not keep. It never leaves `sync.journal`."""


class JournalError(AkshiError, ValueError):
    """Something about a journal is invalid: a name, cursor, entry, checkpoint, proof or message.

    Raised when such data is decoded or checked, and when an entry cannot be added. If a peer sent
    the data, drop the link. If an agent or a person gave it, refuse the call. `fsck` reports it for
    stored data.
    """


class MalformedQuery(JournalError):
    """A search by words has no word to look for.

    A search that also goes by meaning catches it, and goes on without words.
    """

    def __init__(self, text: str) -> None:
        super().__init__(f"query {text[:80]!r}: no word to look for")
        self.text = text
