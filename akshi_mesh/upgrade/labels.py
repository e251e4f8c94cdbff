"""Upgrade the agents that had `inference` and no labels in a home of release 0.12 or older.

The loader now gives them labels. What remains is to tell the owner, to write the rules that
`agents labels --on` writes, and to mark the deployed agents, which keep their narrower default.
`stored_labels.py` deals with the data that the agents stored.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.changes.rights import add_labels
from akshi_mesh.features.agents.default_labels import are_labels_due, is_undecided
from akshi_mesh.features.agents.packages.records import AgentRecords
from akshi_mesh.process.home import Home
from akshi_mesh.upgrade import stored_labels
from akshi_mesh.upgrade.agent_edit import AgentEdit
from akshi_mesh.upgrade.config_file import save
from akshi_mesh.upgrade.limits import mark_deployed
from akshi_mesh.upgrade.old_agents import is_deployed
from sandbox.agent_spec import AgentSpec
from sync.storage.database import Database

COPY_NAME: Final = "runtime.toml.before-0.13"


def upgrade_labels(
    home: Home, database: Database, file: Path, *, report: Callable[[Sequence[str]], None]
) -> Config | None:
    """Upgrade the agents in `file`, and return its configuration if that was changed and saved.

    This can be repeated after a crash. It raises UsageError if the file cannot be read or edited.
    """
    edit = ConfigEdit(file)
    records = AgentRecords(database, home)
    lines = []
    for spec in edit.check().agents:
        if is_deployed(records, spec.name):
            agent = AgentEdit(edit, spec.name)
            mark_deployed(agent)
            lines += agent.lines
    agents = edit.check().agents
    labeled = [spec for spec in agents if _gains_labels(edit, spec)]
    for spec in labeled:
        # Without rules to write, the file stays as its owner wrote it.
        if spec.deployed or spec.postgres or any(pin.documents for pin in spec.peer_descriptions):
            add_labels(edit, spec.name)
        lines += _notes(spec, [other for other in agents if other not in labeled])
    stored_labels.record_sources(database, labeled)
    report(lines)
    if not edit.is_changed:
        return None
    config = edit.check()
    try:
        copy = save(home, edit, config, copy_name=COPY_NAME)
    except UsageError as failure:
        report([f"could not save these changes in {file} ({failure})"])
        return None
    report([f"upgraded {file}; the earlier file is kept as {copy}"])
    return config


def _gains_labels(edit: ConfigEdit, spec: AgentSpec) -> bool:
    if spec.deployed:
        return is_undecided(edit, spec.name) and are_labels_due(spec, ())
    is_by_default = spec.labels is not None and "labels" not in edit.get(edit.agent(spec.name))
    return is_by_default and not spec.builtin  # a built-in agent had them before


def _notes(spec: AgentSpec, others: Sequence[AgentSpec]) -> list[str]:
    name = spec.name
    notes = [
        f"agent {name}: now has labels, so it asks before untrusted text influences an action or "
        f"private data leaves; to decline, write labels = false: akshi-node agents labels {name} "
        "--off"
    ]
    for other in others:
        if other.labels is None and other.may_read_journal(name) and spec.owns_journal(name):
            notes.append(
                f"agent {other.name}: needs labels to read private data in the journal of {name}: "
                f"akshi-node agents labels {other.name} --on"
            )
    return notes
