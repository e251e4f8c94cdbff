"""Per-agent records in node.db that supplement runtime.toml and outlive the agent's removal.

    denied     the permissions that the owner revoked
    rules      the approval rules of a deployed agent that was removed; see `kept_rules.py`
    deployer   the node that deployed the agent, and the path of that code
    previous   the version that the last update or rollback replaced
    change     the version change in progress
    stopped    present while the owner has stopped the agent; a removal deletes it

One row of the kind `removed` names the agents whose tasks the next start must end. It belongs to
no agent, so that neither a purge nor a new agent of the same name deletes it.

The memory feature keeps more kinds in the same table; see its `hidden_facts.py` and `copies.py`.
The kinds `upgrade`, `upgraded` and `unlabeled` belong to `akshi_mesh/upgrade/`, and `in-force`
to `running/standing_rules.py`.

A version change writes both runtime.toml and node.db, and the node can crash in between. The change
is therefore recorded first, and after a crash runtime.toml decides the outcome:

    begin ─▶ replace runtime.toml ─▶ approve, run ─▶ finish
      └────────────── crash ──────────────┴─▶ `settle` approves the version in the file

An unreadable record raises and is never treated as empty.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any, Final, Literal

from akshi_mesh.errors import Refused
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.errors import MalformedInput
from sync.storage.database import Database
from sync.tasks.early_events import EarlyEvents
from sync.tasks.running import has_unfinished_tasks

TABLE: Final = """
CREATE TABLE IF NOT EXISTS agent_records (
    agent TEXT NOT NULL,
    kind TEXT NOT NULL,
    json TEXT NOT NULL,
    PRIMARY KEY (agent, kind)
) STRICT, WITHOUT ROWID
"""
Kind = Literal["denied", "rules", "deployer", "previous", "change", "stopped", "purged", "removed"]
_OF_PACKAGES: Final[tuple[Kind, ...]] = ("denied", "rules", "deployer", "previous")


class RecordUnreadable(Refused):
    """An agent's stored record is corrupt."""

    def __init__(self, agent: str) -> None:
        super().__init__(
            f"a row of node.db cannot be read, and may contain your decisions about {agent}",
            hint=f"akshi-node agents remove {agent} --purge",
        )


@dataclass(frozen=True, slots=True)
class AgentVersion:
    """One version of an agent's code. `cid` is the CID that the owner approved."""

    path: str
    cid: str
    version: str
    description: str


@dataclass(frozen=True, slots=True)
class VersionChange:
    """A change of an agent's code from version `old` (None for a new agent) to `new`.

    `deployer` is the node that sent the new version, or empty if this node's owner installed it.
    """

    new: AgentVersion
    old: AgentVersion | None
    deployer: str = ""


