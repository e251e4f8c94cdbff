"""List and remove channels. Everything else is imported only once a node has a channel."""

import shutil
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Final, Literal

import trio

from akshi_mesh.api.errors import NotFound, Unavailable
from akshi_mesh.assistant.channels.store import SCHEMA, ChannelRow, ChannelStore, all_channels
from akshi_mesh.features.channels.operations import (
    ChannelInfo,
    Channels,
    MessengerName,
    PairingCandidate,
    PairingLink,
)
from akshi_mesh.features.secrets import operations as secrets
from identity.keys import Did
from sandbox.audit import AuditEvent

if TYPE_CHECKING:
    from akshi_mesh.assistant.channels.manager import ChannelManager
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode

TABLES: Final = SCHEMA


class ChannelService:
    """The channels of a stopped node."""

    def __init__(self, node: NodeContext | StoppedNode) -> None:
        self._node = node
        self._manager: ChannelManager | None = None

    async def manager(self) -> ChannelManager:
        raise Unavailable("the node is not running", hint="akshi-node run --detach")

    async def add(
        self,
        messenger: MessengerName,
        credential: str,
        *,
        agent: str,
        name: str | None,
        api_url: str | None,
        is_trusted: bool,
        is_conversational: bool | None,
    ) -> PairingLink:
        return await (await self.manager()).setup.add(
            messenger,
            credential,
            agent=agent,
            name=name,
            api_url=api_url,
            is_trusted=is_trusted,
            is_conversational=is_conversational,
        )

    async def candidate(self, name: str) -> PairingCandidate | None:
        return await (await self.manager()).setup.pairing_of(name).wait()

    async def confirm(self, name: str, user: str) -> ChannelInfo:
        (await self.manager()).setup.confirm(name, user)
        return self.info(self.get(name))

    def get(self, name: str) -> ChannelRow:
        for row in all_channels(self._node.database):
            if row.name == name:
                return row
        raise NotFound(f"no channel is named {name[:32]!r}", hint="akshi-node channels list")

    def listed(self) -> list[ChannelInfo]:
        return [self.info(row) for row in all_channels(self._node.database)]

    def info(self, row: ChannelRow) -> ChannelInfo:
        state: Literal["ready", "failing", "unpaired", "stopped"] = "ready"
        why = ""
        hint = ""
        running = self._manager.running.get(row.name) if self._manager else None
        if not row.owner:
            state = "unpaired"
            why = "no chat is paired"
            hint = pairing_command(row, self.shown_agent(row))
        elif running is None:
            state = "stopped"
        elif running.failures:
            failure = max(running.failures.values(), key=lambda failure: failure.needs_owner)
            state = "failing"
            why = str(failure)
            hint = failure.hint
        return ChannelInfo(
            name=row.name,
            messenger=row.messenger,
            agent=self.shown_agent(row),
            address=row.address,
            owner=row.owner_name,
            is_trusted=bool(row.is_trusted),
            state=state,
            why=why,
            hint=hint,
            unsent=ChannelStore(self._node.database, row.name).count_unsent(),
            is_conversational=bool(row.is_conversational),
        )

    def set_conversational(self, name: str, *, is_on: bool) -> ChannelInfo:
        ChannelStore(self._node.database, self.get(name).name).update(is_conversational=is_on)
        if self._manager and (running := self._manager.running.get(name)):
            running.menu.changed.notify()
        return self.info(self.get(name))

    def shown_agent(self, row: ChannelRow) -> str:
        did, _, agent = row.agent.partition("/")
        return f"{self._node.name_of(Did.parse(did).public_key)}/{agent}"

    async def remove(self, name: str) -> None:
        row = self.get(name)
        if self._manager is not None:
            self._manager.setup.notice_removal(name)
        with trio.CancelScope(shield=True):
            try:
                if row.owner:
                    self._node.audit.note(AuditEvent.TRUST, subject=name, code="channel-removed")
            finally:  # a lost phone must be cut off even if that cannot be recorded
                await self.erase(row)

    async def erase(self, row: ChannelRow) -> None:
        """Stop a channel, and delete whatever exists of its rows, token and account."""
        if self._manager is not None:
            await self._manager.stop(row.name)
        with self._node.database.transaction(fsync=True):
            ChannelStore(self._node.database, row.name).delete()
        if row.api_url:
            with suppress(NotFound):
                await self._node.call(secrets.remove, row.secret)
        directory = self._node.home.channels_path / row.name
        await trio.to_thread.run_sync(partial(shutil.rmtree, directory, ignore_errors=True))


class RunningChannelService(ChannelService):
    """The channels of a running node."""

    _node: NodeContext
    _nursery: trio.Nursery | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as self._nursery:
            if any(row.owner for row in all_channels(self._node.database)):
                await self.manager()
            task_status.started()
            await trio.sleep_forever()

    async def manager(self) -> ChannelManager:
        if self._nursery is None:
            raise Unavailable("the node is starting")
        if self._manager is None:
            # Importing the code that runs channels takes 0.1 s.
            module = await trio.to_thread.run_sync(import_module, f"{__package__}.manager")
            # Another caller may have been quicker.
            self._manager = self._manager or module.ChannelManager(self._node, self, self._nursery)
        return self._manager

    def warnings(self) -> Iterator[str]:
        running = self._manager.running if self._manager else {}
        for info in self.listed():
            if info.state == "failing":
                yield f"channel {info.name}: {info.why}; see: akshi-node channels list"
            elif info.state == "unpaired" and info.name not in running:  # not being paired now
                yield f"channel {info.name}: {info.why}; to pair one: {info.hint}"


def pairing_command(row: ChannelRow, agent: str) -> str:
    """Return the command that pairs a channel again. `agent` is its agent's address."""
    options = f"--agent {agent} --name {row.name}"
    options += f" --api-url {row.api_url}" if row.api_url else ""
    options += " --conversational" if row.is_conversational else ""
    return f"akshi-node channels add {row.messenger} {options}"


def build(node: NodeContext) -> Channels:
    """Create the channel service, and register its background task with `node`."""
    service = RunningChannelService(node)
    node.runs.append(service.run)
    node.warnings.append(service.warnings)
    return service


def build_offline(node: StoppedNode) -> Channels:
    """Create the channel service for a stopped node. It cannot add channels."""
    return ChannelService(node)
