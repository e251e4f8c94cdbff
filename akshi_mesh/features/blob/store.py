"""Store blobs in chunks, track their holders, and delete them along with their tasks.

    begin ──▶ upload ── last chunk ──▶ blob with a CID and a holder ── no holder ──▶ removed

A blob is a message part that is too large for an envelope. It is stored in rows of `PIECE_BYTES`,
so that no step of the event loop reads, writes or deletes much at once. It counts against the quota
of an *account*, such as the peer that sent it.

A *holder* is a task or uploader with a reference to the blob. A blob is only ever found through a
holder (`find`), so knowing a CID gives no access. A blob without a holder is being written or
deleted. It cannot be read, and is cleaned up after a crash, unless its download can resume.

Three things keep a blob, and `sweep` deletes a blob that has none of them:

- A stored task holds it (`_NEEDS`). For a `TEMPORARY` blob, that task must be unfinished.
- It is pinned, or *fresh* (`keep`). A pin lives in memory, and covers the time from the start of an
  upload until a task refers to the blob.
- It is an interrupted download (`begin_fetch`), for `FETCH_KEPT_MS`.

A full quota is stricter (`_make_room`). It also evicts the blobs of finished tasks, interrupted
downloads, and pinned blobs that were marked with `allow_eviction`.
"""

import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from akshi_mesh.features.blob.config import QUOTA_MB_DEFAULT
from akshi_mesh.process.machine_clock import boot_id, now_with_sleep
from identity.blobs import BLOB_BYTES_MAX, COUNTED_BYTES_MIN, PIECE_BYTES, BlobRef
from identity.cid import wasm_cid
from sandbox.errors import FaultCode, PortRefused
from sandbox.pacing.rate import settle
from sync.storage.database import Database
from sync.tasks.fragments import RECEIVED_ACTIVITY, SENT_ACTIVITY

SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS blobs (
        number INTEGER PRIMARY KEY,
        account TEXT NOT NULL,
        size INTEGER NOT NULL
    ) STRICT
    """,
    """
    CREATE TABLE IF NOT EXISTS blob_pieces (
        blob INTEGER NOT NULL,
        piece INTEGER NOT NULL,
        data BLOB NOT NULL,
        PRIMARY KEY (blob, piece)
    ) STRICT
    """,
    """
    CREATE TABLE IF NOT EXISTS blob_holders (
        holder BLOB NOT NULL,
        cid TEXT NOT NULL,
        blob INTEGER NOT NULL,
        PRIMARY KEY (holder, cid)
    ) STRICT, WITHOUT ROWID
    """,
    "CREATE INDEX IF NOT EXISTS blob_holders_blob ON blob_holders (blob)",
    # The whole and partial blobs of envelopes that still wait for a download. The last attempt was
    # `age_ms` ago when the clock of the machine's `boot` showed `boot_ms`.
    """
    CREATE TABLE IF NOT EXISTS blob_fetches (
        blob INTEGER PRIMARY KEY,
        task BLOB NOT NULL,
        cid TEXT NOT NULL,
        age_ms INTEGER NOT NULL,
        boot TEXT NOT NULL DEFAULT '',
        boot_ms INTEGER NOT NULL DEFAULT 0
    ) STRICT
    """,
)
ACCOUNT_BYTES_MAX: Final = QUOTA_MB_DEFAULT << 20
# Prefixes the account and the CID of a temporary blob, which is deleted once its task has finished.
TEMPORARY: Final = "http "
TEMPORARY_BYTES_MAX: Final = 1 << 30  # per account: 32 HTTP bodies of the largest size
NODE_BYTES_MAX: Final = 4 << 30
HOLDERS_MAX: Final = 1_024  # per blob; all are scanned without yielding
FRESH_S: Final = 600.0  # how long an unreferenced blob is retained after its last chunk
FETCH_KEPT_MS: Final = 24 * 3_600_000  # after the last attempt; the default lifetime of a task
# A download ages only by the boot clock, because the date may be wrong after a reboot.
_FETCH_AGE: Final = "age_ms + iif(boot = ?1, ?2 - boot_ms, 0)"
OVERLAP_BYTES: Final = 32 << 10  # more than the longest encoding of a secret
REMOVED_AT_ONCE: Final = 16  # chunks deleted per event loop step
# NULL if no task references the blob. True if such a task, or its peer, still needs it.
_NEEDS: Final = f"""
    SELECT max(is_active) FROM (
        SELECT is_active FROM blob_holders JOIN {SENT_ACTIVITY} ON id = holder WHERE blob = ?1
        UNION ALL
        SELECT is_active FROM blob_holders JOIN {RECEIVED_ACTIVITY} ON id = holder WHERE blob = ?1)
