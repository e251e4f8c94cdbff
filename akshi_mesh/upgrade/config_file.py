"""Upgrade one configuration file: edit it, say what changed, keep a copy, and save it."""

import os
import stat
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

from akshi_mesh.config.model import Config
from akshi_mesh.config.retired import retired_keys
from akshi_mesh.config.toml_text import decode_text, parse_toml
from akshi_mesh.errors import UsageError
from akshi_mesh.process.config_change import commit
from akshi_mesh.process.home import Home
from akshi_mesh.upgrade.marks import named_tables, route_notes, webhook_notes
from akshi_mesh.upgrade.old_agents import OldAgent
from identity.files import replace_file

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit

# The copy is in the home, because a new file beside the original could change the source directory
# of an agent, and with it the agent's CID.
COPY_NAME: Final = "runtime.toml.before-0.12"
# The retired keys in these tables never had an effect, and their notes say what to write instead.
_LEFT_TO_OWNER: Final = frozenset({"dashboard", "route_profile"})
_UPGRADED_KEYS: Final = ("defaults", "writes")  # a file with one of them is rewritten


@dataclass(frozen=True, slots=True)
class FileUpgrade:
    """An upgraded configuration. `is_saved` is false if the file still lacks the changes."""

    config: Config
    is_changed: bool
    is_saved: bool


def upgrade_file(
    home: Home,
    file: Path,
    agents: Mapping[str, OldAgent],
    *,
    report: Callable[[Sequence[str]], None],
) -> FileUpgrade | None:
    """Upgrade `file` if it has one of `agents`, or a key `defaults` or `writes`. Else return None.

    `report` gets the lines for the owner, and gets the changes before they are saved.

    Raises:
        UsageError: The file cannot be read or edited, or is not valid.
    """
    if not _needs_upgrade(file, agents):
        return None
    from akshi_mesh.config.edit import ConfigEdit  # tomlkit is slow to import

    edit = ConfigEdit(file)
    lines = _edit(edit, agents)
    config = edit.check()
    report(lines)
    if not edit.is_changed:
        return FileUpgrade(config, is_changed=False, is_saved=True)
    try:
        copy = save(home, edit, config, copy_name=COPY_NAME)
    except UsageError as failure:
        unsaved = f"could not save these changes in {file} ({failure})"
        report([f"{unsaved}; the node applies them in memory at each start and reload"])
        return FileUpgrade(config, is_changed=True, is_saved=False)
    report([f"upgraded {file}; the earlier file is kept as {copy}"])
    return FileUpgrade(config, is_changed=True, is_saved=True)


def save(home: Home, edit: ConfigEdit, config: Config, *, copy_name: str) -> Path:
    """Save `edit`, whose result is `config`. Return the earlier file's copy. Raises UsageError."""
    try:
        _require_writable(edit.path, config)
        copy = _keep_copy(home, edit.path.read_bytes(), copy_name)
        commit(edit)
    except OSError as failure:
        raise UsageError(str(failure.strerror)) from failure
    return copy


def has_come_back(home: Home, file: Path) -> bool:
    """Return whether `file` is again exactly what it was before an upgrade, as after a checkout."""
    try:
        return any(
            copy.read_bytes() == file.read_bytes() for copy in home.path.glob(f"{COPY_NAME}*")
        )
    except OSError:
        return False


def _needs_upgrade(file: Path, agents: Mapping[str, OldAgent]) -> bool:
    try:
        text = decode_text(file.read_bytes(), file=file.name)
    except OSError as failure:
        raise UsageError(f"{file}: {failure.strerror}") from failure
    if not agents and not any(key in text for key in _UPGRADED_KEYS):
        return False
    values, _ = parse_toml(text, file=file.name)
    has_old_agent = any(table["name"] in agents for table in named_tables(values, "agents"))
    return has_old_agent or any(path[-1] in _UPGRADED_KEYS for path, _ in retired_keys(values))


def _edit(edit: ConfigEdit, agents: Mapping[str, OldAgent]) -> list[str]:
    """Make all changes in `edit`, and return their descriptions."""
    from akshi_mesh.upgrade import builtins, limits, old_defaults
    from akshi_mesh.upgrade.agent_edit import AgentEdit

    lines = []
    for table in named_tables(edit.values, "agents"):
        agent = AgentEdit(edit, table["name"])
        old = agents.get(agent.name)
        old_defaults.replace_defaults(agent, old or OldAgent())
        if old is not None or "defaults" in agent.table:
            old_defaults.keep_utc(agent)
        if old is not None:
            old_defaults.name_lost_settings(agent, old)
            old_defaults.name_safer_defaults(agent)
            limits.keep_if_deployed(agent, old)
            builtins.upgrade(agent, old)
        lines += agent.lines
    for route in named_tables(edit.get(("router",)), "routes"):
        lines += route_notes(route["name"], route.get("defaults"))
    lines += webhook_notes(edit.get(("notify", "defaults")))
    return lines + _remove_retired(edit)


def _remove_retired(edit: ConfigEdit) -> list[str]:
    removed: dict[str, list[str]] = {}
    for path, _ in retired_keys(edit.values):
        if not _LEFT_TO_OWNER.isdisjoint(path):
            continue
        if path[0] == "agents":
            owner = f"agent {edit.get((*path[:2], 'name'))}"
        elif path[0] == "journals":
            owner = f"journal {edit.get((*path[:2], 'name'))}"
        elif path[:2] == ("router", "routes"):
            owner = f"model {edit.get((*path[:3], 'name'))}"
        else:
            owner = f"[{path[0]}]"
        with suppress(UsageError):  # the loader drops a key that has to stay in the file
            edit.remove(path)
            removed.setdefault(owner, []).append(str(path[-1]))
    return [f"{owner}: removed the retired {', '.join(keys)}" for owner, keys in removed.items()]


def _require_writable(file: Path, config: Config) -> None:
    """Raise if `file` must not be replaced, even though its directory may allow that."""
    for spec in config.agents:
        if file.resolve().is_relative_to(Path(spec.path).resolve()):
            raise UsageError(f"it is part of the approved code of {spec.name}")
    if not (file.stat().st_mode & stat.S_IWUSR and os.access(file, os.W_OK)):
        raise UsageError("it is read-only")


def _keep_copy(home: Home, data: bytes, name: str) -> Path:
    """Store `data` in the home, unless it is there already. No earlier copy is overwritten."""
    for number in count(1):
        copy = home.path / (name if number == 1 else f"{name}.{number}")
        if not copy.exists():
            replace_file(copy, data)
        if copy.read_bytes() == data:
            break
    return copy
