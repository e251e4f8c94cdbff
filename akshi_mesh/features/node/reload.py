"""Compare the running configuration with runtime.toml, and apply the difference.

    runtime.toml ── invalid, or needs a restart ──▶ rejected, nothing is applied
        └─ valid ──▶ audited ──▶ applied in one event loop step ──▶ new agents start

Running tasks finish under the old configuration, but `gate.decide` denies revoked permissions.
"""

import re
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.config.model import Config
from akshi_mesh.config.stale_rules import stale_rules
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.feature import each
from akshi_mesh.features.node.operations import ConfigChange, Reloaded
from akshi_mesh.process.config_change import delete_stale_rules
from akshi_mesh.storage.audit_log import AuditLog
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable
from sandbox.rules.labels import LabelRules
from sandbox.rules.secrets import SecretSource

log = structlog.get_logger()

Texts = tuple[str, ...]
# Sections and settings that can change without a restart. The others configure services that are
# set up once, such as listeners and logging. Agents, journals, peers, MCP servers and secrets can
# always change.
CHANGES_LIVE: Final = frozenset(
    {
        "[mesh] relay",
        "[mesh] metered",
        "[mesh] brokers",
        "[mesh] reachable",
        "[discovery] lan",
        "[identity]",
        "[audit]",
        "[backups]",
        "[approval]",
        "[spend]",
        "[router]",
        "[proxy]",
        "[risk]",
        "[deploy]",
        "[dashboard]",
        "[notify]",
    }
)


@dataclass(eq=False, repr=False)
class ConfigReload:
    """Applies runtime.toml to the running node, either completely or not at all."""

    read: Callable[[], Config]  # reads the file; blocking
    running: Callable[[], Config]  # returns the active configuration
    check: Callable[[Config], None]  # raises Denied if the node cannot use the configuration
    apply: Callable[[Config], Awaitable[None]]  # activates a configuration
    audit: AuditLog
    dids: Callable[[], Mapping[str, str]] = dict  # see `dids_by_name`
    _one_at_a_time: trio.Lock = field(default_factory=trio.Lock, init=False)

    async def run(self) -> Reloaded:
        """Apply runtime.toml, and return the changes.

        Raises:
            BadRequest: The file is missing or invalid.
            Denied: A change requires a restart, or the file lists an untrusted peer.
            AuditUnavailable: The changes could not be written to the audit log.
        """
        async with self._one_at_a_time:
            before = self.running()
            after, found = await self._applicable(before)
            rule_notes = []
            if after.source is not None:
                path = Path(after.source)
                stale = stale_rules(before.agents, after.agents, self.dids())
                rule_notes = await trio.to_thread.run_sync(delete_stale_rules, path, stale)
            if rule_notes:
                after, found = await self._applicable(before)
            self._record(found)
            await self.apply(after)
            log.info("config.reloaded", changes=len(found))
            return Reloaded(tuple(found), (*rule_notes, *map(str, after.notes)))

    async def _applicable(self, before: Config) -> tuple[Config, list[ConfigChange]]:
        """Return the file's configuration and its changes. Raises BadRequest or Denied."""
        after = await self._file()
        found = changes(before, after)
        late = [f"{change.subject} {change.setting}" for change in found if _needs_restart(change)]
        if late:
            why = f"{', '.join(late)} can only change when the node starts"
            raise Denied(
                f"could not reload, so nothing has changed: {why}", hint="akshi-node restart"
            )
        self.check(after)
        return after, found

    async def checked(self) -> Config:
        """Read and validate runtime.toml without applying it. Raises BadRequest or Denied."""
        config = await self._file()
        self.check(config)
        return config

    async def _file(self) -> Config:
        source = self.running().source
        config = await trio.to_thread.run_sync(self._read)
        if source is not None and config.source is None:
            raise BadRequest(
                f"could not read the configuration, so nothing has changed: {source}: no such file"
            )
        return config

    async def on_signal(self) -> None:
        """Reload in response to SIGHUP, logging a rejection instead of raising it."""
        try:
            await self.run()
        except (OperatorError, AuditUnavailable) as refusal:
            log.error("config.refused", why=str(refusal), hint=refusal.hint)

    def _read(self) -> Config:
        try:
            return self.read()
        except UsageError as wrong:
            why = f"nothing has changed: {wrong}"
            raise BadRequest(why, hint="akshi-node config check") from wrong

    def _record(self, found: Collection[ConfigChange]) -> None:
        for change in found:
            facts = {
                "setting": change.setting,
                "lost": " ".join(change.lost),
                "gained": " ".join(change.gained),
            }
            self.audit.note(
                AuditEvent.CONFIG,
                subject=change.subject,
                code=change.how,
                facts=[(name, text) for name, text in facts.items() if text],
            )


def _needs_restart(change: ConfigChange) -> bool:
    names = {change.subject, f"{change.subject} {change.setting}"}
    return change.subject.startswith("[") and names.isdisjoint(CHANGES_LIVE)