"""  # noqa: S608 - constants


@dataclass(eq=False, repr=False)
class Upload:
    """The state of a blob that is being written.

    Attributes:
        holder: the ID of the task or uploader that will have access to the blob.
        account: the name of the storage quota that the blob counts against.
        agent: the local agent that is writing the blob, or empty.
        cid: the content ID that the data must hash to, or empty if it is not known in advance.
    """

    holder: bytes
    account: str
    size: int
    agent: str = ""
    cid: str = ""
    is_redacted: bool = field(default=False, kw_only=True)  # it needs no scan for secrets
    number: int = 0
    offset: int = 0
    # The latest bytes: a secret may span chunks, and a partial chunk is not stored yet.
    tail: bytes = b""
    digest: hashlib._Hash = field(default_factory=hashlib.sha256)


class BlobStore:
    """A node's blob storage.

    `leaks(agent, data)` returns the name of a secret in `data`, if any. `quota_bytes()` returns the
    current quota of an account.
    """

    def __init__(
        self,
        database: Database,
        leaks: Callable[[str, bytes], Awaitable[str | None]],
        quota_bytes: Callable[[], int] = lambda: ACCOUNT_BYTES_MAX,
    ) -> None:
        self._quota_bytes = quota_bytes
        self._boot = boot_id()
        self._db = database
        self._leaks = leaks
        self._last: int = database.value("SELECT coalesce(max(number), 0) FROM blobs")
        self._fresh: dict[int, float] = {}  # blob number -> when its pin expires
        self._evictable: set[int] = set()  # pinned blobs that still yield to a new upload

    async def begin(self, upload: Upload) -> None:
        """Reserve space for `upload`. Raises PortRefused if it is too large or does not fit."""
        if not 0 < upload.size <= BLOB_BYTES_MAX:
            why = f"a large part must be 1 to {BLOB_BYTES_MAX} bytes, not {upload.size}: split it"
            raise PortRefused(FaultCode.INVALID, why)
        await self._make_room(upload.account, max(upload.size, COUNTED_BYTES_MIN))
        upload.number = self._last = self._last + 1
        with self._db.transaction():
            row = upload.number, upload.account, upload.size
            self._db.execute("INSERT INTO blobs VALUES (?, ?, ?)", row)
        self.keep(upload.number)

    async def begin_fetch(self, upload: Upload) -> None:
        """Like `begin`, but advance `upload` past the chunks that an earlier attempt has stored.

        Until `end_fetch`, the chunks outlive a cut link or a restart, unless their space is needed.
        """
        earlier = self._db.value(
            "SELECT number FROM blob_fetches JOIN blobs ON number = blob"
            " WHERE task = ? AND cid = ? AND account = ? AND size = ?"
            " AND size > ? * (SELECT count(*) FROM blob_pieces WHERE blob = number)",
            (upload.holder, upload.cid, upload.account, upload.size, PIECE_BYTES),
        )
        if earlier is None:
            await self.begin(upload)
        else:
            upload.number = earlier
            self.keep(earlier)
        with self._db.transaction():
            row = upload.number, upload.holder, upload.cid
            self._db.execute("REPLACE INTO blob_fetches VALUES (?, ?, ?, 0, '', 0)", row)
            sql = "UPDATE blob_fetches SET age_ms = 0, boot = ?, boot_ms = ? WHERE task = ?"
            self._db.execute(sql, (*self._boot_time(), upload.holder))
        while data := self.read(upload.number, offset=upload.offset):
            upload.digest.update(data)
            upload.offset += len(data)
            upload.tail = data
            await give_turn()

    def end_fetch(self, task_id: bytes) -> None:
        """Stop keeping the blobs of a task for another attempt to download them."""
        with self._db.joined():
            self._db.execute("DELETE FROM blob_fetches WHERE task = ?", (task_id,))

    def _is_kept(self, number: int) -> bool:
        """Return whether a blob is pinned, or belongs to a download that may still resume."""
        if self.is_fresh(number):
            return True
        sql = f"SELECT 1 FROM blob_fetches WHERE blob = ?3 AND {_FETCH_AGE} < ?4"  # noqa: S608 - a constant
        return bool(self._db.value(sql, (*self._boot_time(), number, FETCH_KEPT_MS)))

    def _boot_time(self) -> tuple[str, int]:
        return self._boot, int(now_with_sleep().mono_s * 1_000)

    async def resize(self, upload: Upload, size: int) -> None:
        """Change the declared size of an unfinished upload. Raises PortRefused if it cannot fit."""
        if size > upload.size:
            await self._make_room(upload.account, size - upload.size)
        with self._db.transaction():
            self._db.execute("UPDATE blobs SET size = ? WHERE number = ?", (size, upload.number))
        upload.size = size

    async def append(self, upload: Upload, data: bytes) -> BlobRef | None:
        """Append `data`, and return the blob once it is complete. Any error aborts the upload.

        Raises:
            PortRefused: the data contains a secret or mismatches the size or CID, or the upload
                has expired.
        """
        try:
            if upload.is_redacted:
                return self._append(upload, data)
            if secret := await self._leaks(upload.agent, upload.tail[-OVERLAP_BYTES:] + data):
                which = f"the secret {secret}" if upload.agent else "a secret of this node"
                raise PortRefused(FaultCode.NOT_ALLOWED, f"the large part contains {which}")
            return self._append(upload, data)
        except BaseException:
            self.release(upload.number)
            raise

    def _append(self, upload: Upload, data: bytes) -> BlobRef | None:
        number = upload.number
        end = upload.offset + len(data)
        if not self.is_fresh(number) or not upload.offset < end <= upload.size:
            raise PortRefused(
                FaultCode.INVALID,
                "the chunk is empty or exceeds the declared size, or the upload has expired",
            )
        upload.digest.update(data)
        cid = wasm_cid(upload.digest.digest()) if end == upload.size else ""
        if cid and upload.cid not in {"", cid}:
            raise PortRefused(
                FaultCode.INVALID,
                f"upload rejected: the data does not match {upload.cid}, its declared content hash",
            )
        # Every row except the last holds a full chunk, so `read` can find an offset by division.
        # The bytes of a partial chunk wait in `tail` until later data completes the chunk.
        first_piece, waiting_bytes = divmod(upload.offset, PIECE_BYTES)
        unstored = upload.tail[len(upload.tail) - waiting_bytes :] + data
        ready_bytes = len(unstored) if cid else len(unstored) - end % PIECE_BYTES
        with self._db.transaction():
            for piece, start in enumerate(range(0, ready_bytes, PIECE_BYTES), first_piece):
                row = number, piece, unstored[start : start + PIECE_BYTES]
                self._db.execute("INSERT INTO blob_pieces VALUES (?, ?, ?)", row)
            if cid:
                name = TEMPORARY + cid if upload.account.startswith(TEMPORARY) else cid
                self.release(self.find(upload.holder, name) or 0)  # this copy replaces it
                self.hold(upload.holder, name, number)
        upload.offset = end
        upload.tail = (upload.tail + data)[-PIECE_BYTES:]
        self.keep(number)
        return BlobRef(cid, end) if cid else None

    def find(self, holder: bytes, cid: str) -> int | None:
        """Return the row number of the blob with content ID `cid`.

        Return None unless `holder`, the ID of a task or uploader, has a reference to that blob.
        """
        sql = "SELECT blob FROM blob_holders WHERE holder = ? AND cid = ?"
        number: int | None = self._db.value(sql, (holder, cid))
        return number

    def size_of(self, number: int) -> int:
        return int(self._db.value("SELECT size FROM blobs WHERE number = ?", (number,)))

    def read(self, number: int, *, offset: int, count: int = PIECE_BYTES) -> bytes:
        """Return up to `count` bytes of a blob, starting at `offset`."""
        first, skipped = divmod(offset, PIECE_BYTES)
        rows = self._db.rows(
            "SELECT data FROM blob_pieces WHERE blob = ? AND piece BETWEEN ? AND ? ORDER BY piece",
            (number, first, (offset + count - 1) // PIECE_BYTES),
        )
        return b"".join(row[0] for row in rows)[skipped : skipped + count]

    def can_add_reference(self, number: int) -> bool:
        """Return whether the blob can be referenced by one more task."""
        sql = "SELECT count(*) <= ? FROM blob_holders WHERE blob = ?"
        return bool(self._db.value(sql, (HOLDERS_MAX, number)))

    def hold(self, holder: bytes, cid: str, number: int) -> None:
        """Let `holder`, the ID of a task or uploader, read and share the blob in row `number`."""
        with self._db.joined():
            self._db.execute("REPLACE INTO blob_holders VALUES (?, ?, ?)", (holder, cid, number))

    def forget(self, holder: bytes) -> None:
        """Drop all of `holder`'s blob references."""
        with self._db.joined():
            self._db.execute("DELETE FROM blob_holders WHERE holder = ?", (holder,))

    async def erase(self, _peer: bytes, task_id: bytes) -> None:
        """Drop a task's blob references, and delete the blobs that no other task refers to."""
        held = self._db.rows(
            "SELECT blob FROM blob_holders WHERE holder = ?1"
            " UNION SELECT blob FROM blob_fetches WHERE task = ?1",
            (task_id,),
        )
        if not held:
            return
        self.forget(task_id)
        for (number,) in held:
            if self._db.value(_NEEDS, (number,)) is None:
                await self._remove(number)
        # If the agent returned an input file unchanged, the new copy took over the reference and
        # orphaned the original.
        sql = "SELECT number FROM blobs WHERE number NOT IN (SELECT blob FROM blob_holders)"
        for (number,) in self._db.rows(sql):
            if not self._is_kept(number):
                await self._remove(number)

    def is_fresh(self, number: int) -> bool:
        """Return whether a blob is temporarily protected from deletion, as during its upload."""
        return number in self._fresh and self._fresh[number] > trio.current_time()

    def keep(self, number: int, *, for_s: float = FRESH_S) -> None:
        """Protect a blob from deletion for `for_s` seconds, even if no task refers to it."""
        self._fresh[number] = trio.current_time() + for_s
        self._evictable.discard(number)

    def release(self, number: int) -> None:
        """End the protection from `keep`, so that the blob can be deleted once unreferenced."""
        self._fresh.pop(number, None)
        self._evictable.discard(number)

    def allow_eviction(self, holder: bytes, cid: str | None = None) -> None:
        """Let new uploads evict the complete blob `cid` of `holder`, or else all of its blobs.

        Until their space is needed, the blobs stay available for another attempt to send them.
        Blobs that a task needs are never evicted.
        """
        sql = "SELECT blob FROM blob_holders WHERE holder = ?1 AND cid = coalesce(?2, cid)"
        numbers = (number for (number,) in self._db.rows(sql, (holder, cid)))
        self._evictable.update(filter(self.is_fresh, numbers))

    async def sweep(self) -> None:
        """Delete the blobs that no task refers to, and the temporary blobs of finished tasks.

        Blobs that are pinned, such as uploads in progress, and interrupted downloads are kept.
        """
        for number, account in self._db.rows("SELECT number, account FROM blobs"):
            await trio.lowlevel.checkpoint()
            if self._is_kept(number):
                continue
            is_needed = self._db.value(_NEEDS, (number,))
            if is_needed is None or (account.startswith(TEMPORARY) and not is_needed):
                await self._remove(number)
        if self._db.value("SELECT 1 FROM blob_fetches"):
            with self._db.transaction():  # so that the age outlasts a reboot
                sql = f"UPDATE blob_fetches SET age_ms = {_FETCH_AGE}, boot = ?1, boot_ms = ?2"  # noqa: S608 - a constant
                self._db.execute(sql, self._boot_time())

    async def _make_room(self, account: str, size: int) -> None:
        """Evict unneeded blobs until `size` more bytes fit in the account's and the node's quota.

        Temporary blobs are evicted first, then unreferenced ones, then the oldest. Raises
        PortRefused if not enough space can be freed.
        """
        is_temporary = account.startswith(TEMPORARY)
        account_bytes_max = TEMPORARY_BYTES_MAX if is_temporary else self._quota_bytes()
        while True:
            account_bytes, node_bytes = self._db.rows(
                "SELECT total((account = ?1) * max(size, ?2)), total(max(size, ?2)) FROM blobs",
                (account, COUNTED_BYTES_MIN),
            )[0]
            has_room = account_bytes + size <= account_bytes_max
            if has_room and node_bytes + size <= NODE_BYTES_MAX:
                return
            # If only the node's quota is full, any account's blobs may go. False sorts first.
            sql = """
                SELECT number FROM blobs WHERE ? OR account = ?
                ORDER BY account NOT GLOB ?,
                    EXISTS (SELECT 1 FROM blob_holders WHERE blob = number), number"""
            for (number,) in self._db.rows(sql, (has_room, account, f"{TEMPORARY}*")):
                await give_turn()
                is_pinned = self.is_fresh(number) and number not in self._evictable
                if not is_pinned and not self._db.value(_NEEDS, (number,)):
                    await self._remove(number)
                    break
            else:
                if has_room:
                    why = (
                        f"no space for more large parts: the node holds {NODE_BYTES_MAX >> 30} GiB "
                        "of them; wait for earlier tasks to finish"
                    )
                elif is_temporary:
                    why = (
                        f"running tasks already hold {account_bytes_max >> 20} MiB of HTTP bodies: "
                        "split the work into smaller tasks"
                    )
                else:
                    why = (
                        "no space for more large parts: uploads and unfinished tasks fill the "
                        f"quota of {account_bytes_max >> 20} MiB; send fewer files at once, or "
                        "raise quota_mb in [blobs]"
                    )
                raise PortRefused(FaultCode.BUDGET_EXCEEDED, why)

    async def _remove(self, number: int) -> None:
        """Make a blob unreachable, and then delete its chunks a few at a time."""
        self.release(number)
        with self._db.transaction():
            self._db.execute("DELETE FROM blob_holders WHERE blob = ?", (number,))
            self._db.execute("DELETE FROM blob_fetches WHERE blob = ?", (number,))
        while True:
            with self._db.transaction():
                self._db.execute(
                    "DELETE FROM blob_pieces WHERE rowid IN"
                    " (SELECT rowid FROM blob_pieces WHERE blob = ? LIMIT ?)",
                    (number, REMOVED_AT_ONCE),
                )
                if self._db.changes() < REMOVED_AT_ONCE:
                    self._db.execute("DELETE FROM blobs WHERE number = ?", (number,))
                    return
            await give_turn()


async def give_turn() -> None:
    await trio.lowlevel.checkpoint()
    await settle()
