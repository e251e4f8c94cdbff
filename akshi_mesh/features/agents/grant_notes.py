"""Print what the owner should know about an agent's new permissions, such as which are useless."""

import shlex
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.config.agents import blocked_endpoints
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.rights import read_allowed
from akshi_mesh.features.agents.unused_grants import unused_grants
from akshi_mesh.presentation.escape import escape_text
from identity.trust import Capability
from sandbox.builtin import ASSISTANT, PYTHON_ADDRESS
from sandbox.capabilities.a2a import AgentPattern
from sandbox.rules.endpoint import PORTS, EndpointRule


def note_grant(session: Session, given: operations.RightsGiven) -> None:
    """Print everything that the owner should know about the result of `agents.allow`."""
    note_blocked_endpoints(given.agent, given.allow)
    _note_unused(given)
    _note_descriptions(session, given)
    for address in given.documents:
        output.note(escape_text(f"asking your documents agent {address} needs no approval"))
    note_warnings(given.warnings)


def note_writable(given: operations.RightsGiven) -> None:
    """Say what a writable folder means, and what the agent still needs in order to write."""
    spec = ConfigEdit(Path(given.file)).check().agent(given.agent)
    output.note(f"anyone who can read the folder can read what {spec.name} writes there")
    output.note(f"labels are on for {spec.name}, so a write after untrusted text needs approval")
    if spec.builtin == ASSISTANT and not spec.behaviors.has_note_tools:
        output.note(f"{spec.name} has the tools of release 0.6, which cannot write")
        output.hint(f'set edition = "0.7" for {spec.name} in {given.file}, then: akshi-node reload')
    elif spec.builtin and spec.builtin != ASSISTANT:
        output.note(f"--write has no effect: the built-in {spec.builtin} agent does not write")


def note_blocked_endpoints(name: str, rights: Sequence[str]) -> None:
    """Warn about HTTP permissions in `rights` that have no effect because the host is not public.

    Such a permission needs the `private` flag, so also print the command that adds the flag.
    """
    targets = read_allowed(rights).get(Capability.HTTP_FETCH, ())
    without_scheme = [EndpointRule.parse(target) for target in targets if "://" not in target]
    for rule, why in blocked_endpoints([EndpointRule.parse(target) for target in targets]):
        right = shlex.quote(f"http_fetch:private {rule}")
        output.note(f"{rule} is not a public address ({why}), so its rule needs 'private'")
        output.hint(f"akshi-node agents allow {shlex.quote(name)} {right}")
        # A rule without a scheme means HTTPS, which local servers rarely use.
        if rule.scheme == "https" and rule in without_scheme:
            port = PORTS["http"] if rule.port == PORTS["https"] else rule.port
            right = shlex.quote(f"http_fetch:private {replace(rule, scheme='http', port=port)}")
            output.note("that rule allows only HTTPS; for plain HTTP, add the scheme")
            output.hint(f"akshi-node agents allow {shlex.quote(name)} {right}")


def _note_unused(given: operations.RightsGiven) -> None:
    """Warn about the new permissions that give a built-in agent nothing to use."""
    edit = ConfigEdit(Path(given.file))
    spec = edit.check().agent(given.agent)
    unused = list(unused_grants(spec, given.allow))
    for grant in unused:
        output.note(f"{grant.right} has no effect: {grant.why}")
    if any(grant.needs_setting for grant in unused):
        output.hint(
            f"set grant_tools = true for {spec.name} in {edit.path}, then: akshi-node reload"
        )


def _note_descriptions(session: Session, given: operations.RightsGiven) -> None:
    """Show how each granted agent is described to the model, or why that is unknown.

    A description is *pinned*: it is copied into the configuration when the agent is granted.
    """
    is_running = session.home.is_held()
    pinned = [pin for pin in given.pinned if pin.description or is_running]
    for pin in pinned:
        about = f"is described as: {pin.description}" if pin.description else "has no description"
        output.note(escape_text(f"{pin.address} {about}"))
    targets = read_allowed(given.allow).get(Capability.A2A, ())
    specs = ConfigEdit(Path(given.file)).check().agents if targets else ()
    grantee = next((spec for spec in specs if spec.name == given.agent), None)
    if grantee is None or not grantee.behaviors.grant_tools:
        return
    # An agent needs no description if it has a built-in tool, or was already reported as missing.
    has_own_tool = {PYTHON_ADDRESS, *(f"self/{spec.name}" for spec in specs if spec.world)}
    ineffective = read_allowed(warning.right for warning in given.warnings if warning.right)
    missing = set(ineffective.get(Capability.A2A, ()))
    for target in targets:
        is_pinned = any(AgentPattern.parse(target).covers(pin.address) for pin in pinned)
        if not is_pinned and target not in has_own_tool | missing:
            why = "it is not available now" if is_running else "this node is stopped"
            output.note(f"could not get a description of {target} for the model: {why}")
            command = shlex.join(("akshi-node", "agents", "allow", given.agent, f"a2a:{target}"))
            output.hint(f"check the name, or repeat this when both nodes run: {command}")


def note_warnings(warnings: Sequence[operations.GrantWarning]) -> None:
    for warning in warnings:
        output.note(warning.why)
        output.hint(warning.hint)
