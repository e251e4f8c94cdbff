"""Run the steps of the upgrade, in an order that survives a crash at any point.

Migrating node.db to format 36 leaves the mark `OLD_HOME`. Then:

1. One transaction upgrades the stored data, and replaces the mark with an `OldAgent` record for
   each agent. An agent that is added later has no record, so it is never taken for an old one.
2. The configuration file is copied and then replaced. Its edits only add missing settings, so they
   can be repeated.
3. The records of the agents in that file are marked as upgraded. They count again only if the
   earlier file comes back unchanged, which would otherwise widen the agents' tools and limits.

If the file is read-only, step 3 is left out, and step 2 is done in memory at each start and reload.
The record of an agent that no file has, as after a start with the wrong file, waits for that agent.

Migrating to format 38 leaves the mark `UNLABELED_HOME`. `labels.py` then upgrades the files, after
the steps above, and the mark is deleted.
"""

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import tomli

from akshi_mesh.cli import output
from akshi_mesh.config.load import load_config
from akshi_mesh.config.model import Config
from akshi_mesh.config.toml_text import Problem
from akshi_mesh.errors import UsageError
from akshi_mesh.process.home import Home
from akshi_mesh.upgrade import approvals, deploy_rules, old_agents, readers, record_files, tokens
from akshi_mesh.upgrade.config_file import FileUpgrade, has_come_back, upgrade_file
from akshi_mesh.upgrade.marks import Marks, named_tables
from akshi_mesh.upgrade.old_agents import OldAgent
from identity.files import replace_file
from sync.errors import StorageUnavailable
from sync.storage.database import Database
from sync.storage.migrations import (
    OLD_HOME,
    UNLABELED_HOME,
    clear_kept_defaults,
    clear_unlabeled_home,
    has_mark,
)

_Report = Callable[[Sequence[str]], None]


def upgrade_at_start(
    home: Home, database: Database, config: Config, *, last_file: Path | None
) -> Config:
    """Upgrade the home if it needs that, and return `config` as the node must run it.

    `last_file` is the configuration file of the previous start. The caller holds the home's lock.

    Raises:
        UsageError: A setting cannot be added to the file. The message asks to add it by hand.
    """
    file = Path(config.source) if config.source else None
    others = _other_files(home, file, last_file)
    notes: list[str] = []

    def report(lines: Sequence[str]) -> None:
        _print(lines)
        notes.extend(lines)

    if has_mark(database, OLD_HOME):
        _upgrade_data(home, database, [file, *others] if file else others, report)
    else:
        report(record_files.retry_unreadable(home, database))
    upgrade = _upgrade_files(home, database, file, others, report)
    labeled = _upgrade_labels(home, database, file, others, report)
    upgraded = labeled or (upgrade.config if upgrade else None)
    _leave_for_restart(home, notes)
    if upgraded is None:
        return config
    return replace(config, agents=upgraded.agents, notes=upgraded.notes)


def upgrade_before_command(
    home: Home, database: Database, read_config: Callable[[], Config]
) -> None:
    """Upgrade a home that `is_old_home`, before a command changes it."""
    file = None
    with suppress(UsageError):  # the command may not need the file, and the next start reports it
        source = read_config().source
        file = Path(source) if source else None
    others = _other_files(home, file, home.last_config())
    if has_mark(database, OLD_HOME):
        _upgrade_data(home, database, [file, *others] if file else others, _print)
    with suppress(UsageError):
        _upgrade_files(home, database, file, others, _print)
        if file:
            _upgrade_labels(home, database, file, others, _print)


def reread(home: Home, read_config: Callable[[], Config]) -> Config:
    """Read the configuration of a running node again, and upgrade it if it needs that. Blocking."""
    config = read_config()
    if not config.source:
        return config
    # This runs in a thread, which may not use the node's connection. The next start does step 3.
    file = Path(config.source)
    with closing(Database.read_only(str(home.database_path), as_found=True)) as database:
        agents = _agents_to_upgrade(home, database, file)
    lines: list[str] = []
    upgrade = upgrade_file(home, file, agents, report=lines.extend)
    if upgrade is None or not upgrade.is_changed:
        return config
    _leave_for_restart(home, lines)  # `restart` rereads the file before it stops the node
    notes = tuple(Problem(file.name, None, line) for line in lines)
    return replace(config, agents=upgrade.config.agents, notes=(*upgrade.config.notes, *notes))


