"""Find the permissions that a built-in agent holds but cannot use."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT, BUILTINS, PYTHON_ADDRESS
from sandbox.capabilities import DECLARATIONS
from sandbox.rules.endpoint import EndpointRule

# The capabilities that give an agent's model a tool for reading or sending data.
TOOL_CAPABILITIES: Final = (Capability.FILESYSTEM, Capability.HTTP_FETCH, Capability.A2A)


@dataclass(frozen=True, slots=True)
class UnusedGrant:
    """A permission without effect. `needs_setting` is true if `grant_tools` would give it one."""

    right: str
    why: str
    needs_setting: bool = False


def unused_grants(spec: AgentSpec, rights: Sequence[str]) -> Iterator[UnusedGrant]:
    """Yield those of `rights`, such as `filesystem:DIR`, that the agent `spec` never uses.

    The node cannot tell what other agents' code uses, so only built-in agents have any.
    """
    if not spec.builtin:
        return
    for right in rights:
        name, _, target = right.partition(":")
        capability = Capability(name)
        if capability in BUILTINS[spec.builtin].needs:
            continue
        if spec.builtin != ASSISTANT:
            yield UnusedGrant(right, f"the built-in {spec.builtin} agent does not use {name}")
        elif unused := _unused_by_assistant(spec, right, capability, target):
            yield unused


def _unused_by_assistant(
    spec: AgentSpec, right: str, capability: Capability, target: str
) -> UnusedGrant | None:
    is_memory = capability is Capability.DATABASE and spec.memory
    if is_memory or (capability is Capability.A2A and target == PYTHON_ADDRESS):
        return None
    if capability not in TOOL_CAPABILITIES:
        return UnusedGrant(right, f"the built-in assistant has no tool for {capability}")
    if not spec.grant_tools:
        why = f"{spec.name} gives its model no tools for folders, web hosts or agents"
        return UnusedGrant(right, why, needs_setting=True)
    targets = {
        Capability.FILESYSTEM: spec.filesystem_allowed,
        Capability.HTTP_FETCH: spec.endpoints,
        Capability.A2A: spec.peers_allowed,
    }
    if not targets[capability]:
        return UnusedGrant(right, f"[agents.{DECLARATIONS[capability].section}] allows nothing")
    is_endpoint = capability is Capability.HTTP_FETCH and target
    if is_endpoint and "GET" not in EndpointRule.parse(target).methods:
        return UnusedGrant(right, "the built-in assistant only sends GET requests")
    return None
