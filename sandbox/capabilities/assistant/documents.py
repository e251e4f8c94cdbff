"""Decide who gets whole files from a documents agent, and which agents to ask for them.

See "Whole files" in docs/reference/documents.md.
"""

from collections.abc import Iterable

from identity.keys import Did
from sandbox.builtin import DOCUMENTS
from sandbox.capabilities.a2a import pattern_of
from sandbox.capabilities.base import CallContext
from sandbox.rules.permissions import client_in


def may_get_files(context: CallContext) -> bool:
    """Return whether only this node and unrestricted full devices sent or forwarded the task."""
    task = context.task
    # A chain that starts with an agent does not say for whom that agent works.
    if client_in(task.chain) or (task.chain and "/" in task.chain[0]):
        return False
    nodes = {hop.partition("/")[0] for hop in (task.sender, task.originator, *task.chain)}
    devices = context.ports.devices
    return all(
        devices is not None and devices.is_unrestricted(Did.parse(node).public_key)
        for node in nodes - {context.me}
    )


def own_agents(context: CallContext, addresses: Iterable[str]) -> list[str]:
    """Return the documents agents on the owner's devices, among `addresses`.

    The usual name counts too, since a device with release 0.6 does not say which agents are built
    in. A wrong guess costs only a request, which passes the gate like any other message.
    """
    devices = context.ports.devices
    pinned = {pin.agent for pin in context.agent.peer_descriptions if pin.documents}
    found = []
    for address in addresses:
        pattern = pattern_of(address)
        if pattern.agents == DOCUMENTS or address in pinned:
            node = pattern.did(me=context.me, resolve=context.resolve) or ""
            key = Did.parse(node).public_key if node.startswith("did:") else b""
            if node == context.me or (devices is not None and devices.role_of(key)):
                found.append(address)
    return found if may_get_files(context) else []


def have_rules(context: CallContext, addresses: Iterable[str]) -> bool:
    """Return whether each agent has an allow rule. The gate still decides whether it applies."""
    allow = context.agent.labels.allow if context.agent.labels else ()
    rules = {rule.removesuffix(" if documents") for rule in allow}
    return all(f"send {address}" in rules for address in addresses)
