"""Start and stop the channels of a running node."""

from typing import TYPE_CHECKING

import trio

from akshi_mesh.assistant.channels.channel import ChatPairing, RunningChannel
from akshi_mesh.assistant.channels.setup import ChannelSetup
from akshi_mesh.assistant.channels.store import ChannelRow, ChannelStore, all_channels
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.posts import OwnerNotice
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.assistant.channels.service import ChannelService


class ChannelManager:
    """Owns the running channels. It is also the `NoticeSink` for all of them."""

    def __init__(self, node: NodeContext, service: ChannelService, nursery: trio.Nursery) -> None:
        self.running: dict[str, RunningChannel] = {}
        self.setup = ChannelSetup(node, service, self)
        self._node = node
        self._nursery = nursery
        node.hooks.notice_sinks.append(self)
        for row in all_channels(node.database):
            if row.owner:
                self.start(row)
        node.notify.sinks_changed()

    def start(self, row: ChannelRow, pairing: ChatPairing | None = None) -> None:
        store = ChannelStore(self._node.database, row.name)
        self.running[row.name] = channel = RunningChannel(self._node, store, pairing)
        self._nursery.start_soon(channel.run)

    async def stop(self, name: str) -> None:
        if channel := self.running.pop(name, None):
            await channel.stop()
            self._node.notify.sinks_changed()

    def is_on(self) -> bool:
        return any(not channel.pairing for channel in self.running.values())

    def agent_nodes(self) -> list[bytes]:
        rows = all_channels(self._node.database)
        agents = (row.agent for row in rows if row.owner and row.name in self.running)
        return [Did.parse(agent.partition("/")[0]).public_key for agent in agents]

    def put(self, notice: OwnerNotice) -> None:
        for channel in self.running.values():
            if not channel.pairing:
                channel.outbox.add_notice(notice)
