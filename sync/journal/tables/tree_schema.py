"""The tables of `sync/journal/tree/`.

They refer to logs by ID, because a repair must copy them row by row: nothing else records which
link came first, or when an entry arrived.
"""

from typing import Final

TREE_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS tree_journals (  -- see `TreeState.is_active`
        journal TEXT PRIMARY KEY,
        links BLOB NOT NULL,    -- a hash of the links, to notice a change across restarts
        consent BLOB NOT NULL   -- the upstream, if it has `eraser:NAME`
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS tree_nodes (
        journal TEXT NOT NULL, node BLOB NOT NULL,
        source BLOB,                        -- the link that first delivered one of its logs
        first_link BLOB, first_ms INTEGER,  -- where and when it was first delivered or named
        inviter BLOB, name TEXT,
        named_log BLOB, named_seq INTEGER,  -- the place of the inviter's first name for it
        upstream BLOB,                      -- the first node that it has named as its upstream
        label TEXT,                         -- what a downstream calls it, for the top
        own_name TEXT,                      -- the name that this node has signed
        was_neighbor INTEGER NOT NULL DEFAULT 0,
        is_vetted INTEGER NOT NULL DEFAULT 0,   -- the upstream has had its turn to name it
        PRIMARY KEY (journal, node)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS tree_unvetted ON tree_nodes (journal) WHERE NOT is_vetted",
    "CREATE INDEX IF NOT EXISTS tree_brought ON tree_nodes (journal, first_link)",
    "CREATE INDEX IF NOT EXISTS tree_neighbors ON tree_nodes (journal) WHERE was_neighbor",
    """CREATE TABLE IF NOT EXISTS tree_moved (  -- what a link last delivered of an orphan's log
        log BLOB NOT NULL, peer BLOB NOT NULL, start INTEGER NOT NULL, stop INTEGER NOT NULL,
        PRIMARY KEY (log, peer)
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS tree_logs (  -- erasure logs
        log BLOB PRIMARY KEY, journal TEXT NOT NULL, signer BLOB NOT NULL, role TEXT NOT NULL,
        read INTEGER NOT NULL, is_due INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS tree_logs_due ON tree_logs (log) WHERE is_due",
    "CREATE INDEX IF NOT EXISTS tree_logs_signer ON tree_logs (journal, signer)",
    """CREATE TABLE IF NOT EXISTS tree_rulings (
        log BLOB NOT NULL, seq INTEGER NOT NULL, journal TEXT NOT NULL, signer BLOB NOT NULL,
        time INTEGER NOT NULL, tag TEXT NOT NULL, text TEXT NOT NULL,
        kind TEXT NOT NULL,     -- 'erasure', 'retirement', 'naming', 'cut', 'move' or 'malformed'
        target_log BLOB, target_seq INTEGER,
        adopted INTEGER,        -- null until it is adopted; numbers the cuts in that order
        is_unsaid INTEGER NOT NULL DEFAULT 0,   -- nonzero until this node gives its word
        link BLOB, budget INTEGER,              -- of a cut or move from below; see `budget_of`
        destroyed_ms INTEGER,   -- when it skipped the bin, for the daily limit
        PRIMARY KEY (log, seq)
    ) STRICT, WITHOUT ROWID""",
    *(
        f"CREATE INDEX IF NOT EXISTS tree_{name} ON tree_rulings ({columns}) WHERE {condition}"
        for name, columns, condition in (
            ("targets", "target_log, target_seq", "target_log NOT NULL AND adopted NOT NULL"),
            ("cuts", "journal, link, budget", "kind = 'cut' AND adopted NOT NULL"),
            ("retirements", "journal, tag", "kind = 'retirement' AND adopted NOT NULL"),
            ("moves", "journal, link, budget", "kind = 'move' AND adopted NOT NULL"),
            ("namings", "journal, signer, text", "kind = 'naming'"),
            ("unadopted", "log, seq", "kind = 'erasure' AND adopted IS NULL"),
            ("erasures", "log, seq", "kind = 'erasure'"),
            ("malformed", "journal", "kind = 'malformed'"),
            ("unsaid", "journal, is_unsaid", "is_unsaid"),
            ("destroyed", "signer, destroyed_ms", "destroyed_ms NOT NULL"),
        )
    ),
    """CREATE TABLE IF NOT EXISTS tree_words (  -- merged ranges from each neighbor's `apply`
        journal TEXT NOT NULL, log BLOB NOT NULL, peer BLOB NOT NULL, start INTEGER NOT NULL,
        stop INTEGER NOT NULL, PRIMARY KEY (journal, log, peer, stop)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS tree_words_ahead ON tree_words (journal, log, stop)",
    """CREATE TABLE IF NOT EXISTS tree_claims (  -- a word for a ruling that is not adopted
        log BLOB NOT NULL, seq INTEGER NOT NULL, peer BLOB NOT NULL, journal TEXT NOT NULL,
        outcome TEXT,           -- null until it is judged
        awaits BLOB, awaits_seq INTEGER,        -- a node and 0, or an entry's place
        PRIMARY KEY (log, seq, peer)
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS tree_claims_outcome ON tree_claims (outcome, journal, peer)",
    "CREATE INDEX IF NOT EXISTS tree_claims_awaits ON tree_claims (awaits, awaits_seq)"
    " WHERE awaits NOT NULL",
    """CREATE TABLE IF NOT EXISTS tree_stale (  -- logs whose cuts have changed from `start` on
        log BLOB PRIMARY KEY, start INTEGER NOT NULL
    ) STRICT, WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS tree_bin (
        log BLOB NOT NULL, seq INTEGER NOT NULL, journal TEXT NOT NULL, time INTEGER NOT NULL,
        record TEXT, decider BLOB NOT NULL, is_cut INTEGER NOT NULL,
        since_ms INTEGER,       -- by the running clock; null if it waits for the owner
        size_bytes INTEGER NOT NULL, data BLOB NOT NULL, PRIMARY KEY (log, seq)
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS tree_bin_order ON tree_bin (journal, time, size_bytes)",
    "CREATE INDEX IF NOT EXISTS tree_bin_record ON tree_bin (journal, record)",
    "CREATE INDEX IF NOT EXISTS tree_bin_since ON tree_bin (journal, since_ms)"
    " WHERE since_ms NOT NULL",
    "CREATE TABLE IF NOT EXISTS tree_clock (id INTEGER PRIMARY KEY, running_ms INTEGER NOT NULL)"
    " STRICT",
    """CREATE TABLE IF NOT EXISTS tree_history (  -- one line for each erased or cut patch
        log BLOB NOT NULL, seq INTEGER NOT NULL, journal TEXT NOT NULL, record TEXT NOT NULL,
        author BLOB NOT NULL, time INTEGER NOT NULL, decider BLOB NOT NULL, is_cut INTEGER NOT NULL,
        PRIMARY KEY (log, seq)
    ) STRICT, WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS tree_history_record ON tree_history (journal, record, time)",
)
