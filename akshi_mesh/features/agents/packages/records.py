"""Per-agent records in node.db that supplement runtime.toml and outlive the agent's removal.

    denied     the permissions that the owner revoked
    deployer   the node that deployed the agent, and the path of that code
    previous   the version that the last update or rollback replaced
    change     the version change in progress

The memory feature keeps more kinds in the same table; see its `hidden_facts.py` and `copies.py`.

A version change writes both runtime.toml and node.db, and the node can crash in between. The change
is therefore recorded first, and after a crash runtime.toml decides the outcome:

    begin ─▶ replace runtime.toml ─▶ approve, run ─▶ finish
      └────────────── crash ──────────────┴─▶ `settle` approves the version in the file

Release 0.2 stored the first three as packages/AGENT/KIND.json. Such a file is used if there is no
row, and is kept for downgrades. An unreadable record raises and is never treated as empty.
"""

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, Literal

from akshi_mesh.errors import Refused
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.errors import MalformedInput
from sandbox.rules.names import NAME_PATTERN
from sync.storage.database import Database

TABLE: Final = """
CREATE TABLE IF NOT EXISTS agent_records (
    agent TEXT NOT NULL,
    kind TEXT NOT NULL,
    json TEXT NOT NULL,
    PRIMARY KEY (agent, kind)
) STRICT, WITHOUT ROWID
"""
Kind = Literal["denied", "deployer", "previous", "change"]
_IN_FILES: Final[tuple[Kind, ...]] = ("denied", "deployer", "previous")


class RecordUnreadable(Refused):
    """An agent's stored record is corrupt."""

    def __init__(self, agent: str, file: Path | None) -> None:
        fix = "restore an intact copy of the file, or delete it to discard its contents"
        super().__init__(
            f"{file or 'a row of node.db'} cannot be read, and may contain your decisions "
            f"about {agent}",
            hint=fix if file else f"akshi-node agents remove {agent} --purge",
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

    def has(self, agent: str) -> bool:
        """Return whether the database has a package or deployment record for `agent`."""
        return any(self._row(agent, kind) for kind in _IN_FILES)

    def purge(self, agent: str) -> None:
        """Delete an agent's rows. The caller must already have deleted its package directory."""
        with self._database.transaction(fsync=True):
            self._database.execute("DELETE FROM agent_records WHERE agent = ?", (agent,))

    # --- changes of version -----------------------------------------------------------------------

    def begin(self, agent: str, change: VersionChange) -> None:
        """Record a version change before it is written to runtime.toml."""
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

    # --- the files of release 0.2 -----------------------------------------------------------------

    def import_files(self) -> None:
        """Copy the agent records that release 0.2 kept in files into the database.

        Files that are unreadable or already imported are skipped.
        """
        with self._database.transaction():
            for agent, kind in self._only_in_files():
                with suppress(RecordUnreadable):  # reported by `unreadable`
                    self._write(agent, kind, self._read(agent, kind))

    def unreadable(self) -> Iterator[RecordUnreadable]:
        """Yield an error for each unreadable, not yet imported record file from release 0.2."""
        for agent, kind in self._only_in_files():
            try:
                self._read(agent, kind)
            except RecordUnreadable as damage:
                yield damage

    def _only_in_files(self) -> list[tuple[str, Kind]]:
        return [
            (path.parent.name, kind)
            for kind in _IN_FILES
            for path in _files(self._home, kind)
            if self._row(path.parent.name, kind) is None
        ]

    # --- rows -------------------------------------------------------------------------------------

    def _read(self, agent: str, kind: Kind) -> Any:
        """Read and validate an agent's record of type `kind`, or return None if it has none."""
        data: str | bytes | None = self._row(agent, kind)
        file = None
        try:
            if data is None:
                file = self._home.packages_path / agent / f"{kind}.json"
                data = file.read_bytes()
            elif data == "null":
                return None
            value = json.loads(data)
            if _is_valid(kind, value):
                return value
        except FileNotFoundError:
            return None
        except (OSError, ValueError, RecursionError, MalformedInput) as failure:
            raise RecordUnreadable(agent, file) from failure
        raise RecordUnreadable(agent, file)

    def _row(self, agent: str, kind: Kind) -> str | None:
        if not self._database.has_table("agent_records"):
            return None
        sql = "SELECT json FROM agent_records WHERE agent = ? AND kind = ?"
        found: str | None = self._database.value(sql, (agent, kind))
        return found

    def _write(self, agent: str, kind: Kind, value: object) -> None:
        """Store `value` as an agent's record of type `kind`.

        A `value` of None is stored too. Otherwise `_read` would fall back to the file in which
        release 0.2 kept this record.
        """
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


def _files(home: Home, kind: Kind) -> list[Path]:
    """Return the record files of one kind that were written by release 0.2."""
    found = home.packages_path.glob(f"*/{kind}.json")
    return sorted(path for path in found if NAME_PATTERN.fullmatch(path.parent.name))


def _is_valid(kind: Kind, value: object) -> bool:
    """Return whether `value` is a valid `kind` record. A bad permission raises MalformedInput."""
    from akshi_mesh.features.agents.packages.denials import is_deniable_permission

    match kind, value:
        case "denied", list(rights):
            return all(isinstance(right, str) and is_deniable_permission(right) for right in rights)
        case "deployer", [str(), str()]:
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
            return _is_valid("previous", new) and (old is None or _is_valid("previous", old))
    return False
