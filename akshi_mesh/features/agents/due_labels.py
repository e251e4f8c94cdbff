"""Turn labels on for a deployed agent that whose first private source is written by hand.

Commands that grant a private source turn labels on themselves (see `default_labels.py`). No command
sees an edit of runtime.toml, so the node does this whenever it reads the file.
"""

from dataclasses import replace
from pathlib import Path

from akshi_mesh.config.model import Config
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.default_labels import are_labels_due, is_undecided
from akshi_mesh.process.config_change import changing
from sandbox.agent_spec import AgentSpec


def with_due_labels(config: Config) -> Config:
    """Write the labels that are due into runtime.toml, and return `config` with them. Blocking.

    Raises:
        UsageError: Labels are due, but the file cannot be written.
    """
    names = [spec.name for spec in config.agents if are_labels_due(spec, _hosts(config, spec))]
    if not (names and config.source):
        return config
    from akshi_mesh.config.edit import ConfigEdit
    from akshi_mesh.features.agents.changes.rights import add_labels

    file = Path(config.source)
    written = ConfigEdit(file)
    due = [name for name in names if is_undecided(written, name)]
    if not due:
        return config
    try:
        with changing(file) as edit:
            for name in due:
                add_labels(edit, name)
    except UsageError as failure:
        why = f"a private source turns labels on for {', '.join(due)}, but: {failure}"
        hint = "add [agents.labels] or `labels = false` to each of those agents"
        raise UsageError(why, hint=hint) from failure
    saved = edit.check()
    agents = (
        replace(spec, labels=saved.agent(spec.name).labels) if spec.name in due else spec
        for spec in config.agents
    )
    return replace(config, agents=tuple(agents))


def _hosts(config: Config, spec: AgentSpec) -> list[str]:
    """Return the hosts to which [[secrets]] lets the agent's requests carry a secret."""
    bindings = (source.binding for source in config.secrets)
    return [binding.endpoint.host for binding in bindings if binding.agent in (None, spec.name)]
