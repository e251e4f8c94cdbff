"""The schema of the task tables.

    tasks_sent      tasks that this node sent
    tasks_received  tasks from peers, kept until they expire
    tasks_outbox    signed envelopes that are retransmitted until acknowledged
    tasks_posted    outbox envelopes sent by mail; see `mail.py`
    tasks_peers     counters for each peer and for this node
    tasks_sponsored peers whose tasks also count toward another peer's quota
    tasks_clock     the latest wall-clock time seen

Page writes dominate the storage cost of a task, so indexes are few and partial, and the outbox has
none. A task writes 5 pages on each side when it is submitted, 4 on each side when it finishes, and
3 when the result is acknowledged. Tasks that share a commit write fewer.
"""

from sync.tasks import (
    conversations,
    dropped_turns,
    early_events,
    marks,
    moving,
    parked,
    pauses,
    pools,
    running,
    steps,
    unsent,
    used_ids,
)

SCHEMA = (
    """
    CREATE TABLE IF NOT EXISTS tasks_sent (
        number INTEGER PRIMARY KEY,
        id BLOB NOT NULL UNIQUE,
        peer BLOB NOT NULL,
        agent TEXT NOT NULL,
        message_id TEXT NOT NULL,
        context_id TEXT,
        body_hash BLOB NOT NULL,
        origin_task BLOB,
        origin_call INTEGER,
        created_ms INTEGER NOT NULL,
        expires_ms INTEGER NOT NULL,
        size_bytes INTEGER NOT NULL,
        outbox INTEGER,
        is_named INTEGER NOT NULL,
        counted INTEGER NOT NULL,
        ended_ms INTEGER,
        answered INTEGER NOT NULL,
        cancel INTEGER NOT NULL,
        cancel_outbox INTEGER,
        reason TEXT NOT NULL,
        title TEXT NOT NULL DEFAULT '',
        result TEXT,
        progress TEXT,
        progress_ms INTEGER NOT NULL,
        progress_count INTEGER NOT NULL DEFAULT 0,
        client TEXT,
        pool BLOB,
        is_owners INTEGER NOT NULL DEFAULT 0,
        has_auto_id INTEGER NOT NULL DEFAULT 0,
        stage TEXT NOT NULL DEFAULT '',
        extends_to_ms INTEGER NOT NULL DEFAULT 0,
        peers_hash BLOB
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS tasks_sent_of_owner ON tasks_sent (is_owners) WHERE is_owners = 1",
    """
    CREATE UNIQUE INDEX IF NOT EXISTS tasks_sent_message
        ON tasks_sent (message_id, peer, agent) WHERE is_named
    """,
    """
    CREATE INDEX IF NOT EXISTS tasks_sent_open
        ON tasks_sent (counted, expires_ms, peer) WHERE ended_ms IS NULL
    """,
    """
    CREATE INDEX IF NOT EXISTS tasks_sent_made
        ON tasks_sent (origin_task) WHERE origin_task IS NOT NULL
    """,
    # Matches the order in which A2A lists tasks.
    """
    CREATE INDEX IF NOT EXISTS tasks_sent_of_client
        ON tasks_sent (client, coalesce(ended_ms, max(created_ms, progress_ms)), number)
        WHERE client IS NOT NULL
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_received (
        number INTEGER PRIMARY KEY,
        id BLOB NOT NULL UNIQUE,
        peer BLOB NOT NULL,
        agent TEXT NOT NULL,
        message_id TEXT,
        message_key BLOB,
        context_id TEXT,
        body_hash BLOB NOT NULL,
        created_ms INTEGER NOT NULL,
        expires_ms INTEGER NOT NULL,
        chain TEXT NOT NULL,
        message TEXT NOT NULL,
        cancel INTEGER NOT NULL,
        finished_ms INTEGER,
        disposition INTEGER,
        reason TEXT NOT NULL,
        title TEXT NOT NULL DEFAULT '',
        result TEXT,
        outbox INTEGER,
        boot TEXT NOT NULL DEFAULT '',
        kept_until_ms INTEGER NOT NULL DEFAULT 0,
        stage TEXT NOT NULL DEFAULT '',
        extends_to_ms INTEGER NOT NULL DEFAULT 0,
        steps_note TEXT NOT NULL DEFAULT ''
    ) STRICT
    """,
    """
    CREATE UNIQUE INDEX IF NOT EXISTS tasks_received_message
        ON tasks_received (message_key) WHERE message_key IS NOT NULL
    """,
    """
    CREATE INDEX IF NOT EXISTS tasks_received_open
        ON tasks_received (agent, peer, number) WHERE finished_ms IS NULL
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_outbox (
        peer BLOB NOT NULL,
        number INTEGER NOT NULL,
        id BLOB NOT NULL,
        kind TEXT NOT NULL,
        task_id BLOB NOT NULL,
        data BLOB NOT NULL,
        until_ms INTEGER NOT NULL,
        kept INTEGER NOT NULL,
        PRIMARY KEY (peer, number)
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_posted (
        peer BLOB NOT NULL,
        number INTEGER NOT NULL,
        id BLOB NOT NULL,
        size_bytes INTEGER NOT NULL,
        posts INTEGER NOT NULL DEFAULT 0,
        posted_ms INTEGER NOT NULL DEFAULT 0,
        again_ms INTEGER NOT NULL DEFAULT 0,
        reason TEXT NOT NULL DEFAULT '',
        PRIMARY KEY (peer, number)
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_peers (
        peer BLOB PRIMARY KEY,
        sent INTEGER NOT NULL DEFAULT 0,
        acknowledged INTEGER NOT NULL DEFAULT 0,
        expired INTEGER NOT NULL DEFAULT 0,
        refused INTEGER NOT NULL DEFAULT 0,
        queued INTEGER NOT NULL DEFAULT 0,
        queued_bytes INTEGER NOT NULL DEFAULT 0,
        received INTEGER NOT NULL DEFAULT 0,
        owed INTEGER NOT NULL DEFAULT 0,
        owed_bytes INTEGER NOT NULL DEFAULT 0,
        purged_through_ms INTEGER NOT NULL DEFAULT 0,
        epoch BLOB,
        kept_bytes INTEGER NOT NULL DEFAULT 0
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_sponsored (
        sponsor BLOB NOT NULL,
        peer BLOB NOT NULL,
        PRIMARY KEY (sponsor, peer)
    ) STRICT, WITHOUT ROWID
    """,
    """
    CREATE TABLE IF NOT EXISTS tasks_clock (
        only INTEGER PRIMARY KEY CHECK (only = 0),
        high_ms INTEGER NOT NULL
    ) STRICT
    """,
    "INSERT INTO tasks_clock VALUES (0, 0) ON CONFLICT DO NOTHING",
    *running.SCHEMA,
    # No command can read the recording of a task that is no longer stored.
    """
    CREATE TRIGGER IF NOT EXISTS task_traces_received_purged AFTER DELETE ON tasks_received
    WHEN NOT EXISTS (SELECT 1 FROM tasks_sent WHERE id = old.id)
    BEGIN DELETE FROM task_traces WHERE task_id = old.id; END
    """,
    """
    CREATE TRIGGER IF NOT EXISTS task_traces_sent_purged AFTER DELETE ON tasks_sent
    WHEN NOT EXISTS (SELECT 1 FROM tasks_received WHERE id = old.id)
    BEGIN DELETE FROM task_traces WHERE task_id = old.id; END
    """,
    *conversations.SCHEMA,
    *dropped_turns.SCHEMA,
    *early_events.SCHEMA,
    *parked.SCHEMA,
    *pauses.SCHEMA,
    *pools.SCHEMA,
    *moving.SCHEMA,
    *steps.SCHEMA,
    *marks.SCHEMA,
    *unsent.SCHEMA,
    *used_ids.SCHEMA,
)
