"""Table definitions for `running/`, kept separate so that commands need not import that package."""

from typing import Final

CODE_TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS agent_codes (agent TEXT PRIMARY KEY, code TEXT NOT NULL) STRICT",
    "CREATE TABLE IF NOT EXISTS task_codes (task_id BLOB PRIMARY KEY, code TEXT NOT NULL) STRICT",
    # The databases and mounts that each version had when it was last current, as a JSON list.
    """
CREATE TABLE IF NOT EXISTS code_grants (
    agent TEXT NOT NULL,
    code TEXT NOT NULL,
    grants TEXT NOT NULL,
    PRIMARY KEY (agent, code)
) STRICT
""",
)
REQUESTS: Final = """
    CREATE TABLE IF NOT EXISTS task_cancel_requests (
        task_id BLOB PRIMARY KEY,
        request TEXT NOT NULL
    ) STRICT, WITHOUT ROWID
"""
