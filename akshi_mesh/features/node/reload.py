"""Compare the configuration of a running node with its file, and apply the difference.

    the file ── invalid, or needs a new start ──▶ refused: nothing has changed
        └─ valid ──▶ recorded ──▶ applied in one turn of the loop ──▶ new agents start

Running tasks finish under the old configuration, but never use a right that is gone: `gate.decide`.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass
from typing import Any, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.config.model import Config
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.feature import each
from akshi_mesh.features.node.operations import ConfigChange, Reloaded
from akshi_mesh.storage.audit_log import AuditLog
from sandbox.audit import AuditEvent
from sandbox.errors import AuditUnavailable
from sandbox.rules.labels import LabelRules
from sandbox.rules.secrets import SecretSource

log = structlog.get_logger()

Texts = tuple[str, ...]
# Sections and settings that a running node can change. Of other sections it has services, such as
# listeners and the log, that begin with the node. Agents, journals, peers, MCP servers and secrets
# can always change.
CHANGES_LIVE: Final = frozenset(
    {
        "[mesh] relay",
        "[mesh] brokers",
        "[discovery] lan",
        "[identity]",
        "[audit]",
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
    """Applies the file of the configuration to the running node, whole or not at all."""

    read: Callable[[], Config]  # returns the configuration as the file is now; blocks
    running: Callable[[], Config]  # returns the one that is in force
    check: Callable[[Config], None]  # raises Denied if the node cannot run with it now
    apply: Callable[[Config], Awaitable[None]]  # replaces it
    audit: AuditLog
    _one_at_a_time: trio.Lock = field(default_factory=trio.Lock, init=False)

    async def run(self) -> Reloaded:
        """Apply the file, and return what has changed.

        Raises:
            BadRequest: the file is missing, or no valid configuration.
            Denied: a part of it can only change at a start, or a peer in it was never trusted.
            AuditUnavailable: the changes could not be recorded.
        """
        async with self._one_at_a_time:
            before = self.running()
            after = await self._file()
            found = changes(before, after)
            late = [f"{one.subject} {one.setting}" for one in found if _is_late(one)]
            if late:
                why = f"{', '.join(late)} can only change when the node starts"
                raise Denied(f"nothing has changed: {why}", hint="akshi-node restart")
            self.check(after)
            self._record(found)
            await self.apply(after)
            log.info("config.reloaded", changes=len(found))
            return Reloaded(tuple(found), tuple(map(str, after.notes)))

    async def checked(self) -> Config:
        """Return the file if the node could start with it. Raises BadRequest or Denied."""
        config = await self._file()
        self.check(config)
        return config

    async def _file(self) -> Config:
        source = self.running().source
        config = await trio.to_thread.run_sync(self._read)
        if source is not None and config.source is None:
            raise BadRequest(f"nothing has changed: {source}: no such file")
        return config

    async def on_signal(self) -> None:
        """Do the same as `run` for a SIGHUP, and write the reason of a refusal into the log."""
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
        for one in found:
            facts = {
                "setting": one.setting,
                "lost": " ".join(one.lost),
                "gained": " ".join(one.gained),
            }
            self.audit.note(
                AuditEvent.CONFIG,
                subject=one.subject,
                code=one.how,
                facts=[(name, text) for name, text in facts.items() if text],
            )


def _is_late(change: ConfigChange) -> bool:
    """Return whether the change needs a new start of the node."""
    names = {change.subject, f"{change.subject} {change.setting}"}
    return change.subject.startswith("[") and names.isdisjoint(CHANGES_LIVE)


def changes(before: Config, after: Config) -> list[ConfigChange]:
    """Return the differences. Like the file, they have only names and endpoints of secrets."""
    were = _subjects(before)
    are = _subjects(after)
    found: list[ConfigChange] = []
    for subject in dict.fromkeys((*were, *are)):
        old = were.get(subject)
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


# These fields are no keys of the file. Each tells by its value that another setting is written.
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
            lost = tuple(text for text in was if text not in is_now)
            gained = tuple(text for text in is_now if text not in was)
            yield ConfigChange(subject, "changed", setting, lost, gained)


def _subjects(config: Config) -> dict[str, dict[str, Texts]]:
    """Return all that can be added, removed or changed, each with its settings as texts."""
    found = {f"[{name}]": _settings(one, but=("peers",)) for name, one in _sections(config)}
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
            agent[name] = _texts(config.of_agents(shape).get(spec.name))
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
    names = [one.name for one in fields(value) if one.name not in but]
    return {name: _texts(getattr(value, name)) for name in names}


def _texts(value: object) -> Texts:
    """Return a setting as texts, one for each item of a list."""
    match value:
        case None | "":
            return ()
        case Mapping():
            return tuple(f"{key}: {_text(one)}" for key, one in value.items())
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
