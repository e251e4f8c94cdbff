"""Pin the descriptions of the agents that an agent may ask, and list the ones to offer.

A description goes into the model's system prompt. It is copied into runtime.toml when the owner
grants the agent, so that the other node cannot replace it with instructions later.
"""

import ast
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from akshi_mesh.api.errors import ControlError
from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.operations import AskableAgent
from akshi_mesh.features.agents.rights import read_allowed
from identity.files import load_trust
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import DOCUMENTS, FOLDER, PYTHON
from sandbox.capabilities.a2a import SELF, AgentPattern
from sandbox.errors import MalformedInput
from sandbox.formats.plain_text import replace_unprintable, truncate

DESCRIPTION_CHARS_MAX: Final = 200  # each one is part of every prompt
PINS_MAX: Final = 64  # per grant, since a peer decides how many agents a wildcard matches


class NodeAgents(NamedTuple):
    """The agents on a node or pool. An offline node's are incomplete, as they may have changed."""

    descriptions: dict[str, str]  # by address
    is_complete: bool
    documents: frozenset[str] = frozenset()  # the addresses of the owner's documents agents


def listings_for(node: EditedNode, name: str, rights: Sequence[str]) -> dict[str, NodeAgents]:
    """Query the nodes and pools that `rights` name, if the agent `name` needs descriptions."""
    targets = read_allowed(rights).get(Capability.A2A, ())
    spec = node.find(name) if targets else None
    if spec is None or spec.command or Capability.INFERENCE not in spec.capabilities:
        return {}
    return {where: _agents_on(node, where) for where in {peer.node for peer in _patterns(rights)}}


def descriptions_for(
    node: EditedNode, name: str, rights: Sequence[str], listings: dict[str, NodeAgents]
) -> dict[str, str]:
    """Return the descriptions in `listings` of the agents that `rights` let `name` ask."""
    if not listings:
        return {}
    found: dict[str, str] = {}
    for pattern in _patterns(rights):
        listed = listings[pattern.node].descriptions.items()
        covered = [(address, about) for address, about in listed if pattern.covers(address)]
        found.update(covered[:PINS_MAX])
    skipped = _not_offered(node, name)
    return {address: about for address, about in found.items() if address not in skipped}


def _patterns(rights: Sequence[str]) -> list[AgentPattern]:
    patterns = []
    for target in read_allowed(rights).get(Capability.A2A, ()):
        with suppress(MalformedInput):  # `add_rights` reports it
            patterns.append(AgentPattern.parse(target))
    return patterns


def documents_among(
    node: EditedNode, name: str, addresses: Iterable[str], listings: dict[str, NodeAgents]
) -> tuple[str, ...]:
    """Return the `addresses` that the assistant `name` may ask without approval."""
    documents = {address for listed in listings.values() for address in listed.documents}
    found = tuple(address for address in addresses if address in documents)
    return found if found and node.spec(name).is_assistant else ()


def pin(
    edit: ConfigEdit, name: str, descriptions: dict[str, str], documents: Collection[str] = ()
) -> None:
    """Write `descriptions` to the agent `name`, and drop those of agents that it may not ask."""
    if not descriptions:
        return
    spec = edit.check().agent(name)
    pinned = {known.agent: known.description for known in spec.peer_descriptions} | descriptions
    marked = {known.agent for known in spec.peer_descriptions if known.documents}
    marked = marked.difference(descriptions).union(documents)
    key_path = (*edit.agent(name), "peers", "pinned")
    edit.remove(key_path)
    for address, description in pinned.items():
        if _may_ask(spec, address):
            mark = {"documents": True} if address in marked else {}
            edit.append(key_path, {"agent": address, "description": description, **mark})


def askable(node: EditedNode, name: str) -> list[AskableAgent]:
    """List the agents that `name` may ask, and the others on the owner's devices."""
    spec = node.spec(name)
    pinned = {known.agent: known.description for known in spec.peer_descriptions}
    found = {line: "" for line in spec.peers_allowed if "*" not in line}
    for device in (SELF, *_device_names(node)):
        found |= _agents_on(node, device).descriptions
    found |= {address: about for address, about in pinned.items() if _may_ask(spec, address)}
    skipped = _not_offered(node, name)
    return [
        AskableAgent(address, about, _may_ask(spec, address))
        for address, about in found.items()
        if address not in skipped
    ]


def peers_of(spec: AgentSpec) -> list[AgentPattern]:
    """Return the patterns of the agents that `spec` may ask."""
    lines = spec.peers_allowed if Capability.A2A in spec.capabilities else ()
    return [AgentPattern.parse(line) for line in lines]


def _may_ask(spec: AgentSpec, address: str) -> bool:
    return any(peer.covers(address) for peer in peers_of(spec))


def _not_offered(node: EditedNode, name: str) -> set[str]:
    """Return the addresses of the agent `name`, and of the agents with a tool of their own."""
    specs = node.last_config().agents
    others = [spec.name for spec in specs if spec.world or spec.builtin == PYTHON]
    return {f"{SELF}/{agent}" for agent in (name, *others)}


def _device_names(node: EditedNode) -> list[str]:
    names = [entry.petname for entry in load_trust(node.home.path) if entry.approves]
    if node.is_running:
        from akshi_mesh.features.devices import operations as devices

        with suppress(ControlError):  # a host-only device does not approve, but has agents
            listed = node.call(devices.list_)
            names += [device.name for device in listed if device.state in ("online", "offline")]
    return [name for name in dict.fromkeys(names) if name]


def _agents_on(node: EditedNode, where: str) -> NodeAgents:
    """Return the agents on the node or pool `where`."""
    if not node.is_running:
        specs = node.last_config().agents if where == SELF else ()
        found = {f"{SELF}/{spec.name}": _configured_description(spec) for spec in specs}
        own = frozenset(f"{SELF}/{spec.name}" for spec in specs if spec.builtin == DOCUMENTS)
        return NodeAgents(found, is_complete=where == SELF, documents=own)
    from akshi_mesh.features.directory import operations as directory

    try:
        listings = node.call(directory.agents, where)
    except ControlError:  # the node may be added later
        return NodeAgents({}, is_complete=False)
    agents = {
        f"{where}/{agent.address.partition('/')[2]}": agent
        for listing in listings
        for agent in listing.agents
    }
    found = {address: _one_line(agent.description) for address, agent in agents.items()}
    is_pool = where.startswith("@")  # any of its members may get the task
    own = frozenset(at for at, agent in agents.items() if agent.is_own_documents and not is_pool)
    return NodeAgents(found, not any(listing.why for listing in listings), own)


def _configured_description(spec: AgentSpec) -> str:
    """Return a local agent's description, as far as a stopped node can tell."""
    if spec.description or not spec.builtin:
        return _one_line(spec.description)
    module = ast.parse((FOLDER / spec.builtin / "agent.py").read_text(encoding="utf-8"))
    return _one_line((ast.get_docstring(module) or "").partition("\n")[0])


def _one_line(text: str) -> str:
    return truncate(" ".join(replace_unprintable(text).split()), DESCRIPTION_CHARS_MAX)
