"""The schema of the journal tables."""

from typing import Final

from sync.journal.tables.added import ADDED_SCHEMA
from sync.journal.tables.agent_records import AGENT_RECORDS_SCHEMA
from sync.journal.tables.arrival_marks import MARKS_SCHEMA
from sync.journal.tables.differences import DIFFERENCES_SCHEMA
from sync.journal.tables.discards import DISCARDS_SCHEMA
from sync.journal.tables.files import FILES_SCHEMA
from sync.journal.tables.handled import CONSUMERS_SCHEMA
from sync.journal.tables.permits import PERMITS_SCHEMA
from sync.journal.tables.set_aside import SET_ASIDE_SCHEMA
from sync.journal.tables.tombstones import ERASURES_SCHEMA
from sync.journal.tables.tree_schema import TREE_SCHEMA
from sync.journal.tables.writes import WRITES_SCHEMA

JOURNAL_ID: Final = "(SELECT id FROM journal_names WHERE name = ?)"
JOURNALS_SCHEMA: Final = (
    "CREATE TABLE IF NOT EXISTS journal_names (id INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE)"
    " STRICT",
    """CREATE TABLE IF NOT EXISTS journal_logs (
        id INTEGER PRIMARY KEY,
        key BLOB NOT NULL UNIQUE,           -- 16 bytes, LogName.id
        journal INTEGER NOT NULL,
        author BLOB NOT NULL,
        epoch BLOB NOT NULL,
        size INTEGER NOT NULL,              -- entries covered by a signature, and not beyond a fork
        frontier BLOB NOT NULL,             -- the peaks of these entries
        root BLOB NOT NULL,
        total_bytes INTEGER NOT NULL,       -- of these entries
        previous_epoch BLOB,
        previous_size INTEGER,
        previous_root BLOB,
        run BLOB,                           -- the run of this node that writes it, if it is ours
        frozen_at INTEGER,                  -- first entry that a fork proof takes away
        disputed INTEGER NOT NULL DEFAULT 0, -- frozen, and what we hold may not be the common part
        visible INTEGER NOT NULL,           -- entries in the view, as far as they are due
        last_time INTEGER NOT NULL,
        missing INTEGER NOT NULL DEFAULT 0, -- entries in holes
        whole_from INTEGER NOT NULL DEFAULT 0,      -- the end of the last hole
        removed INTEGER NOT NULL DEFAULT 0, -- the first entries, which this node does not want
        removed_bytes INTEGER NOT NULL DEFAULT 0,   -- of `total_bytes`
        filled INTEGER NOT NULL DEFAULT 0,  -- entries that came after later ones
        unsynced_from INTEGER,              -- see `unsynced.py`
        erased INTEGER NOT NULL DEFAULT 0,  -- see `tombstones.py`
        withheld INTEGER NOT NULL DEFAULT 0
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_logs_unsynced ON journal_logs (journal)"
    " WHERE unsynced_from IS NOT NULL",
    """CREATE TABLE IF NOT EXISTS journal_holes (
        id INTEGER PRIMARY KEY, log INTEGER NOT NULL, start INTEGER NOT NULL,
        start_peaks BLOB NOT NULL, stop INTEGER NOT NULL, stop_peaks BLOB NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_holes_log ON journal_holes (log, start)",
    "CREATE INDEX IF NOT EXISTS journal_logs_author ON journal_logs (author, journal)",
    "CREATE INDEX IF NOT EXISTS journal_logs_epoch ON journal_logs (author, epoch, journal)",
    "CREATE INDEX IF NOT EXISTS journal_logs_latest ON journal_logs (journal, author, last_time)",
    "CREATE INDEX IF NOT EXISTS journal_logs_run ON journal_logs (run, author, journal)"
    " WHERE run IS NOT NULL",
    # The merged view is ordered by (time, author, epoch, seq). Equal times are rare, so the index
    # holds only the time, and SQLite sorts the rest.
    """CREATE TABLE IF NOT EXISTS journal_entries (
        log INTEGER NOT NULL, seq INTEGER NOT NULL, journal INTEGER NOT NULL, time INTEGER NOT NULL,
        data BLOB NOT NULL, PRIMARY KEY (log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS journal_entries_order ON journal_entries (journal, time)",
    # The feed (`arrivals.py`). In each of its tables, `last` is the number of an arrival.
    """CREATE TABLE IF NOT EXISTS journal_arrivals (
        journal INTEGER NOT NULL, last INTEGER NOT NULL, log INTEGER NOT NULL,
        start INTEGER NOT NULL, stop INTEGER NOT NULL, PRIMARY KEY (journal, last)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS journal_arrivals_log ON journal_arrivals (log, start)",
    """CREATE TABLE IF NOT EXISTS journal_feed_runs (
        journal INTEGER NOT NULL, last INTEGER NOT NULL, run BLOB NOT NULL,
        PRIMARY KEY (journal, last)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_withdrawals (
        log INTEGER PRIMARY KEY, last INTEGER NOT NULL
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS journal_returns (  -- entries that arrived again after `last`
        log INTEGER NOT NULL, seq INTEGER NOT NULL, last INTEGER NOT NULL, PRIMARY KEY (log, seq)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_marks (  -- see `arrival_times.py`
        id INTEGER PRIMARY KEY, journal TEXT NOT NULL, after INTEGER NOT NULL,
        span_ms INTEGER, boot TEXT, boot_ms INTEGER, wall_ms INTEGER  -- null if unknown
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_marks_order ON journal_marks (journal, after)",
    """CREATE TABLE IF NOT EXISTS journal_checkpoints (
        log INTEGER NOT NULL, size INTEGER NOT NULL, total_bytes INTEGER NOT NULL,
        data BLOB NOT NULL, PRIMARY KEY (log, size)
    ) STRICT, WITHOUT ROWID""",
    # The root of each complete subtree of 256 entries. A proof about one entry of a million then
    # reads a few thousand hashes instead of a million entries.
    """CREATE TABLE IF NOT EXISTS journal_subtrees (
        log INTEGER NOT NULL, number INTEGER NOT NULL, hash BLOB NOT NULL,
        PRIMARY KEY (log, number)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_forks (
        log INTEGER PRIMARY KEY, author BLOB NOT NULL, fork_index INTEGER NOT NULL,
        rootless INTEGER NOT NULL, provisional INTEGER NOT NULL, accepted INTEGER NOT NULL,
        proof BLOB NOT NULL
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS journal_forks_author ON journal_forks (author)",
    """CREATE TABLE IF NOT EXISTS journal_attestations (
        author BLOB PRIMARY KEY, node BLOB NOT NULL, data BLOB NOT NULL,
        mutual INTEGER NOT NULL DEFAULT 0   -- the author's key has signed for the node, too
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS journal_attestations_node ON journal_attestations (node)",
    # The latest membership of each node with a stored log. It is kept after it expires.
    """CREATE TABLE IF NOT EXISTS journal_members (
        node BLOB PRIMARY KEY, chain BLOB NOT NULL
    ) STRICT, WITHOUT ROWID""",
    # Counted on arrival: a fork shortens a log, but its entries stay on disk.
    """CREATE TABLE IF NOT EXISTS journal_received (
        sponsor BLOB PRIMARY KEY, bytes INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
    # The logs that use the quota of a relaying peer instead of their author's.
    """CREATE TABLE IF NOT EXISTS journal_relayed (
        key BLOB PRIMARY KEY, sponsor BLOB NOT NULL
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS journal_unsealed (
        id INTEGER PRIMARY KEY, journal TEXT NOT NULL, author BLOB NOT NULL, time INTEGER NOT NULL,
        data BLOB NOT NULL
    ) STRICT""",
    """CREATE TABLE IF NOT EXISTS journal_staged (
        task BLOB NOT NULL, number INTEGER NOT NULL, journal TEXT NOT NULL, author BLOB NOT NULL,
        nonce BLOB NOT NULL, originator TEXT NOT NULL, tag TEXT NOT NULL, text TEXT NOT NULL,
        part INTEGER NOT NULL DEFAULT 0,  -- one call can stage several patches
        PRIMARY KEY (task, number, part)
    ) STRICT, WITHOUT ROWID""",
    # Successful tasks, in order. Later flushes append their staged entries to the journal.
    "CREATE TABLE IF NOT EXISTS journal_committed (number INTEGER PRIMARY KEY,"
    " task BLOB NOT NULL UNIQUE) STRICT",
    *CONSUMERS_SCHEMA,
    *ADDED_SCHEMA,
    *FILES_SCHEMA,
    *SET_ASIDE_SCHEMA,
    *ERASURES_SCHEMA,
    *AGENT_RECORDS_SCHEMA,
    *WRITES_SCHEMA,
    *PERMITS_SCHEMA,
    *DIFFERENCES_SCHEMA,
    *DISCARDS_SCHEMA,
    *TREE_SCHEMA,
    *MARKS_SCHEMA,
    """CREATE TABLE IF NOT EXISTS relay_positions (  -- see `relay_holds.py`
        journal TEXT NOT NULL, peer BLOB NOT NULL, position TEXT NOT NULL,
        PRIMARY KEY (journal, peer)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS kept_records (  -- see `ErasuresApplied.kept`
        peer BLOB NOT NULL, journal TEXT NOT NULL, ids TEXT NOT NULL, PRIMARY KEY (peer, journal)
    ) STRICT, WITHOUT ROWID""",
)
