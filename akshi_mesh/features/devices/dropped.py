"""Tell dropped and retired devices about the removal that left them out.

They are no longer trusted, so they cannot have a link. Without the roster, a dropped device would
keep trusting the stolen one. Spec: docs/spec/devices.md §4.
"""

from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.devices.exchange import BATCH_MAX, DEVICES, GroupMessage
from akshi_mesh.features.devices.state import GroupState
from akshi_mesh.transport.base import Messages
from sync.clock import DAY_MS

# A dropped key may be a thief's, and a handshake reveals that this node is running, and where.
ANSWERED_MS: Final = 30 * DAY_MS


@dataclass(frozen=True, slots=True)
class DroppedDevices:
    """Supplies the transport with the last messages for devices that a roster has left out."""

    state: GroupState
    node: NodeContext

    def is_owed(self, key: bytes) -> bool:
        """Return whether `key` may complete a handshake in order to receive the rosters."""
        group = self.state.group
        known = self.state.known.get(key)
        if group is None or known is None or not known.is_dropped:
            return False
        is_lost = key in group.removed and not group.is_retired(key)
        is_recent = known.ended_ms > self.node.trust.now_ms() - ANSWERED_MS
        return is_recent and not is_lost and not self.node.trust.store.is_revoked(key)

    def messages_for(self, key: bytes) -> Messages:
        group = self.state.group
        if group is None or not self.is_owed(key):
            return []
        messages = [GroupMessage(group.id, (roster,)) for roster in group.rosters()]
        messages.insert(0, GroupMessage(group.id, tuple(group.retirements()[-BATCH_MAX:])))
        return [(DEVICES, message.encode()) for message in messages]

    def dial(self, key: bytes) -> None:
        """Dial a device that was just left out, in case it has no address of this node."""
        if self.is_owed(key):
            addresses = self.node.addresses.addresses(key, trio.current_time())
            self.node.links.dial_farewell(key, addresses)
