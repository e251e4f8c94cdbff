"""Turn labels on for a deployed agent that gets its first private source from `[[secrets]]`.

Commands that grant a private source turn labels on themselves (see `default_labels.py`). No command
sees an edit of runtime.toml, so the node does this whenever it reads the file.
"""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.default_labels import is_undecided, needs_labels
from akshi_mesh.features.agents.packages.records import AgentRecords, RecordUnreadable
from akshi_mesh.process.config_change import changing
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.rules.labels import LabelRules
from sync.storage.database import Database


def with_secret_labels(home: Home, config: Config) -> Config:
    """Write the labels that are due into runtime.toml, and return `config` with them. Blocking.

    Raises:
        UsageError: Labels are due, but the file cannot be written.
    """
    names = [spec.name for spec in config.agents if _is_first_private_source(config, spec)]
    if not (names and config.source):
        return config
    from akshi_mesh.config.edit import ConfigEdit
    from akshi_mesh.features.agents.changes.rights import add_labels

    file = Path(config.source)
    written = ConfigEdit(file)
    due = [name for name in names if is_undecided(written, name) and _is_deployed(home, name)]
    if not due:
        return config
    try:
        with changing(file) as edit:
            for name in due:
                add_labels(edit, name)
    except UsageError as failure:
        why = f"[[secrets]] turns labels on for {', '.join(due)}, but: {failure}"
        hint = "add [agents.labels] or `labels = false` to each of those agents"
        raise UsageError(why, hint=hint) from failure
    agents = (
        replace(spec, labels=LabelRules()) if spec.name in due else spec for spec in config.agents
    )
    return replace(config, agents=tuple(agents))


def _is_first_private_source(config: Config, spec: AgentSpec) -> bool:
    bindings = (source.binding for source in config.secrets)
    hosts = [binding.endpoint.host for binding in bindings if binding.agent in (None, spec.name)]
    return (
        spec.labels is None
        and needs_labels(spec, is_deployed=True, secret_hosts=hosts)
        and not needs_labels(spec, is_deployed=True)
    )


def _is_deployed(home: Home, name: str) -> bool:
    """Return whether another node deployed the agent. If that is unknown, assume so."""
    # This may run in a thread, which cannot use the node's connection.
    with closing(Database.read_only(str(home.database_path))) as database:
        try:
            deployer, _ = AgentRecords(database, home).deployer(name)
        except RecordUnreadable:
            return True
    return bool(deployer)
