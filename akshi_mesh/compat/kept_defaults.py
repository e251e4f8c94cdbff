"""Preserve the defaults of agents, routes and tokens that an earlier release created.

The node.db migration marks the home and its agents. The first start then records the names of
everything that is configured. From then on, those items get an implicit `defaults` key whenever the
configuration is loaded, unless they have an explicit one.

The names are stored in node.db, so backups include them and runtime.toml is never modified.
`sandbox/rules/defaults.py` lists the differences between releases.

Release 0.3 restored fewer old defaults for the values "0.1" and "0.2". A key written under 0.3
keeps that meaning until it is changed.

Releases 0.5 and 0.6 each changed HTTP responses, and 0.10 changed journal entries, for every value
of `defaults`, so those changes are recorded separately. An agent that predates one gets the
implicit setting in `_OLD_SETTINGS`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, cast

from akshi_mesh.feature import each
from sandbox.agent_spec import AgentSpec
from sandbox.rules.defaults import NEW_DEFAULTS, Defaults
from sync.errors import StorageUnavailable
from sync.storage.database import Database
from sync.storage.migrations import DECODED_GZIP, SEVEN_FIELDS, SMALL_RESPONSES

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config

# Maps an item's kind (such as "route"), name and explicit `defaults` key to its defaults.
KeptRelease = Callable[[str, str, Defaults | None], Defaults | None]
_Key = tuple[str, str]  # ("kind" or "kind=explicit value", name)
_Releases = dict[_Key, Defaults]
_Written = Mapping[_Key, Defaults | None]  # the explicit `defaults` key of each item

AGENT: Final = "agent"
TOKEN: Final = "client"  # noqa: S105  # the kind for API clients
_UNSTARTED: Final = ("home", "")  # marks a migrated home until its first start
_UNREAD: Final = ("keys", "")  # marks a home from release 0.3 until its first start
_UNNAMED: Final = "0.1+0.3"  # the meaning of rows from 0.3, which have no release after the kind
_MEANT_IN_0_3: Final[Mapping[Defaults | None, Defaults]] = {"0.1": _UNNAMED, "0.2": "0.3"}
# Maps the mark that a migration puts on an agent to a field of `AgentSpec` and its old value.
_OLD_SETTINGS: Final[Mapping[str, tuple[str, Any]]] = {
    SMALL_RESPONSES: ("large_responses", False),
    DECODED_GZIP: ("decode_gzip_files", True),
    SEVEN_FIELDS: ("entry_fields", 7),
}


class KeptDefaults:
    """Records which agents, model routes and tokens keep an older release's default settings.

    In the `kept_defaults` table, the row ("agent 0.2", "clerk") gives the agent clerk the defaults
    of release 0.2. The row ("agent=0.2 0.3", "clerk") gives it those of 0.3 for as long as its
    configuration says `defaults = "0.2"`. Only changed rows are written, so separate instances can
    manage separate kinds of item.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        rows = self._rows("kept_defaults", "kind, name")
        # Pairs of a mark and an agent. The empty name marks a migrated home until its first start.
        self._marks = {(kind, name) for kind, name in rows if kind in _OLD_SETTINGS}
        self._releases: Mapping[_Key, Defaults] = {
            (kind, name): cast("Defaults", release or _UNNAMED)
            for column, name in rows
            if column not in _OLD_SETTINGS
            for kind, _, release in [column.partition(" ")]
        }

    def settle(self, config: Config) -> None:
        """Record which configured items, such as agents, keep an older release's default settings.

        Items are recorded on the first start after an upgrade. Stale records are dropped.
        """
        written: dict[_Key, Defaults | None] = {}
        _with_kept(config, lambda kind, name, key: written.setdefault((kind, name), key))
        # An agent with an approval from after the migration was added by this release.
        approved = {(AGENT, name) for (name,) in self._rows("agent_modules", "agent")}
        # A start without agents may have used the wrong file, so keep rows for missing items.
        may_lack = not config.agents
        self._store(
            self._of_names(written, approved, may_lack=may_lack)
            | self._of_keys(written, approved, may_lack=may_lack)
        )
        for mark in _OLD_SETTINGS:
            marked = {name for kind, name in self._marks if kind == mark}
            if "" in marked:
                added_since = {name for _, name in approved} - marked
                configured = {spec.name for spec in config.agents} - added_since
                names = marked - {""} if may_lack else configured
                others = {row for row in self._marks if row[0] != mark}
                self._store_marks(others | {(mark, name) for name in names})

    def _of_names(self, written: _Written, approved: set[_Key], *, may_lack: bool) -> _Releases:
        """Return the older release whose default settings each agent, model route or token keeps.

        The result is keyed by (kind, name), and applies to items without a `defaults` setting.

        Args:
            written: Maps each configured item to its `defaults` setting, or to None.
            approved: The agents whose code was approved after the upgrade.
            may_lack: Whether the configuration may be incomplete, so that records of items missing
                from it must be kept.
        """
        rows = {key: defaults for key, defaults in self._releases.items() if key == _item_of(key)}
        rows.pop(_UNREAD, None)
        if (release := rows.pop(_UNSTARTED, None)) is None:
            return rows
        found = {(TOKEN, name) for (name,) in self._rows("clients", "name")} | written.keys()
        found = found | rows.keys() if may_lack else found - (approved - rows.keys())
        return dict.fromkeys(found, release)

    def _of_keys(self, written: _Written, approved: set[_Key], *, may_lack: bool) -> _Releases:
        """Return the items whose `defaults` setting must be interpreted as release 0.3 did.

        In release 0.3, the values "0.1" and "0.2" selected different defaults than they do now. The
        result maps each such item to the defaults that it had then, which it keeps until the
        setting is edited. See `_of_names` for the arguments.
        """
        rows = {key: defaults for key, defaults in self._releases.items() if key != _item_of(key)}
        is_first = _UNREAD in self._releases
        found = {
            _key_of(*thing, key): _MEANT_IN_0_3[key]
            for thing, key in written.items()
            if key in _MEANT_IN_0_3
            and (_key_of(*thing, key) in rows or (is_first and thing not in approved))
        }
        if may_lack or not is_first:
            found |= {
                key: defaults for key, defaults in rows.items() if _item_of(key) not in written
            }
        return found

    def apply(self, config: Config) -> Config:
        """Return `config` with old defaults applied to agents and routes from older releases."""
        if self._marks:
            config = replace(config, agents=tuple(map(self._with_old_settings, config.agents)))
        return _with_kept(config, self.release_of) if self._releases else config

    def of_agent(self, spec: AgentSpec) -> AgentSpec:
        """Return `spec`, with `defaults` set to an older release if the agent is pinned to one."""
        return _agent(self._with_old_settings(spec), self.release_of)

    def _with_old_settings(self, spec: AgentSpec) -> AgentSpec:
        for mark, (key, value) in _OLD_SETTINGS.items():
            is_old = (mark, spec.name) in self._marks and not spec.ships_with_node
            has_effect = mark != SEVEN_FIELDS or spec.gets_entry_objects
            if is_old and has_effect and getattr(spec, key) is None:
                spec = replace(spec, **{key: value})
        return spec

    def release_of(self, kind: str, name: str, key: Defaults | None = None) -> Defaults | None:
        """Return the release whose default settings an agent, model route or token uses.

        None means the current release. `key` is the item's explicit `defaults` setting, if any.
        """
        return self._releases.get(_key_of(kind, name, key), key)

    def keep(self, kind: str, name: str, release: Defaults) -> None:
        """Record that the agent, model route or token `name` uses the defaults of `release`."""
        others = {
            key: defaults
            for key, defaults in self._releases.items()
            if _item_of(key) != (kind, name)
        }
        self._store(others if release == NEW_DEFAULTS else others | {(kind, name): release})

    def forget_agent(self, name: str) -> None:
        """Forget an agent's old defaults, so that a new agent of that name gets current ones."""
        self.keep(AGENT, name, NEW_DEFAULTS)
        self._store_marks({row for row in self._marks if row[1] != name})

    def _store(self, releases: Mapping[_Key, Defaults]) -> None:
        self._replace_rows(_as_rows(self._releases), _as_rows(releases))
        self._releases = releases

    def _store_marks(self, marks: set[tuple[str, str]]) -> None:
        self._replace_rows(self._marks, marks)
        self._marks = marks

    def _replace_rows(self, old: set[tuple[str, str]], new: set[tuple[str, str]]) -> None:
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
        # The names are constants.
        return self._database.rows(f"SELECT {columns} FROM {table}")  # noqa: S608


def old_settings(spec: AgentSpec) -> dict[str, Any]:
    """Return the agent's settings that have an earlier release's value, apart from `defaults`."""
    return {key: value for key, value in _OLD_SETTINGS.values() if getattr(spec, key) == value}


def _key_of(kind: str, name: str, written: Defaults | None) -> _Key:
    return f"{kind}={written}" if written else kind, name


def _item_of(key: _Key) -> _Key:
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
    # Built-in agents are upgraded with the node and rely on the current defaults.
    if spec.builtin and spec.defaults is None:
        return spec
    release = kept(AGENT, spec.name, spec.defaults)
    return spec if release == spec.defaults else replace(spec, defaults=release)
