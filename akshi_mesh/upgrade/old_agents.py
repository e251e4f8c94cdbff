"""Record what the upgrade must know about each agent of an old home.

The records are rows of `agent_records`, so adding a new agent of the same name deletes them. Their
kind is `upgrade` until the agent's file is upgraded, and `upgraded` from then on.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from akshi_mesh.features.agents.packages.records import TABLE, AgentRecords, RecordUnreadable
from akshi_mesh.process.home import Home
from akshi_mesh.upgrade.marks import Marks, named_tables
from sync.storage.database import Database


@dataclass(frozen=True, slots=True)
class OldAgent:
    """An agent as release 0.11 saw it.

    Attributes:
        release: The release whose defaults it has without a `defaults` key, if an old one.
        meanings: The values of its `defaults` key that mean another release.
        settings: Its `SETTING_MARKS`.
        had_edition: The file has `edition`. This outlives the key, in case step 2 is repeated.
        is_deployed: Another node sent its code.
        wasm_features: The optional features that its component used, or None if that is unknown.
    """

    release: str | None = None
    meanings: dict[str, str] = field(default_factory=dict)
    settings: list[str] = field(default_factory=list)
    had_edition: bool = False
    is_deployed: bool = False
    wasm_features: list[str] | None = None

    def defaults(self, table: Mapping[str, Any]) -> str | None:
        """Return the release whose defaults the agent with the settings `table` had."""
        if "defaults" in table:
            written = str(table["defaults"])
            return self.meanings.get(written, written)
        return None if "builtin" in table else self.release


def record(
    home: Home, database: Database, marks: Marks, documents: Sequence[Mapping[str, Any]]
) -> None:
    """Store a record for each agent that has run, or that one of these parsed files has."""
    database.execute(TABLE)
    records = AgentRecords(database, home)
    tables = {
        table["name"]: table
        for document in reversed(documents)
        for table in named_tables(document, "agents")
    }
    for name in sorted(marks.approved | tables.keys()):
        table = tables.get(name, {})
        agent = OldAgent(
            # The key overrides the mark, and must still do so once step 2 has removed the key.
            release=None if "defaults" in table else marks.release_of("agent", name),
            meanings=marks.meanings(name),
            settings=marks.settings_of(name),
            had_edition="edition" in table,
            is_deployed=is_deployed(records, name),
            wasm_features=_features_used(database, marks, name),
        )
        sql = "INSERT OR REPLACE INTO agent_records VALUES (?, 'upgrade', ?)"
        database.execute(sql, (name, json.dumps(asdict(agent))))


def load(database: Database, *, with_upgraded: bool = False) -> dict[str, OldAgent]:
    """Return the agents whose settings have not been upgraded yet, or all old agents, by name."""
    sql = "SELECT agent, json FROM agent_records WHERE kind = 'upgrade' OR kind = 'upgraded' AND ?"
    rows = database.rows(sql, (with_upgraded,))
    return {name: OldAgent(**json.loads(text)) for name, text in rows}


def mark_upgraded(database: Database, names: Collection[str]) -> None:
    if not names:
        return
    sql = "UPDATE OR REPLACE agent_records SET kind = 'upgraded' WHERE agent = ? AND kind = ?"
    with database.transaction(fsync=True):
        for name in names:
            database.execute(sql, (name, "upgrade"))


def is_deployed(records: AgentRecords, name: str) -> bool:
    change = records.changes().get(name)
    try:
        return bool(records.deployer(name)[0] or (change and change.deployer))
    except RecordUnreadable:
        return True  # so that its limits are not raised


def _features_used(database: Database, marks: Marks, name: str) -> list[str] | None:
    # Releases since 0.3 write a row when they start a component that needs a feature.
    if marks.home_release or name not in marks.approved or not database.has_table("agent_features"):
        return None
    names: str | None = database.value("SELECT names FROM agent_features WHERE agent = ?", (name,))
    return (names or "").split()