def changes(before: Config, after: Config) -> list[ConfigChange]:
    """Return the differences between two configurations. They never include secret values."""
    old_subjects = _subjects(before)
    are = _subjects(after)
    found: list[ConfigChange] = []
    for subject in dict.fromkeys((*old_subjects, *are)):
        old = old_subjects.get(subject)
        new = are.get(subject)
        if new is None:
            rights = (old or {}).get("capabilities", ())
            found.append(ConfigChange(subject, "removed", "", rights, ()))
        elif old is None:
            rights = new.get("capabilities", ())
            found.append(ConfigChange(subject, "added", "", (), rights))
        else:
            found += _changed(subject, old, new)
    return found


# These fields are not keys in runtime.toml. Each records whether another setting was given
# explicitly, and maps to that setting's key and the field value that means "given".
_WRITTEN_IF: Mapping[str, tuple[str, str]] = {
    "has_workers": ("workers", "true"),
    "renews_fuel": ("fuel", "false"),
    "renews_clock": ("wall_clock_s", "false"),
    "renews_timeout": ("timeout_s", "false"),
}


def _changed(
    subject: str, old: Mapping[str, Texts], new: Mapping[str, Texts]
) -> Iterator[ConfigChange]:
    for setting in dict.fromkeys((*old, *new)):
        was = old.get(setting, ())
        is_now = new.get(setting, ())
        if setting in _WRITTEN_IF:
            key, written = _WRITTEN_IF[setting]
            if was != is_now and old[key] == new[key]:
                lost, gained = ((), new[key]) if is_now == (written,) else (old[key], ())
                yield ConfigChange(subject, "changed", key, lost, gained)
        elif was != is_now and (subject, setting) == ("[notify]", "webhook"):
            yield ConfigChange(subject, "changed", setting, (), ())  # its path is often a secret
        elif was != is_now:
            lost = tuple(_without_key(text) for text in was if text not in is_now)
            gained = tuple(_without_key(text) for text in is_now if text not in was)
            yield ConfigChange(subject, "changed", setting, lost, gained)


def _without_key(text: str) -> str:
    """Hide a route's `plain_key`, because changes are audited and audit bundles are shared."""
    return re.sub(r", plain_key \S+", ", plain_key (hidden)", text)


def _subjects(config: Config) -> dict[str, dict[str, Texts]]:
    """Flatten `config` to {subject: {setting: values}}, for comparison."""
    found = {f"[{name}]": _settings(section, but=("peers",)) for name, section in _sections(config)}
    found["[risk]"] = {
        name: (f"{tier.value} {weight}",) for name, tier, weight in config.risks.items()
    }
    for peer in config.mesh.peers:
        found[f"peer {peer.peer}"] = {"address": _texts(peer.address)}
    for journal in config.journals:
        found[f"journal {journal.name}"] = _settings(journal)
    for spec in config.agents:
        agent = found[f"agent {spec.name}"] = _settings(spec, but=("mcp_servers", "labels"))
        agent["labels"] = ("on",) if spec.labels else ()
        lists = _settings(spec.labels or LabelRules())
        agent |= {f"labels.{key}": texts for key, texts in lists.items()}
        for name, shape in _shapes("AGENT_SECTIONS"):
            agent[name] = _texts(config.agent_sections.get(shape, {}).get(spec.name))
        for server in spec.mcp_servers:
            found[f"mcp server {spec.name}/{server.name}"] = _settings(server)
    for source in config.secrets:
        secret = found.setdefault(f"secret {source.binding.name}", {"endpoints": ()})
        secret["endpoints"] += (_place(source),)
    return found


def _sections(config: Config) -> Iterator[tuple[str, object]]:
    for name in ("mesh", "sandbox", "telemetry", "identity", "approval"):
        yield name, getattr(config, name)
    for name, shape in _shapes("SECTIONS"):
        yield name, config.sections.get(shape)  # None has no settings


def _shapes(table: str) -> Iterator[tuple[str, type]]:
    for feature in each("config"):
        yield from getattr(feature, table, {}).items()


def _settings(value: Any, *, but: Collection[str] = ()) -> dict[str, Texts]:
    if value is None:
        return {}
    names = [setting.name for setting in fields(value) if setting.name not in but]
    return {name: _texts(getattr(value, name)) for name in names}


def _texts(value: object) -> Texts:
    """Render a setting as strings, one per item if it is a collection."""
    match value:
        case None | "":
            return ()
        case Mapping():
            return tuple(f"{key}: {_text(item)}" for key, item in value.items())
        case frozenset():
            return tuple(sorted(map(_text, value)))
        case tuple():
            return tuple(map(_text, value))
        case _:
            return (_text(value),)


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if is_dataclass(value) and type(value).__str__ is object.__str__:
        found = _settings(value).items()
        return ", ".join(f"{name} {' '.join(texts)}" for name, texts in found if texts)
    return str(value)


def _place(source: SecretSource) -> str:
    binding = source.binding
    whose = f" for {binding.agent}" if binding.agent else ""
    variable = f", from the variable {source.variable}" if source.variable else ""
    return f"{binding.place} in {binding.header}{whose}{variable}"
