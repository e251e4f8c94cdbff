"""Show the labels of an agent and of a task, change their rules, and clear those of stores."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.shapes import Done
from akshi_mesh.config.labels import folders_of, why_no_effect
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import add_labels
from akshi_mesh.features.agents.labels.store import LabelStore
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
from sandbox.capabilities.labels import DATABASE, JOURNAL
from sandbox.errors import MalformedInput
from sandbox.rules.labels import Label, LabelRules

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


def switch(node: EditedNode, name: str, *, on: bool) -> Done:
    """Write or remove [agents.labels], also for a running node. Raises UsageError."""
    with changing(node.path()) as edit:
        if on:
            add_labels(edit, name)
        else:
            edit.remove((*edit.agent(name), "labels"))
    node.reload()
    return {"note": f"{name} has {'labels' if on else 'no labels'}"}


def change(
    node: EditedNode,
    name: str,
    added: Mapping[str, Sequence[str]],
    removed: Sequence[str],
    *,
    only: str | None,
) -> Done:
    """Change the lists of [agents.labels], all or none. `added` has the new entries of each.

    Raises:
        BadRequest, UsageError: an entry is malformed, has no effect, or is not there.
    """
    spec = node.spec(name)
    hint = f"akshi-node agents labels {name}"
    try:
        LabelRules(**{key: tuple(entries) for key, entries in added.items()})
    except MalformedInput as malformed:
        raise BadRequest(str(malformed), hint=hint) from malformed
    for source in (*added["trusted"], *added["public"]):
        if why := why_no_effect(source, spec):
            raise BadRequest(why, hint=hint)
    with changing(node.path()) as edit:
        section = (*edit.agent(name), "labels")
        if edit.get(section) is None:
            raise BadRequest(f"{name} has no labels", hint=f"{hint} --on")
        keys = [key for key in added if only in (None, key)]
        for entry in dict.fromkeys(removed):
            lists = {key: edit.get((*section, key), []) for key in keys}
            found = [(key, at) for key in keys for at, one in enumerate(lists[key]) if one == entry]
            if not found:
                raise BadRequest(f"the labels of {name} have no entry {entry[:200]!r}", hint=hint)
            for place in reversed(found):
                edit.remove((*section, *place))
        for key, entries in added.items():
            for entry in entries:
                if entry not in edit.get((*section, key), ()):
                    edit.append((*section, key), entry)
    node.reload()
    return {"note": f"the labels of {name} are changed"}


def shown(agents: "StoppedAgents", spec: AgentSpec) -> AgentLabels:
    """Return the rules of an agent, and the labels of its stores."""
    rules = spec.labels or LabelRules()
    worlds = {one.name: str(one.world) for one in spec.mcp_servers if one.network or one.url}
    store = LabelStore(agents.components.database)
    is_on = spec.labels is not None
    labels = store.of_stores(spec.name) if is_on else {}
    for name in (JOURNAL, DATABASE) if is_on else ():
        if name not in labels and store.has_data(spec.name, name, agents.local.home):
            labels[name] = Label.unknown(f"{name} from before its labels")
    stores = tuple(LabelledStore(name, _shown(label)) for name, label in labels.items())
    closed = (f"mcp:{one.name}" for one in spec.mcp_servers if one.name not in worlds)
    lists = (rules.trusted, rules.public, rules.allow)
    return AgentLabels(spec.name, is_on, *lists, worlds, stores, (*folders_of(spec), *closed))


def clear(agents: "StoppedAgents", spec: AgentSpec) -> Done:
    """Make the labels of an agent's stores clean, on record. Raises BadRequest."""
    if spec.labels is None:
        hint = f"akshi-node agents labels {spec.name} --on --clear"
        raise BadRequest(f"{spec.name} has no labels", hint=hint)
    database = agents.components.database
    stores = shown(agents, spec).stores
    detail = "; ".join(f"{one.name}: {one.label.in_words()}" for one in stores)
    with database.transaction(fsync=True):
        note = agents.components.audit.note
        note(AuditEvent.AGENT, subject=spec.name, code="cleared", detail=detail, agent=spec.name)
        LabelStore(database).clear(spec.name)
    return {"note": f"the stores of {spec.name} count as clean"}


def of_task(agents: "StoppedAgents", task_id: bytes) -> LabelledTask | None:
    """Return the stored label of a task, with its provenance."""
    if (found := LabelStore(agents.components.database).of_task(task_id)) is None:
        return None
    provenance = (
        WayStep(one.what, ShownLabel(one.outside, one.private), one.place)
        for one in found.provenance
    )
    return LabelledTask(_shown(found.label), tuple(provenance))


def _shown(label: Label) -> ShownLabel:
    return ShownLabel(tuple(sorted(label.outside)), tuple(sorted(label.private)))
