"""Give what a home had under an earlier release the defaults that it had there.

    migration of node.db ─▶ first start ─▶ each configuration that the node reads
    marks such a home,      notes what     gets the key `defaults` where it
    and its agents          it has         names no defaults itself

The names are in node.db, so they come along in a backup, and runtime.toml is never written.
`sandbox/rules/defaults.py` has what differs between the releases.
Release 0.3 gave less for the keys "0.1" and "0.2". Such a key keeps that meaning until it changes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, cast

from akshi_mesh.feature import each
from sandbox.agent_spec import AgentSpec
from sandbox.rules.defaults import NEW_DEFAULTS, Defaults
from sync.errors import StorageUnavailable
from sync.storage.database import Database

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config

# Returns the defaults of a thing, from its kind (such as "route"), its name and its key `defaults`.
KeptRelease = Callable[[str, str, Defaults | None], Defaults | None]
_Key = tuple[str, str]  # a kind, with the key if one is written, and a name
_Releases = dict[_Key, Defaults]
_Written = Mapping[_Key, Defaults | None]  # the key of each thing in a configuration

AGENT: Final = "agent"
TOKEN: Final = "client"  # noqa: S105 - the kind of a program with a token
_UNSTARTED: Final = ("home", "")  # of a migrated home, until its first start
_UNREAD: Final = ("keys", "")  # of a home that release 0.3 has opened, until its first start
_UNNAMED: Final = "0.1+0.3"  # release 0.3 wrote no release behind the kind
_MEANT_IN_0_3: Final[Mapping[Defaults | None, Defaults]] = {"0.1": _UNNAMED, "0.2": "0.3"}


class KeptDefaults:
    """The table `kept_defaults` of `sync.storage.migrations`, with rows such as (agent 0.2, clerk).

    The row (agent=0.2 0.3, clerk) gives the defaults of 0.3 while the key says "0.2".
    Only the rows that change are written, so each kind may have an object of its own.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._releases: Mapping[_Key, Defaults] = {
            (kind, name): cast("Defaults", release or _UNNAMED)
            for column, name in self._rows("kept_defaults", "kind, name")
            for kind, _, release in [column.partition(" ")]
        }

    def settle(self, config: Config) -> None:
        """Note what the first start after the upgrade finds, and forget keys that have changed."""
        written: dict[_Key, Defaults | None] = {}
        _with_kept(config, lambda kind, name, key: written.setdefault((kind, name), key))
        # An agent with an approval from after the migration was added by this release.
        approved = {(AGENT, name) for (name,) in self._rows("agent_modules", "agent")}
        # A start without agents may be one without the right file.
        may_lack = not config.agents
        self._store(
            self._of_names(written, approved, may_lack=may_lack)
            | self._of_keys(written, approved, may_lack=may_lack)
        )

    def _of_names(self, written: _Written, approved: set[_Key], *, may_lack: bool) -> _Releases:
        """Return the defaults for what has no key."""
        rows = {key: one for key, one in self._releases.items() if key == _thing_of(key)}
        rows.pop(_UNREAD, None)
        if (release := rows.pop(_UNSTARTED, None)) is None:
            return rows
        found = {(TOKEN, name) for (name,) in self._rows("clients", "name")} | written.keys()
        found = found | rows.keys() if may_lack else found - (approved - rows.keys())
        return dict.fromkeys(found, release)

    def _of_keys(self, written: _Written, approved: set[_Key], *, may_lack: bool) -> _Releases:
        """Return the meanings of the keys that are as they were under release 0.3."""
        rows = {key: one for key, one in self._releases.items() if key != _thing_of(key)}
        is_first = _UNREAD in self._releases
        found = {
            _key_of(*thing, key): _MEANT_IN_0_3[key]
            for thing, key in written.items()
            if key in _MEANT_IN_0_3
            and (_key_of(*thing, key) in rows or (is_first and thing not in approved))
        }
        if may_lack or not is_first:
            found |= {key: one for key, one in rows.items() if _thing_of(key) not in written}
        return found

    def apply(self, config: Config) -> Config:
        """Return `config` with the kept defaults. Any thread may call this."""
        return _with_kept(config, self.release_of) if self._releases else config

    def of_agent(self, spec: AgentSpec) -> AgentSpec:
        """Do as `apply`, for one agent."""
        return _agent(spec, self.release_of)

    def release_of(self, kind: str, name: str, key: Defaults | None = None) -> Defaults | None:
        """Return the release whose defaults something has with this key; None for today's."""
        return self._releases.get(_key_of(kind, name, key), key)

    def keep(self, kind: str, name: str, release: Defaults) -> None:
        """Give something the defaults of `release` from now on."""
        others = {key: one for key, one in self._releases.items() if _thing_of(key) != (kind, name)}
        self._store(others if release == NEW_DEFAULTS else others | {(kind, name): release})

    def forget_agent(self, name: str) -> None:
        """Let a later agent with this name have today's defaults."""
        self.keep(AGENT, name, NEW_DEFAULTS)

    def _store(self, releases: Mapping[_Key, Defaults]) -> None:
        old = _as_rows(self._releases)
        new = _as_rows(releases)
        self._releases = releases
        if old == new:
            return
        with suppress(StorageUnavailable), self._database.transaction():  # the old rows stay
            for row in sorted(old - new):
                self._database.execute("DELETE FROM kept_defaults WHERE kind = ? AND name = ?", row)
            for row in sorted(new - old):
                self._database.execute("INSERT OR IGNORE INTO kept_defaults VALUES (?, ?)", row)

    def _rows(self, table: str, columns: str) -> list[tuple[str, ...]]:
        if not self._database.has_table(table):
            return []
        return self._database.rows(f"SELECT {columns} FROM {table}")  # noqa: S608 - our own words


def _key_of(kind: str, name: str, written: Defaults | None) -> _Key:
    return f"{kind}={written}" if written else kind, name


def _thing_of(key: _Key) -> _Key:
    return key[0].partition("=")[0], key[1]


def _as_rows(releases: Mapping[_Key, Defaults]) -> set[tuple[str, str]]:
    return {
        (kind if release == _UNNAMED else f"{kind} {release}", name)
        for (kind, name), release in releases.items()
    }


def _with_kept(config: Config, kept: KeptRelease) -> Config:
    config = replace(config, agents=tuple(_agent(spec, kept) for spec in config.agents))
    for feature in each("config"):
        if hasattr(feature, "with_kept_defaults"):
            config = feature.with_kept_defaults(config, kept)
    return config


def _agent(spec: AgentSpec, kept: KeptRelease) -> AgentSpec:
    # The code of a built-in agent is today's, and relies on today's defaults.
    if spec.builtin and spec.defaults is None:
        return spec
    release = kept(AGENT, spec.name, spec.defaults)
    return spec if release == spec.defaults else replace(spec, defaults=release)
