"""Print what the owner should know about an agent's new permissions, such as which are useless."""

import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.config.agents import blocked_endpoints
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import Config
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.changes.peers import peers_of
from akshi_mesh.features.agents.rights import read_allowed
from akshi_mesh.features.agents.unused_grants import unused_grants
from akshi_mesh.presentation.escape import escape_text
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT, PYTHON_ADDRESS
from sandbox.capabilities.a2a import SELF, AgentPattern
from sandbox.rules.endpoint import PORTS, EndpointRule


def note_grant(session: Session, given: operations.RightsGiven) -> None:
    """Print everything that the owner should know about the result of `agents.allow`."""
    config = ConfigEdit(Path(given.file)).check()
    note_blocked_endpoints(given.agent, given.allow)
    _note_unused(given, config.agent(given.agent))
    _note_descriptions(given, config, is_running=session.home.is_held())
    for address in given.documents:
        output.note(escape_text(f"asking your documents agent {address} needs no approval"))
    note_warnings(given.warnings)
    if given.has_new_labels:
        note_new_labels(given.agent)
    if Capability.A2A in read_allowed(given.allow):
        note_repeated_calls(session, given.agent)


def note_new_labels(name: str) -> None:
    output.note(
        "labels are on: you are asked before untrusted text influences an action or "
        "private data is sent out"
    )
    output.note(f"to turn them off: akshi-node agents labels {name} --off")


def note_repeated_calls(session: Session, name: str) -> None:
    """Warn that labels make an agent's second call to a partner wait, and give the rule for it."""
    config = session.last_config()
    spec = next((agent for agent in config.agents if agent.name == name), None)
    # The assistant's user is there to answer each request, and should not be urged to waive them.
    if spec is None or spec.labels is None or spec.builtin:
        return
    unlabeled = [other.name for other in config.agents if other.labels is None]
    for peer in peers_of(spec):
        rule = f"send {peer.node}/{'AGENT' if '*' in peer.agents else peer.agents}"
        inherits_label = peer.node == SELF and not any(map(peer.covers_name, unlabeled))
        if not inherits_label and rule not in spec.labels.allow:
            output.note(
                f"an answer from {peer} is untrusted, so a second call in the same task needs "
                f"approval; to let {name} send it anything that it has read, without approval:"
            )
            output.hint(f"akshi-node agents labels {name} --allow {shlex.quote(rule)}")


def note_bucket_rules(name: str, rules: Sequence[str]) -> None:
    if rules:
        output.note(
            "a bucket is a private source. Reading it after another private source, or writing "
            "to it after any source, needs approval. To allow that:"
        )
    for rule in rules:
        output.hint(f"akshi-node agents labels {name} --allow {shlex.quote(rule)}")


def note_service_rules(session: Session, name: str) -> None:
    """Print the label rules that an agent needs to use its buckets and databases freely."""
    from akshi_mesh.features.agents.changes.grant_warnings import database_warnings
    from akshi_mesh.features.agents.changes.private_sources import bucket_rules, needed_rules

    config = session.last_config()
    bindings = [source.binding for source in config.secrets]
    for spec in config.agents:
        if spec.name == name:
            note_bucket_rules(name, bucket_rules(spec, spec.s3))
            note_warnings(database_warnings(name, needed_rules(spec, bindings)))


def note_writable(given: operations.RightsGiven) -> None:
    """Say what a writable folder means, and what the agent still needs in order to write."""
    spec = ConfigEdit(Path(given.file)).check().agent(given.agent)
    output.note(f"anyone who can read the folder can read what {spec.name} writes there")
    output.note(f"labels are on for {spec.name}, so a write after untrusted text needs approval")
    if spec.builtin and spec.builtin != ASSISTANT:
        output.note(f"--write has no effect: the built-in {spec.builtin} agent does not write")


def note_blocked_endpoints(name: str, rights: Sequence[str]) -> None:
    """Warn about HTTP permissions in `rights` that have no effect because the host is not public.

    Such a permission needs the `private` flag, so also print the command that adds the flag.
    """
    targets = read_allowed(rights).get(Capability.HTTP_FETCH, ())
    rules = [EndpointRule.parse(target) for target in targets]
    blocked = dict(blocked_endpoints(rules))
    for target, rule in zip(targets, rules, strict=True):
        if why := blocked.get(rule):
            output.note(f"{rule} is not a public address ({why}), so its rule needs 'private'")
            output.hint(command_to_allow(name, f"http_fetch:private {rule}"))
        # A rule without a scheme means HTTPS, which local servers rarely use.
        if (why or rule.is_loopback) and "://" not in target:
            port = PORTS["http"] if rule.port == PORTS["https"] else rule.port
            plain_http = replace(rule, scheme="http", port=port, is_private=True)
            output.note("that rule allows only HTTPS; for plain HTTP, add the scheme")
            output.hint(command_to_allow(name, f"http_fetch:{plain_http}"))


def _note_unused(given: operations.RightsGiven, spec: AgentSpec) -> None:
    """Warn about the new permissions that give a built-in agent nothing to use."""
    unused = list(unused_grants(spec, given.allow))
    for grant in unused:
        output.note(f"{grant.right} has no effect: {grant.why}")
    if any(grant.needs_setting for grant in unused):
        setting = f"set grant_tools = true for {spec.name} in {given.file}"
        output.hint(f"{setting}, then: akshi-node reload")


def _note_descriptions(given: operations.RightsGiven, config: Config, *, is_running: bool) -> None:
    """Show how each granted agent is described to the model, or why that is unknown.

    A description is *pinned*: it is copied into the configuration when the agent is granted.
    """
    # On a stopped node, an empty description only means that the description is not known.
    pinned = [pin for pin in given.pinned if pin.description or is_running]
    for pin in pinned:
        about = f"is described as: {pin.description}" if pin.description else "has no description"
        output.note(escape_text(f"{pin.address} {about}"))
    why = "it is not available now" if is_running else "this node is stopped"
    for target in _targets_to_describe(given, config):
        if not any(AgentPattern.parse(target).covers(pin.address) for pin in pinned):
            output.note(f"could not get a description of {target} for the model: {why}")
            command = command_to_allow(given.agent, f"a2a:{target}")
            output.hint(f"check the name, or repeat this when both nodes run: {command}")


def _targets_to_describe(given: operations.RightsGiven, config: Config) -> list[str]:
    """Return the granted agents that the model only knows by their descriptions."""
    if not config.agent(given.agent).grant_tools:
        return []
    with_own_tool = {PYTHON_ADDRESS, *(f"self/{spec.name}" for spec in config.agents if spec.world)}
    reported_missing = {warning.right for warning in given.warnings}
    return [
        target
        for target in read_allowed(given.allow).get(Capability.A2A, ())
        if target not in with_own_tool and f"a2a:{target}" not in reported_missing
    ]


def command_to_allow(agent: str, right: str) -> str:
    return shlex.join(("akshi-node", "agents", "allow", agent, right))


def note_warnings(warnings: Sequence[operations.GrantWarning]) -> None:
    for warning in warnings:
        output.note(warning.why)
        output.hint(warning.hint)
