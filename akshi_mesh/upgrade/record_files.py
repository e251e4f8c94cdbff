"""Import the agent records that release 0.2 kept as packages/AGENT/KIND.json.

A file that cannot be read may hold permissions that the owner revoked, so it must not count as
empty. It gets a row that is unreadable too, and each start tries the file again.
"""

import json
from typing import Final

from akshi_mesh.features.agents.packages.records import TABLE, Kind, is_valid_record
from akshi_mesh.process.home import Home
from sandbox.errors import MalformedInput
from sandbox.rules.names import NAME_PATTERN
from sync.storage.database import Database

_KINDS: Final[tuple[Kind, ...]] = ("denied", "deployer", "previous")
_UNREADABLE: Final = ""  # not JSON


def import_all(home: Home, database: Database) -> list[str]:
    """Import each file that has no row, in the caller's transaction. Return the notes."""
    database.execute(TABLE)
    for kind in _KINDS:
        for file in home.packages_path.glob(f"*/{kind}.json"):
            if NAME_PATTERN.fullmatch(file.parent.name):
                sql = "INSERT OR IGNORE INTO agent_records VALUES (?, ?, ?)"
                database.execute(sql, (file.parent.name, kind, _UNREADABLE))
    return retry_unreadable(home, database)


def retry_unreadable(home: Home, database: Database) -> list[str]:
    """Fill each unreadable row from its file. Return a note for each file that is still corrupt."""
    notes = []
    sql = "SELECT agent, kind FROM agent_records WHERE json = ?"
    for agent, kind in database.rows(sql, (_UNREADABLE,)):
        file = home.packages_path / agent / f"{kind}.json"
        try:
            value = json.loads(file.read_bytes())
            is_valid = is_valid_record(kind, value)
        except FileNotFoundError:  # the owner has discarded it
            value = None
            is_valid = True
        except OSError, ValueError, RecursionError, MalformedInput:
            is_valid = False
        if is_valid:
            with database.transaction(fsync=True):
                sql = "UPDATE agent_records SET json = ? WHERE agent = ? AND kind = ?"
                database.execute(sql, (json.dumps(value), agent, kind))
        else:
            notes.append(
                f"{file} cannot be read; restore an intact copy, or delete it to discard its "
                "contents, and restart the node"
            )
    return notes