class AgentRecords:
    """Stores each agent's code versions, the node that deployed it, and its revoked permissions.

    Reads raise RecordUnreadable, and writes raise StoreError.
    """

    def __init__(self, database: Database, home: Home) -> None:
        self._database = database
        self._home = home

    def denied(self, agent: str) -> set[str]:
        """Return the permissions that a deployment may not grant to an agent with this name."""
        return set(self._read(agent, "denied") or ())

    def set_denied(self, agent: str, rights: set[str]) -> None:
        if rights != self.denied(agent):
            self._write(agent, "denied", sorted(rights))

    def rules(self, agent: str) -> dict[str, Any]:
        """Return the keys of runtime.toml that a deployed agent with this name starts with."""
        return dict(self._read(agent, "rules") or {})

    def set_rules(self, agent: str, rules: dict[str, Any]) -> None:
        if rules != self.rules(agent):
            self._write(agent, "rules", rules)

    def deployer(self, agent: str) -> tuple[str, str]:
        """Return the DID of the node that deployed the agent, and the path of the deployed code.

        Both are empty strings if the agent was not deployed by a node.
        """
        did, path = self._read(agent, "deployer") or ("", "")
        return did, self._home.package_source(path)

    def previous(self, agent: str) -> AgentVersion | None:
        return self._version(self._read(agent, "previous"))

    def forget_previous(self, agent: str) -> None:
        self._write(agent, "previous", None)

    def stopped(self) -> list[str]:
        """Return the agents that the owner has stopped."""
        rows = self._database.rows("SELECT agent FROM agent_records WHERE kind = 'stopped'")
        return [agent for (agent,) in rows]

    def set_stopped(self, agent: str, is_stopped: bool) -> None:
        if is_stopped:
            self._write(agent, "stopped", True)
        elif self._row(agent, "stopped") is not None:
            with self._database.transaction(fsync=True):
                sql = "DELETE FROM agent_records WHERE agent = ? AND kind = 'stopped'"
                self._database.execute(sql, (agent,))

    def forget_events(self, agent: str) -> None:
        """Delete a removed agent's events, which a new agent with its name must not receive."""
        with self._database.transaction(fsync=True):
            EarlyEvents(self._database).delete_of_agent(agent)

    def note_removed(self, agent: str, *, had_cleanups: bool) -> None:
        """Record that the next start must end the unfinished tasks that `agent` has now."""
        if has_unfinished_tasks(self._database, agent):
            self._write("", "removed", {agent: had_cleanups} | self.removed())

    def removed(self) -> dict[str, bool]:
        """Return each agent of `note_removed`, and whether its tasks could clean up."""
        try:
            return dict(self._read("", "removed") or {})
        except RecordUnreadable:  # no command could repair it, and the node must still start
            return {}

    def forget_removed(self) -> None:
        self._database.execute("DELETE FROM agent_records WHERE agent = '' AND kind = 'removed'")

    def has(self, agent: str) -> bool:
        """Return whether the database has a package or deployment record for `agent`."""
        return any(self._row(agent, kind) for kind in _OF_PACKAGES)

    def purged_path(self, agent: str) -> str | None:
        """Return the path of the last purged agent with this name, or None if there was none.

        The path is empty if that agent never ran.
        """
        try:
            path: str | None = self._read(agent, "purged")
        except RecordUnreadable:  # a purge is the remedy for that error, and must not meet it
            return ""
        return path

    def set_purged(self, agent: str, path: str) -> None:
        """Mark the name as purged, in the transaction that deletes the agent's rows."""
        row = (agent, json.dumps(path))
        self._database.execute("INSERT OR REPLACE INTO agent_records VALUES (?, 'purged', ?)", row)

    # --- changes of version -----------------------------------------------------------------------

    def begin(self, agent: str, change: VersionChange) -> None:
        """Record a version change before it is written to runtime.toml."""
        if change.old is None:  # a new agent, even if an older release had one of this name
            with self._database.transaction():
                sql = "DELETE FROM agent_records WHERE agent = ? AND kind IN (?, ?, ?)"
                self._database.execute(sql, (agent, "upgrade", "upgraded", "stopped"))
        # Otherwise the code is the same.
        if change.old is None or change.old.path != change.new.path:
            new = self._stored(change.new)
            old = self._stored(change.old)
            self._write(agent, "change", {"new": new, "old": old, "deployer": change.deployer})

    def finish(self, agent: str, change: VersionChange) -> None:
        """Record that the agent is running its new version."""
        deployer = [change.deployer, self._home.package_path(change.new.path)]
        with self._database.transaction(fsync=True):
            if change.old is None or change.old.path != change.new.path:
                self._write(agent, "previous", self._stored(change.old))
            self._write(agent, "deployer", deployer if change.deployer else None)
            self._end_change(agent)

    def settle(self, specs: Iterable[AgentSpec], approve: Callable[[str, str], None]) -> None:
        """Complete or discard each agent version change that was interrupted.

        `specs`, the configured agents, decide whether the old or the new version stays. `approve`
        is called with the agent's name and that version's CID.
        """
        paths = {spec.name: spec.path for spec in specs}
        for agent, change in self.changes().items():
            with self._database.transaction(fsync=True):
                if paths.get(agent) == change.new.path:
                    approve(agent, change.new.cid)
                    self.finish(agent, change)
                elif change.old is not None and paths.get(agent) == change.old.path:
                    approve(agent, change.old.cid)
                self._end_change(agent)

    def changes(self) -> dict[str, VersionChange]:
        """Return the unfinished version changes, by agent."""
        if not self._database.has_table("agent_records"):
            return {}
        found = {}
        for (agent,) in self._database.rows(
            "SELECT agent FROM agent_records WHERE kind = 'change'"
        ):
            with suppress(RecordUnreadable):  # the owner then has to approve the agent manually
                change = self._read(agent, "change")
                if change and (new := self._version(change["new"])):
                    old = self._version(change["old"])
                    found[agent] = VersionChange(new, old, change["deployer"])
        return found

    def _end_change(self, agent: str) -> None:
        sql = "DELETE FROM agent_records WHERE agent = ? AND kind = 'change'"
        self._database.execute(sql, (agent,))

    # --- rows -------------------------------------------------------------------------------------

    def unreadable(self) -> Iterator[RecordUnreadable]:
        """Yield an error for each corrupt package or deployment record."""
        if not self._database.has_table("agent_records"):
            return
        for agent, kind in self._database.rows("SELECT agent, kind FROM agent_records"):
            if kind in _OF_PACKAGES:
                try:
                    self._read(agent, kind)
                except RecordUnreadable as damage:
                    yield damage

    def _read(self, agent: str, kind: Kind) -> Any:
        """Read and validate an agent's record of type `kind`, or return None if it has none."""
        data = self._row(agent, kind)
        if data is None or data == "null":
            return None
        try:
            value = json.loads(data)
            if is_valid_record(kind, value):
                return value
        except (ValueError, RecursionError, MalformedInput) as failure:
            raise RecordUnreadable(agent) from failure
        raise RecordUnreadable(agent)

    def _row(self, agent: str, kind: Kind) -> str | None:
        if not self._database.has_table("agent_records"):
            return None
        sql = "SELECT json FROM agent_records WHERE agent = ? AND kind = ?"
        found: str | None = self._database.value(sql, (agent, kind))
        return found

    def _write(self, agent: str, kind: Kind, value: object) -> None:
        row = (agent, kind, json.dumps(value))
        with self._database.transaction(fsync=True):
            self._database.execute("INSERT OR REPLACE INTO agent_records VALUES (?, ?, ?)", row)

    def _stored(self, version: AgentVersion | None) -> dict[str, str] | None:
        if version is None:
            return None
        return asdict(version) | {"path": self._home.package_path(version.path)}

    def _version(self, stored: dict[str, str] | None) -> AgentVersion | None:
        if stored is None:
            return None
        return AgentVersion(**stored | {"path": self._home.package_source(stored["path"])})


def is_valid_record(kind: Kind, value: object) -> bool:
    """Return whether `value` is a valid `kind` record. A bad permission raises MalformedInput."""
    from akshi_mesh.features.agents.packages.denials import is_deniable_permission

    match kind, value:
        case "denied", list(rights):
            return all(isinstance(right, str) and is_deniable_permission(right) for right in rights)
        case "rules", dict(rules):
            return rules.keys() <= {"approval", "labels"}
        case "removed", dict(agents):
            return all(isinstance(had_cleanups, bool) for had_cleanups in agents.values())
        case ("deployer", [str(), str()]) | ("purged", str()):
            return True
        case "previous", {
            "path": str(),
            "cid": str(),
            "version": str(),
            "description": str(),
            **rest,
        }:
            return not rest
        case "change", {"new": new, "old": old, "deployer": str()}:
            return is_valid_record("previous", new) and (
                old is None or is_valid_record("previous", old)
            )
    return False
