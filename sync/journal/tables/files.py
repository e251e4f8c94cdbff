"""List the files that stored entries describe, in the transactions that add and delete entries.

The bytes are on disk, where `akshi_mesh/features/files` manages them.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from sync.journal.entry import Entry, EntryPlace, is_erasures, is_tombstone
from sync.journal.tables.rows import Log
from sync.merkle import leaf_hash
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from sync.journal.content import EntryFile

FILE_OVERHEAD_BYTES: Final = 8_192  # a disk block, an inode and rows, so that empty files count
LOCAL: Final = b"written on this node by "  # starts the quota name of each local writer
_COUNT: Final = (
    "INSERT INTO journal_file_usage SELECT {1}.sponsor, {0}({1}.size_bytes + {2})"
    " WHERE {1}.sponsor IS NOT NULL ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes;"
)
_ADD: Final = _COUNT.format("+", "new", FILE_OVERHEAD_BYTES)
_SUBTRACT: Final = _COUNT.format("-", "old", FILE_OVERHEAD_BYTES)
_WARN_AGAIN: Final = "DELETE FROM acknowledged_files WHERE stored = old.stored;"
FILES_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS journal_files (
        id INTEGER PRIMARY KEY AUTOINCREMENT, journal TEXT NOT NULL,
        log BLOB NOT NULL, seq INTEGER NOT NULL, number INTEGER NOT NULL,
        size_bytes INTEGER NOT NULL, sha256 TEXT NOT NULL, stored TEXT NOT NULL UNIQUE,
        sponsor BLOB,   -- the quota that the file uses, or null if this node lacks the file
        source TEXT UNIQUE,     -- the upload that it came from, for a repeated request
        UNIQUE (log, seq, number)
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_files_missing ON journal_files (journal, id)"
    " WHERE sponsor IS NULL",
    """CREATE TABLE IF NOT EXISTS journal_file_usage (
        sponsor BLOB PRIMARY KEY, bytes INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_file_holders (
        file INTEGER NOT NULL REFERENCES journal_files ON DELETE CASCADE, peer BLOB NOT NULL,
        PRIMARY KEY (file, peer)
    ) STRICT, WITHOUT ROWID""",
    # The files whose entries a peer has removed, by `keep` or `journal remove`.
    """CREATE TABLE IF NOT EXISTS journal_file_removals (
        file INTEGER NOT NULL REFERENCES journal_files ON DELETE CASCADE, peer BLOB NOT NULL,
        was_held INTEGER NOT NULL,      -- the peer had listed the file before
        is_current INTEGER NOT NULL,    -- false after a refetch or a restore on the peer
        PRIMARY KEY (file, peer)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_file_peers (
        peer BLOB NOT NULL, journal TEXT NOT NULL,
        mode INTEGER NOT NULL,  -- flags: 1 fetches all files, 2 has no `keep`, 4 is full
        PRIMARY KEY (peer, journal)
    ) STRICT, WITHOUT ROWID""",
    # Entries that an older release stored, and that may have files.
    "CREATE TABLE IF NOT EXISTS journal_file_backlog"
    " (log BLOB, seq INTEGER, PRIMARY KEY (log, seq)) STRICT, WITHOUT ROWID",
    """CREATE TABLE IF NOT EXISTS file_uploads (
        id TEXT PRIMARY KEY, sponsor BLOB, journal TEXT NOT NULL, size_bytes INTEGER NOT NULL,
        sha256 TEXT NOT NULL, at_ms INTEGER NOT NULL,
        nonce BLOB, number INTEGER, -- the entry that it is attached to
        stored TEXT UNIQUE          -- set when that entry is signed, and takes over the sponsor
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS file_uploads_nonce ON file_uploads (nonce, number)",
    """CREATE TABLE IF NOT EXISTS file_trash (  -- files that have yet to be unlinked
        name TEXT PRIMARY KEY, log BLOB, seq INTEGER
    ) STRICT, WITHOUT ROWID""",
    # Missing files about which the owner wants no warning, until they have arrived once.
    "CREATE TABLE IF NOT EXISTS acknowledged_files (stored TEXT PRIMARY KEY) STRICT, WITHOUT ROWID",
    "CREATE TRIGGER IF NOT EXISTS journal_files_arrived AFTER UPDATE ON journal_files"
    f" WHEN new.sponsor IS NOT NULL BEGIN {_WARN_AGAIN} END",
    "CREATE TRIGGER IF NOT EXISTS journal_files_deleted AFTER DELETE ON journal_files"
    f" BEGIN {_WARN_AGAIN} END",
    *(
        f"CREATE TRIGGER IF NOT EXISTS {table}_usage_{event} AFTER {event}"
        f" ON {table} BEGIN {body} END"
        for table in ("journal_files", "file_uploads")
        for event, body in (("insert", _ADD), ("delete", _SUBTRACT), ("update", _SUBTRACT + _ADD))
    ),
)
_SELECT: Final = (
    "SELECT f.id, f.journal, f.log, f.seq, f.number, f.size_bytes, f.sha256, f.stored,"
    " (SELECT id FROM file_uploads WHERE stored = f.stored), f.sponsor FROM journal_files f WHERE"
)
IS_AT_PEER: Final = "EXISTS (SELECT 1 FROM journal_file_holders WHERE file = f.id)"
# The files of an entry in the bin keep their rows, but its tombstone hides them.
_OF_LOG: Final = (
    "SELECT 1 FROM journal_logs l WHERE l.key = f.log AND f.seq < l.visible AND NOT EXISTS"
    " (SELECT 1 FROM journal_tombstones t WHERE t.log = l.id AND t.seq = f.seq)"
)
IS_VISIBLE: Final = f"EXISTS ({_OF_LOG})"
# The entry is visible and in its journal. A removed entry still has files while it is set aside.
IS_SHOWN: Final = f"EXISTS ({_OF_LOG} AND f.seq >= l.removed)"
_IS_ASIDE: Final = "EXISTS (SELECT 1 FROM consumer_aside a WHERE (a.log, a.seq) = (f.log, f.seq))"
_ENTRY: Final = (
    "SELECT data FROM journal_logs JOIN journal_entries ON log = id WHERE key = ?1 AND seq = ?2"
)
_HIDDEN: Final = "SELECT 1 FROM tree_bin WHERE log = ? AND seq = ?"
_COPY: Final = "SELECT data FROM consumer_copies WHERE log = ?1 AND seq = ?2 LIMIT 1"
_IS_USED: Final = (
    "SELECT 1 FROM journal_files UNION ALL SELECT 1 FROM journal_file_backlog"
    " UNION ALL SELECT 1 FROM file_uploads UNION ALL SELECT 1 FROM file_trash LIMIT 1"
)
_NEXT_LOG: Final = "SELECT log, journal FROM journal_files WHERE log > ? ORDER BY log LIMIT 1"


class FileRow(NamedTuple):
    """File `number` of an entry. Its name on disk is `stored`, or `upload` until it is moved."""

    id: int
    journal: str
    log: bytes
    seq: int
    number: int
    size_bytes: int
    sha256: str
    stored: str
    upload: str | None
    sponsor: bytes | None

    @property
    def place(self) -> EntryPlace:
        return EntryPlace(self.log, self.seq)

    @property
    def is_held(self) -> bool:
        return self.sponsor is not None

    @property
    def is_own(self) -> bool:
        """Whether the file is held, and belongs to an entry that was written on this node."""
        return self.sponsor is not None and self.sponsor.startswith(LOCAL)


class FileTable:
    """The files of all stored entries, whether or not this node holds their bytes.

    Attributes:
        observers: Called before the commit with each row that was added, changed or deleted.
    """

    def __init__(self, database: SqlConnection) -> None:
        self._db = database
        self.observers: list[Callable[[FileRow], None]] = []

    def select(self, condition: str, params: Sequence[object] = ()) -> list[FileRow]:
        """Return the rows `f` that meet an SQL condition."""
        return list(map(FileRow._make, self._db.rows(f"{_SELECT} {condition}", params)))

    def find(self, journal: str, place: EntryPlace, number: int) -> FileRow | None:
        """Return a file, or None if its entry is not stored, or a fork hides it."""
        if number.bit_length() >= 64:  # too large for SQLite
            return None
        condition = f"log = ? AND seq = ? AND number = ? AND journal = ? AND {IS_VISIBLE}"
        return next(iter(self.select(condition, (*place, number, journal))), None)

    def named(self, stored: str) -> FileRow | None:
        return next(iter(self.select("stored = ?", (stored,))), None)

    def description(self, row: FileRow) -> EntryFile | None:
        """Return what a file's entry says about it, or None if a repair has lost that entry."""
        data = self._db.value(_ENTRY, row.place) or self._db.value(_COPY, row.place)
        return None if data is None else _files_of(Entry.parse(data))[row.number]

    def add_set_aside(self, log: Log, seq: int) -> None:
        """List the files of the entry at `seq`, if a consumer has a copy of it."""
        if data := self._db.value(_COPY, (log.id, seq)):
            self.add(log, [(seq, data)])

    def add(self, log: Log, entries: Iterable[tuple[int, bytes]]) -> None:
        """List the files of new entries, which are given as (index, encoded entry)."""
        for seq, data in entries:
            if not may_have_files(data) or is_tombstone(data) or is_erasures(log.name.journal):
                continue
            entry = Entry.parse(data)
            for number, file in enumerate(_files_of(entry)):
                # The leaf hash tells apart the entries that a fork puts at one place.
                stored = f"{log.id.hex()}-{seq}-{number}-{leaf_hash(data).hex()}"
                taken = self._take_upload(log, entry.nonce, number, file.sha256, stored)
                row = (log.name.journal, log.id, seq, number, file.size_bytes, file.sha256)
                sql = "INSERT OR IGNORE INTO journal_files VALUES (NULL,?,?,?,?,?,?,?,?,?)"
                self._db.execute(sql, (*row, stored, *taken))
                self._report(self.named(stored))

    def _take_upload(
        self, log: Log, nonce: bytes, number: int, sha256: str, stored: str
    ) -> tuple[object, ...]:
        """Return the sponsor and ID of the upload that was attached to an entry, or nulls."""
        # Only a log that is written here has a `run`, so a peer gains nothing by copying a nonce.
        found = self._db.row(
            "SELECT sponsor, id FROM file_uploads WHERE nonce = ? AND number = ? AND sha256 = ?"
            " AND journal = ? AND sponsor IS NOT NULL"
            " AND (SELECT run IS NOT NULL FROM journal_logs WHERE id = ?)",
            (nonce, number, sha256, log.name.journal, log.row),
        )
        if found is None:
            return None, None
        sql = "UPDATE file_uploads SET stored = ?, sponsor = NULL WHERE id = ?"
        self._db.execute(sql, (stored, found[1]))
        return found

    def set_sponsor(self, stored: str, sponsor: bytes | None) -> None:
        """Mark a file as held within the quota `sponsor`, or as missing."""
        self._db.execute("UPDATE journal_files SET sponsor = ? WHERE stored = ?", (sponsor, stored))
        self._report(self.named(stored))

    def delete(self, log: Log, start: int, end: int) -> None:
        """Move the files of a range of entries to the trash, unless their entry is set aside."""
        self._trash(f"log = ? AND seq >= ? AND seq < ? AND NOT {_IS_ASIDE}", (log.id, start, end))

    def release(self, place: EntryPlace) -> None:
        """Move an entry's files to the trash unless its journal, the bin or a consumer has it."""
        if self._db.has_table("tree_bin") and self._db.value(_HIDDEN, place):
            return
        self._trash(f"log = ?1 AND seq = ?2 AND NOT {_IS_ASIDE} AND NOT EXISTS ({_ENTRY})", place)

    def report(self, place: EntryPlace) -> None:
        """Tell the observers that an entry's files are no longer shown."""
        for row in self.select("log = ? AND seq = ?", place):
            self._report(row)

    def _trash(self, condition: str, params: Sequence[object]) -> None:
        for row in self.select(condition, params):
            self._db.execute("DELETE FROM journal_files WHERE id = ?", (row.id,))
            for name in filter(None, (row.stored, row.upload)):
                self.discard(name, row.place)
            self._report(row)

    def erase(self, log: Log, seq: int) -> None:
        """Delete an entry's files, and the equal uploads that refused requests have left."""
        for (name,) in self._db.rows(
            "SELECT u.id FROM journal_files f CROSS JOIN file_uploads u"
            " USING (journal, sha256, sponsor) WHERE log = ? AND seq = ? AND nonce IS NULL",
            (log.id, seq),
        ):
            self.discard(name)
        self.delete(log, seq, seq + 1)

    def discard(self, name: str, place: EntryPlace | None = None) -> None:
        """Move an upload, or a file without a row, to the trash."""
        self._db.execute("DELETE FROM file_uploads WHERE id = ?", (name,))
        sql = "INSERT OR IGNORE INTO file_trash VALUES (?, ?, ?)"
        self._db.execute(sql, (name, *(place or (None, None))))

    def _report(self, row: FileRow | None) -> None:
        if row is not None:
            for observer in self.observers:
                observer(row)


def may_have_files(data: bytes) -> bool:
    """Return False if encoded entries certainly have no files, without parsing them."""
    return b" +2\x04" in data or b'{"file":true,' in data


def _files_of(entry: Entry) -> Sequence[EntryFile]:
    from sync.journal.content import content_of

    return content_of(entry.originator, entry.tag, entry.text).files


def take_backlog(database: SqlConnection) -> list[tuple[bytes, int]]:
    """Delete and return the places of the entries whose files have yet to be listed."""
    sql = "DELETE FROM journal_file_backlog RETURNING log, seq"
    return database.rows(sql)


def used_file_bytes(database: SqlConnection, sponsor: bytes) -> float:
    sql = "SELECT total(bytes) FROM journal_file_usage WHERE sponsor = ?"
    found: float = database.value(sql, (sponsor,))
    return found


def fullest_file_quotas(
    database: SqlConnection, bytes_min: float, limit: int
) -> list[tuple[bytes, int]]:
    """Return sponsors and their used bytes, largest first."""
    sql = "SELECT * FROM journal_file_usage WHERE bytes >= ? ORDER BY bytes DESC LIMIT ?"
    return database.rows(sql, (bytes_min, limit))


def is_in_trash(database: SqlConnection, name: str) -> bool:
    sql = "SELECT 1 FROM file_trash WHERE name = ?"
    return bool(database.value(sql, (name,)))


def names_in_trash(database: SqlConnection, limit: int) -> list[tuple[str]]:
    sql = "SELECT name FROM file_trash LIMIT ?"
    return database.rows(sql, (limit,))


def forget_trash(database: SqlConnection, name: str) -> None:
    sql = "DELETE FROM file_trash WHERE name = ?"
    database.execute(sql, (name,))


def uses_files(database: SqlConnection) -> bool:
    """Return whether there is any file, upload, backlog or trash."""
    return bool(database.value(_IS_USED))


def has_files(database: SqlConnection) -> bool:
    sql = "SELECT 1 FROM journal_files LIMIT 1"
    return bool(database.value(sql))


def newest_file_id(database: SqlConnection) -> int | None:
    sql = "SELECT max(id) FROM journal_files"
    found: int | None = database.value(sql)
    return found


def next_log_with_files(database: SqlConnection, after: bytes) -> tuple[bytes, str] | None:
    """Return the key and the journal of the next log that has a file."""
    return database.row(_NEXT_LOG, (after,))


def has_file_tables(database: SqlConnection) -> bool:
    return database.has_table("journal_files")
