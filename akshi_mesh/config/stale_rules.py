"""Delete an agent's standing rules from runtime.toml along with the permissions that they rest on.

Every command that saves the file passes through here (`ConfigEdit.write`), and so does a reload,
which finds the permissions that the owner has removed by hand.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from akshi_mesh.config.labels import why_no_effect
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit


class StaleRule(NamedTuple):
    """An entry of the list at `place`, a key path within the agent's table."""

    agent: str
    place: tuple[str, ...]
    text: str


def stale_rules(before: Iterable[AgentSpec], after: Iterable[AgentSpec]) -> list[StaleRule]:
    """Return the rules of the agents `before` that rest on a permission which they lack `after`."""
    newer = {spec.name: spec for spec in after}
    changed = (old for old in before if newer.get(old.name, old) != old)
    return [rule for old in changed for rule in _stale(old, newer[old.name])]


def _stale(old: AgentSpec, new: AgentSpec) -> Iterator[StaleRule]:
    from sandbox.capabilities.standing import is_revoked  # loaded late: few commands need it

    for capability, rule in old.approval.items():
        for text in rule.allow:
            if is_revoked(text, capability, old, new):
                yield StaleRule(old.name, ("approval", capability.value, "allow"), text)
    if old.labels is None:
        return
    for text in old.labels.allow:
        if is_revoked(text, None, old, new):
            yield StaleRule(old.name, ("labels", "allow"), text)
    for key, sources in (("trusted", old.labels.trusted), ("public", old.labels.public)):
        for source in sources:
            if why_no_effect(source, new) and not why_no_effect(source, old):
                yield StaleRule(old.name, ("labels", key), source)


def revived_rules(
    original: ConfigEdit, before: Iterable[AgentSpec], after: Iterable[AgentSpec]
) -> Iterator[StaleRule]:
    """Yield the rules in the file `original` for capabilities that their agents gain only now.

    No page or command lists such rules. An earlier release left them behind, and so does a
    permission that was removed by hand while the node was stopped.
    """
    newer = {spec.name: spec for spec in after}
    for old in before:
        gained = newer.get(old.name, old).used_capabilities - old.used_capabilities
        for capability in filter(gained.__contains__, Capability):
            place = ("approval", capability.value, "allow")
            for text in original.get((*original.agent(old.name), *place), ()):
                yield StaleRule(old.name, place, text)


def drop_rules(edit: ConfigEdit, rules: Iterable[StaleRule]) -> list[StaleRule]:
    """Remove `rules` from the pending configuration `edit`, and return those that it had."""
    dropped = []
    for rule in rules:
        key_path = (*edit.agent(rule.agent), *rule.place)
        if rule.text in (written := edit.get(key_path, ())):
            edit.set(key_path, [text for text in written if text != rule.text])
            dropped.append(rule)
    return dropped
