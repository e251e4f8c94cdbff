"""Keep in node.db what the node knows of an agent beside runtime.toml, also after its removal.

    denied     the rights that its owner has taken from it
    deployer   the node that has deployed it, and the place of that code
    previous   the version that the last update or rollback has replaced
    change     the version that it is being changed to

A change of version writes both runtime.toml and node.db, and a crash may fall between them. So the
change is stored first, and the file decides:

    begin ─▶ replace runtime.toml ─▶ approve, run ─▶ finish
      └────────────── crash ──────────────┴─▶ `settle` approves the version that the file names

Release 0.2 kept the first three as packages/AGENT/KIND.json. Such a file counts while there is no
row, and stays for a downgrade. A record that cannot be read raises; it never counts as empty.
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
    """A record of an agent is damaged, so nobody knows what it has said."""

    def __init__(self, agent: str, file: Path | None) -> None:
        mend = "put an intact copy there, or delete it to forget what it said"
        super().__init__(
            f"{file or 'a row of node.db'} cannot be read, and may hold your decisions on {agent}",
            hint=mend if file else f"akshi-node agents remove {agent} --purge",
        )


@dataclass(frozen=True, slots=True)
class AgentVersion:
    """The code of an agent at one time; `cid` is what its owner has approved."""

    path: str
    cid: str
    version: str
    description: str


@dataclass(frozen=True, slots=True)
class VersionChange:
    """An agent goes from `old`, if it had code, to `new`; without `deployer`, by its owner."""

    new: AgentVersion
    old: AgentVersion | None
    deployer: str = ""


class AgentRecords:
    """The records of all agents. Readers raise RecordUnreadable, and writers StoreError."""

    def __init__(self, database: Database, home: Home) -> None:
        self._database = database
        self._home = home

    def denied(self, agent: str) -> set[str]:
        """Return the rights that no deployment may give to an agent with this name."""
        return set(self._read(agent, "denied") or ())

    def set_denied(self, agent: str, rights: set[str]) -> None:
        if rights != self.denied(agent):
            self._write(agent, "denied", sorted(rights))

    def deployer(self, agent: str) -> tuple[str, str]:
        """Return the DID that has deployed the last code and its path, or two empty texts."""
        did, path = self._read(agent, "deployer") or ("", "")
        return did, self._home.package_source(path)

    def previous(self, agent: str) -> AgentVersion | None:
        return self._version(self._read(agent, "previous"))

    def forget_previous(self, agent: str) -> None:
        self._write(agent, "previous", None)

    def has(self, agent: str) -> bool:
        """Return True unless the agent is unknown or purged."""
        return any(self._row(agent, kind) for kind in _IN_FILES)

    def purge(self, agent: str) -> None:
        """Delete the rows of an agent. The caller has deleted its folder."""
        with self._database.transaction(fsync=True):
            self._database.execute("DELETE FROM agent_records WHERE agent = ?", (agent,))

    # --- changes of version -----------------------------------------------------------------------

    def begin(self, agent: str, change: VersionChange) -> None:
        """Store a change before runtime.toml has it."""
        if change.old is None or change.old.path != change.new.path:  # else both are the same code
            new = self._stored(change.new)
            old = self._stored(change.old)
            self._write(agent, "change", {"new": new, "old": old, "deployer": change.deployer})

    def finish(self, agent: str, change: VersionChange) -> None:
        """Store that the agent runs its new version."""
        deployer = [change.deployer, self._home.package_path(change.new.path)]
        with self._database.transaction(fsync=True):
            if change.old is None or change.old.path != change.new.path:
                self._write(agent, "previous", self._stored(change.old))
            self._write(agent, "deployer", deployer if change.deployer else None)
            self._end_change(agent)

    def settle(self, specs: Iterable[AgentSpec], approve: Callable[[str, str], None]) -> None:
        """Finish or drop each interrupted change, and `approve` the version that `specs` name."""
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
        """Return the changes that have begun and not ended, by agent."""
        if not self._database.has_table("agent_records"):
            return {}
        found = {}
        for (agent,) in self._database.rows(
            "SELECT agent FROM agent_records WHERE kind = 'change'"
        ):
            with suppress(RecordUnreadable):  # then its owner is asked to approve the agent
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
        """Copy each file that has no row and can be read."""
        with self._database.transaction():
            for agent, kind in self._only_in_files():
                with suppress(RecordUnreadable):  # `unreadable` names it
                    self._write(agent, kind, self._read(agent, kind))

    def unreadable(self) -> Iterator[RecordUnreadable]:
        """Yield the error for each file that counts and cannot be read."""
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
        """Return the checked value of a record; None if there is none."""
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
        """Store a value. None has a row, too, which overrides a file."""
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
    """Return the files of one kind that release 0.2 has written."""
    found = home.packages_path.glob(f"*/{kind}.json")
    return sorted(path for path in found if NAME_PATTERN.fullmatch(path.parent.name))


def _is_valid(kind: Kind, value: object) -> bool:
    """Return True if `value` has the form of its kind. Raises MalformedInput for a wrong right."""
    from akshi_mesh.features.agents.packages.denials import is_spelled

    match kind, value:
        case "denied", list(rights):
            return all(isinstance(one, str) and is_spelled(one) for one in rights)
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