def _other_files(home: Home, file: Path | None, last_file: Path | None) -> list[Path]:
    """Return the files besides `file` that may be the home's real configuration."""
    found = {
        path.resolve(): path for path in (last_file, home.config_path) if path and path.is_file()
    }
    return [path for real, path in found.items() if file is None or real != file.resolve()]


def _upgrade_data(home: Home, database: Database, files: Sequence[Path], report: _Report) -> None:
    documents = [_parsed(file) for file in files]
    with database.transaction(fsync=True):
        marks = Marks(database)
        lines = record_files.import_all(home, database)
        approvals.add_reason_fields(database)
        lines += deploy_rules.keep_limits(database)
        lines += tokens.disable_images(database, marks)
        lines += readers.keep_refusing(database, documents)
        lines += marks.notes_on_services(documents)
        old_agents.record(home, database, marks, documents)
        clear_kept_defaults(database)
        report(lines)  # before the commit, since a crash after it would lose them


def _upgrade_files(
    home: Home, database: Database, file: Path | None, others: Sequence[Path], report: _Report
) -> FileUpgrade | None:
    """Do steps 2 and 3, and return the upgrade of `file` if it needed one."""
    agents = old_agents.load(database)
    upgrades = []
    for other in others if agents else ():
        with suppress(UsageError):  # it is not in use, so it must not stop the node
            load_config(other, home=home.path)  # refuses a file that other users may write
            upgrades.append(upgrade_file(home, other, agents, report=report))
    own = None
    if file:
        own = upgrade_file(home, file, _agents_to_upgrade(home, database, file), report=report)
    saved: set[str] = set()
    unsaved: set[str] = set()
    for upgrade in filter(None, (*upgrades, own)):
        (saved if upgrade.is_saved else unsaved).update(spec.name for spec in upgrade.config.agents)
    with suppress(StorageUnavailable):  # the next start repeats both steps
        old_agents.mark_upgraded(database, (saved - unsaved) & agents.keys())
    return own


def _upgrade_labels(
    home: Home, database: Database, file: Path | None, others: Sequence[Path], report: _Report
) -> Config | None:
    """Upgrade a home with the mark `UNLABELED_HOME`. Return what `file` has, if it was changed."""
    if not has_mark(database, UNLABELED_HOME):
        return None
    from akshi_mesh.upgrade.labels import upgrade_labels  # tomlkit is slow to import

    config = upgrade_labels(home, database, file, report=report) if file else None
    for other in others:
        with suppress(UsageError):  # as in `_upgrade_files`
            load_config(other, home=home.path)
            upgrade_labels(home, database, other, report=report)
    with database.transaction(fsync=True):
        clear_unlabeled_home(database)
    return config


def _agents_to_upgrade(home: Home, database: Database, file: Path) -> dict[str, OldAgent]:
    agents = old_agents.load(database)
    if not has_come_back(home, file):
        return agents
    # The other built-in agents only got `labels = false`, which their owner may have just deleted.
    tables = named_tables(_parsed(file), "agents")
    names = {table["name"] for table in tables if table.get("builtin") in (None, "assistant")}
    upgraded = old_agents.load(database, with_upgraded=True)
    return agents | {name: agent for name, agent in upgraded.items() if name in names}


def _parsed(file: Path) -> dict[str, Any]:
    """Return the values in `file`. If it is not TOML, node.db still names the agents that ran."""
    try:
        return tomli.loads(file.read_text(encoding="utf-8-sig"))
    except OSError, ValueError, RecursionError:
        return {}


def _leave_for_restart(home: Home, notes: Sequence[str]) -> None:
    """Save the notes for `restart`, whose user does not see the node's output."""
    if notes:
        with suppress(OSError):
            replace_file(home.upgrade_notes_path, "\n".join(notes).encode())


def _print(lines: Sequence[str]) -> None:
    for line in lines:
        output.note(line)
