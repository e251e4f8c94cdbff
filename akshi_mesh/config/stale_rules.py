"""Delete an agent's standing rules from runtime.toml when their permissions are revoked.

A standing rule is an entry of an `allow`, `trusted` or `public` list, such as one that `approvals
always` adds. Every command that saves the file uses this module (`ConfigEdit.write`). So do a
reload and a start, which find the permissions that the owner has removed by hand.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from akshi_mesh.config.labels import why_no_effect
from identity.trust import Capability, TrustStore
from sandbox.agent_spec import AgentSpec

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit


class StaleRule(NamedTuple):
    """An entry of the list at `place`, a key path within the agent's table."""

    agent: str
    place: tuple[str, ...]
    text: str


def dids_by_name(store: TrustStore) -> dict[str, str]:
    """Return the DID for each name by which an allowlist can refer to a trusted node."""
    return {
        name: str(entry.did) for entry in store for name in (entry.petname, *entry.aliases) if name
    }


def stale_rules(
    before: Iterable[AgentSpec], after: Iterable[AgentSpec], dids: Mapping[str, str]
) -> list[StaleRule]:
    """Return the rules that depend on a permission that an agent has in `before`, but not `after`.

    `dids` is the result of `dids_by_name`, or empty if the trust store is not available.
    """
    newer = {spec.name: spec for spec in after}
    changed = (old for old in before if newer.get(old.name, old) != old)
    return [rule for old in changed for rule in _stale(old, newer[old.name], dids)]


def _stale(old: AgentSpec, new: AgentSpec, dids: Mapping[str, str]) -> Iterator[StaleRule]:
    from sandbox.capabilities.standing import is_revoked  # loaded late: few commands need it

    for rule, capability in _allow_rules(old):
        if is_revoked(rule.text, capability, old, new, dids):
            yield rule
    yield from (rule for rule in _sources(old) if why_no_effect(rule.text, new))


def rules_in_force(spec: AgentSpec, dids: Mapping[str, str]) -> Iterator[StaleRule]:
    """Yield the rules of an agent whose permissions it currently has."""
    from sandbox.capabilities.standing import may_apply

    for rule, capability in _allow_rules(spec):
        if may_apply(rule.text, capability, spec, dids):
            yield rule
    yield from _sources(spec)


def _allow_rules(spec: AgentSpec) -> Iterator[tuple[StaleRule, Capability | None]]:
    for capability, rule in spec.approval.items():
        for text in rule.allow:
            yield StaleRule(spec.name, ("approval", capability.value, "allow"), text), capability
    for text in spec.labels.allow if spec.labels else ():
        yield StaleRule(spec.name, ("labels", "allow"), text), None


def _sources(spec: AgentSpec) -> Iterator[StaleRule]:
    """Yield the entries of `trusted` and `public` that the agent can read."""
    if spec.labels is None:
        return
    for key, sources in (("trusted", spec.labels.trusted), ("public", spec.labels.public)):
        for source in sources:
            if not why_no_effect(source, spec):
                yield StaleRule(spec.name, ("labels", key), source)


def revived_rules(
    original: ConfigEdit, before: Iterable[AgentSpec], after: Iterable[AgentSpec]
) -> Iterator[StaleRule]:
    """Yield the rules in the file `original` for capabilities that their agents gain only now.

    Such rules would silently take effect again, since no page or command lists them. They are left
    over from an earlier release, or from a permission that was removed by hand since the last
    reload or start.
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
