"""Find the pairs of devices that can only connect through one third device."""

from collections.abc import Iterator
from itertools import combinations
from typing import Final, NamedTuple

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.devices.contacts import dialable, is_on_this_machine
from akshi_mesh.features.devices.state import GroupState
from identity.device_records import DeviceContact

DIRECT_BY_S: Final = 30.0  # a relayed link this old has failed to become a direct one


class IndirectPair(NamedTuple):
    """Two devices that need `via` to connect. `is_closed` if neither accepts connections."""

    first: bytes
    second: bytes
    via: bytes
    is_closed: bool


def indirect_pairs(state: GroupState, node: NodeContext) -> Iterator[IndirectPair]:
    """Yield the pairs that lose their connection when one other member is off.

    The members' contacts show who accepts connections. For this node's own pairs, a link that stays
    relayed also shows that the published addresses do not work.
    """
    group = state.group
    if group is None:
        return
    contacts = {key: contact for key in state.members() if (contact := group.contact(key))}
    listening = {key for key, contact in contacts.items() if _is_listening(contact)}
    local = {key for key in contacts if key == node.me or is_on_this_machine(node, key)}
    for first, second in combinations(contacts, 2):
        pair = {first, second}
        if pair <= local or set(contacts[first].brokers) & set(contacts[second].brokers):
            continue
        link = node.links.info(min(pair - {node.me})) if node.me in pair else None
        if link and link.state == "up" and link.via is None:
            continue
        others = listening - pair
        if len(others) != 1:
            continue
        is_closed = pair.isdisjoint(listening)
        if is_closed or (link and link.via in others and link.since_s > DIRECT_BY_S):
            yield IndirectPair(first, second, min(others), is_closed)


def _is_listening(contact: DeviceContact) -> bool:
    return any(dialable(contact, hostnames=True, loopback=False))
