"""Find the "always" rules in runtime.toml that an approver added, and remove a rule."""

import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError
from akshi_mesh.features.approvals.operations import SavedRule
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.process.config_change import changing, config_file
from sandbox.rules.approvals import bounded

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

APPROVALS_MAX: Final = 10_000  # the most that one query of the audit log returns


async def rules_by(node: NodeContext, approver: str) -> list[SavedRule]:
    """Return the rules in runtime.toml that `approver` added, according to the audit log."""
    approvals = await node.call(
        audit_operations.tail, limit=APPROVALS_MAX, events=["approved"], text=approver
    )
    path = config_file(node.config, node.home)
    return await trio.to_thread.run_sync(_still_saved, path, approver, approvals)


def _still_saved(path: Path, approver: str, approvals: Sequence[AuditLine]) -> list[SavedRule]:
    scopes: dict[str, set[str]] = {}
    for line in approvals:
        if line["facts"].get("by") == approver and "always" in line["facts"]:
            scopes.setdefault(line["agent"], set()).add(line["facts"]["always"])
    if not scopes:
        return []
    edit = ConfigEdit(path)
    found = []
    for agent in (spec.name for spec in edit.check().agents if spec.name in scopes):
        rules = dict.fromkeys(rule for place in _lists(edit, agent) for rule in edit.get(place))
        for rule in rules:
            if any(_includes(scope, rule) for scope in scopes[agent]):
                undo = shlex.join(["akshi-node", "approvals", "remove-rule", agent, rule])
                found.append(SavedRule(agent, rule, undo))
    return found


def remove_rule(path: Path, agent: str, rule: str) -> None:
    """Delete `rule` from the agent's allow lists. Raises UsageError if it has no such rule."""
    with changing(path) as edit:
        edit.check()
        edit.labels(agent)  # the rule may be one of its defaults
        places = [place for place in _lists(edit, agent) if rule in edit.get(place)]
        if not places:
            why = f"agent {agent} has no rule {rule[:200]!r}"
            raise UsageError(why, hint=f"see the agent's allow lists in {path}")
        for place in places:
            edit.set(place, [other for other in edit.get(place) if other != rule])


def _lists(edit: ConfigEdit, agent: str) -> Iterator[tuple[str | int, ...]]:
    """Yield the places of the agent's allow lists, under `approval` and `labels`."""
    start = edit.agent(agent)
    places = [(*start, "approval", name, "allow") for name in edit.get((*start, "approval"), {})]
    for place in (*places, (*start, "labels", "allow")):
        if isinstance(edit.get(place), list):
            yield place


def _includes(scope: str, rule: str) -> bool:
    """Return whether an audited `scope` has `rule`. A scope joins several, and may be cut short."""
    if scope == bounded(rule) or f"; {rule}; " in f"; {scope}; ":
        return True
    # The rules of one answer start alike, so a cut scope stands for all that start as it does.
    return "… sha256:" in scope and scope.split()[:2] == rule.split()[:2]
