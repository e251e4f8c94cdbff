"""Determine whether a post, such as a reminder, will be announced to the owner.

A node *announces* a post by sending it to a notification destination or a messenger. Nodes tell
each other whose posts they announce, so a device can also rely on the owner's other devices.
"""

from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass

from akshi_mesh.context.posts import NoticeSink
from akshi_mesh.context.providers.owner import NotifyProvider
from sync.engine import SyncEngine
from sync.support import Announces


@dataclass(eq=False, repr=False)
class OwnerReach:
    """Knows which of the owner's devices can announce a post.

    Attributes:
        own_devices: Returns the owner's other devices.
        devices_of: Returns the devices that receive a local agent's posts.
    """

    mesh: SyncEngine
    notify: NotifyProvider
    sinks: Collection[NoticeSink]
    _: KW_ONLY
    own_devices: Callable[[], Collection[bytes]]
    devices_of: Callable[[str], Collection[bytes]]

    def will_tell(self, agent: str | None, device: bytes | None = None) -> bool:
        """Return whether the owner is notified of a post from `agent`, without opening a chat.

        `device` is the device that started the post's conversation, if known. An `agent` of None
        stands for this node's own notices, which other devices do not receive.
        """
        if self._announces_here():
            return True
        if agent is None:
            return False
        devices = self.devices_of(agent)
        announces = self.mesh.support.announces
        if any(announces(peer, Announces.ALL) for peer in devices):
            return True
        return device is not None and device in devices and announces(device, Announces.OWN_CHATS)

    def advertise(self) -> None:
        """Tell other nodes whether this node announces their posts."""
        # A messenger announces the posts in its own chats, whichever node runs the agent.
        peers = {peer: Announces.OWN_CHATS for sink in self.sinks for peer in sink.agent_nodes()}
        if self._announces_here():
            peers |= dict.fromkeys(self.own_devices(), Announces.ALL)
        self.mesh.announce_for(peers)

    def _announces_here(self) -> bool:
        has_messenger = any(sink.is_on() for sink in self.sinks)
        return self.notify.is_on or has_messenger
