"""Show agent and task labels, edit label rules, and clear the labels on an agent's stores."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.shapes import Done
from akshi_mesh.config.labels import folders_of, why_no_effect
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import add_labels, remove_labels
from akshi_mesh.features.agents.default_labels import is_undecided
from akshi_mesh.features.agents.labels.store import LabelStore, other_users
from akshi_mesh.features.agents.operations import (
    AgentLabels,
    LabelledStore,
    LabelledTask,
    ShownLabel,
    WayStep,
)
from akshi_mesh.process.config_change import changing
from sandbox.agent_spec import AgentSpec
from sandbox.audit import AuditEvent
from sandbox.capabilities.labels import DATABASE, JOURNAL, journal_store
from sandbox.errors import MalformedInput
from sandbox.rules.labels import CLEAN, Label, LabelRules

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


def switch(node: EditedNode, name: str, *, on: bool) -> Done:
    """Turn an agent's data-flow labels on or off, and reload a running node. Raises UsageError."""
    with changing(node.path()) as edit:
        if on:
            add_labels(edit, name)
        else:
            remove_labels(edit, name)
    node.reload()
    return {"note": f"{name} has {'labels' if on else 'no labels'}"}


def turn_on_for_secret(node: EditedNode, names: Sequence[str]) -> list[str]:
    """Turn labels on for those of the deployed agents `names` whose owner has not declined."""
    edit = node.edit()
    agents = edit.check().agents
    due = [spec.name for spec in agents if spec.name in names and is_undecided(edit, spec.name)]
    if due:
        with changing(node.path()) as edit:
            for name in due:
                add_labels(edit, name)
        node.reload()
    return due


def change(
    node: EditedNode,
    name: str,
    added: Mapping[str, Sequence[str]],
    removed: Sequence[str],
    *,
    only: str | None,
    ask_less: bool | None = None,
) -> Done:
    """Add and remove an agent's data-flow label rules in one edit of runtime.toml.

    `added` maps the name of each list in [agents.labels] to its new entries. The entries in
    `removed` are deleted from the list named by `only`, or from all lists if `only` is None.
    `ask_less` stays as it is if None.

    Raises:
        BadRequest, UsageError: an entry is malformed, has no effect, or was not found.
    """
    spec = node.spec(name)
    hint = f"akshi-node agents labels {name}"
    try:
        LabelRules(tuple(added["trusted"]), tuple(added["public"]), tuple(added["allow"]))
    except MalformedInput as malformed:
        raise BadRequest(str(malformed), hint=hint) from malformed
    for source in (*added["trusted"], *added["public"]):
        if why := why_no_effect(source, spec):
            raise BadRequest(why, hint=hint)
    with changing(node.path()) as edit:
        section = edit.labels(name)
        if section is None:
            raise BadRequest(f"labels are not enabled for {name}", hint=f"{hint} --on")
        if ask_less:
            edit.set((*section, "ask_less"), True)
        elif ask_less is not None:
            edit.remove((*section, "ask_less"))
        keys = [key for key in added if only in (None, key)]
        for entry in dict.fromkeys(removed):
            lists = {key: edit.get((*section, key), []) for key in keys}
            found = [
                (key, at) for key in keys for at, item in enumerate(lists[key]) if item == entry
            ]
            if not found:
                raise BadRequest(
                    f"the label rules of {name} have no entry {entry[:200]!r}", hint=hint
                )
            # Remove from the end, so that the remaining indexes stay valid.
            for place in reversed(found):
                edit.remove((*section, *place))
        for key, entries in added.items():
            for entry in entries:
                if entry not in edit.get((*section, key), ()):
                    edit.append((*section, key), entry)
    node.reload()
    return {"note": f"updated the label rules of {name}"}


def shown(agents: StoppedAgents, spec: AgentSpec) -> AgentLabels:
    """Return an agent's data-flow label rules, and the labels on its stored data."""
    rules = spec.labels or LabelRules()
    worlds = {
        server.name: str(server.world)
        for server in spec.mcp_servers
        if server.network or server.url
    }
    store = LabelStore(agents.components.database)
    is_on = spec.labels is not None
    labels = store.of_stores(spec.name) if is_on else {}
    for name in (JOURNAL, DATABASE) if is_on else ():
        if name not in labels and store.has_data(spec.name, name, agents.local.home):
            labels[name] = Label.unknown(f"{name} from before its labels")
    for journal in (spec.name, *spec.journals_allowed) if is_on else ():
        name = journal_store(spec.name, journal)
        for written in store.of_writers(journal).values():
            labels[name] = labels.get(name, CLEAN) | written
    stores = tuple(LabelledStore(name, _shown(label)) for name, label in labels.items())
    closed = (f"mcp:{server.name}" for server in spec.mcp_servers if server.name not in worlds)
    lists = (rules.trusted, rules.public, rules.allow)
    buckets = dict.fromkeys(grant.source for grant in spec.s3)
    sources = (*folders_of(spec), *closed, *spec.journal_caps, *spec.postgres_caps, *buckets)
    return AgentLabels(spec.name, is_on, *lists, worlds, stores, sources, rules.ask_less)


def clear(agents: StoppedAgents, spec: AgentSpec) -> Done:
    """Clear the data-flow labels on an agent's stored data, and write an audit log entry.

    Raises BadRequest if the agent does not have labels enabled.
    """
    if spec.labels is None:
        hint = f"akshi-node agents labels {spec.name} --on --clear"
        raise BadRequest(f"labels are not enabled for {spec.name}", hint=hint)
    database = agents.components.database
    specs = agents.local.last_config().agents
    journals = {spec.name, *spec.journals_allowed}
    in_use = {journal for journal in journals if other_users(journal, spec.name, specs)}
    kept = {journal_store(spec.name, journal) for journal in in_use}
    stores = [store for store in shown(agents, spec).stores if store.name not in kept]
    detail = "; ".join(f"{store.name}: {store.label.in_words()}" for store in stores)
    with database.transaction(fsync=True):
        note = agents.components.audit.note
        note(AuditEvent.AGENT, subject=spec.name, code="cleared", detail=detail, agent=spec.name)
        labels = LabelStore(database)
        labels.clear(spec.name, kept=kept)
        for journal in journals - in_use:
            labels.clear(f"{JOURNAL}:{journal}", ())
    exceptions = "".join(
        f"; journal {name} keeps its label, because other agents use it" for name in sorted(in_use)
    )
    return {"note": f"cleared the labels on the stores of {spec.name}{exceptions}"}


def of_task(agents: StoppedAgents, task_id: bytes) -> LabelledTask | None:
    """Return the untrusted and private sources that a task has read, and the calls that read them.

    Return None if no such data-flow label is stored for the task.
    """
    if (found := LabelStore(agents.components.database).of_task(task_id)) is None:
        return None
    provenance = (
        WayStep(step.what, ShownLabel(step.outside, step.private), step.place)
        for step in found.provenance
    )
    return LabelledTask(_shown(found.label), tuple(provenance))


def _shown(label: Label) -> ShownLabel:
    return ShownLabel(tuple(sorted(label.outside)), tuple(sorted(label.private)))
