"""Decide who gets whole files from a documents agent, and which agents to ask for them.

See "Whole files" in docs/spec/assistant.md.
"""

from collections.abc import Iterable

from identity.keys import Did
from sandbox.builtin import DOCUMENTS
from sandbox.capabilities.a2a import pattern_of
from sandbox.capabilities.base import CallContext
from sandbox.rules.own_documents import CONDITION
from sandbox.rules.permissions import client_in


def may_get_files(context: CallContext) -> bool:
    """Return whether only this node and unrestricted full devices sent or forwarded the task."""
    task = context.task
    # A delegation chain that starts with an agent (`NODE/AGENT`) does not say who asked that agent.
    starts_with_agent = bool(task.chain) and "/" in task.chain[0]
    if starts_with_agent or client_in(task.chain):
        return False
    nodes = {hop.partition("/")[0] for hop in (task.sender, task.originator, *task.chain)}
    devices = context.ports.devices
    return all(
        devices is not None and devices.is_unrestricted(Did.parse(node).public_key)
        for node in nodes - {context.me}
    )


def own_agents(context: CallContext, addresses: Iterable[str]) -> list[str]:
    """Return the documents agents on the owner's devices, among `addresses`.

    An agent counts if its pinned description says so, or if it has the default name. The name is
    needed because a stored pin may predate the mark for built-in documents agents. A wrong
    guess costs only one request, which the gate checks like any other message.
    """
    if not may_get_files(context):
        return []
    pinned = {pin.agent for pin in context.agent.peer_descriptions if pin.documents}
    return [
        address
        for address in addresses
        if (pattern_of(address).agents == DOCUMENTS or address in pinned)
        and _is_on_own_device(context, address)
    ]


def _is_on_own_device(context: CallContext, address: str) -> bool:
    node = pattern_of(address).did(me=context.me, resolve=context.resolve) or ""
    if node == context.me:
        return True
    devices = context.ports.devices
    if devices is None or not node.startswith("did:"):
        return False
    return bool(devices.role_of(Did.parse(node).public_key))


def have_rules(context: CallContext, addresses: Iterable[str]) -> bool:
    """Return whether each agent has an allow rule. The gate still decides whether it applies."""
    allow = context.agent.labels.allow if context.agent.labels else ()
    rules = {rule.removesuffix(CONDITION) for rule in allow}
    return all(f"send {address}" in rules for address in addresses)
