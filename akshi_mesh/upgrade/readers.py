"""Replace the retired setting `writes = "shared"` with the stored flag of a read-only journal."""

from collections.abc import Sequence
from typing import Any

from akshi_mesh.features.journal.tables import TABLES
from akshi_mesh.upgrade.marks import named_tables
from sync.journal.tables.differences import DifferenceTable
from sync.journal.terms import Mark
from sync.storage.database import Database


def keep_refusing(database: Database, documents: Sequence[dict[str, Any]]) -> list[str]:
    """Keep refusing the writes that are refused now, in the caller's transaction. Return notes.

    The flag has an effect only while every peer marks the journal read-only, as the setting had.
    """
    journals = {
        table["name"]
        for document in documents
        for table in named_tables(document, "journals")
        if table.get("writes") == "shared"
    }
    if not journals:
        return []
    for statement in TABLES:
        database.execute(statement)
    table = DifferenceTable(database)
    notes = []
    for journal in sorted(journals):
        marking = table.peers_marking(journal, Mark.READ_ONLY)
        for peer in marking:
            table.accept_read_only(peer, journal)
        if not marking:
            notes.append(f"journal {journal}: is writable, and a later demotion stops no append")
    return notes
