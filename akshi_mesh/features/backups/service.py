"""Run this node's automatic copies, and hold the copies of the owner's other devices."""

import shutil
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn

import trio

from akshi_mesh.api.errors import Damaged
from akshi_mesh.features.backups import health, survey, transfer
from akshi_mesh.features.backups.generations import exchange
from akshi_mesh.features.backups.operations import CopyDelivery, CopyResult, RemoteCopies
from akshi_mesh.features.backups.progress import own_folder
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.features.backups.sender import CopySender
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.features.backups.stream_io import SERVICE
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.streams.stream import LinkStream
from identity.errors import IdentityError

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import LastCopy
    from akshi_mesh.context.node_context import NodeContext

TABLES: Final[tuple[str, ...]] = ()
PRUNE_INTERVAL_S: Final = 3_600.0  # each arrival of a copy prunes too
VERIFY_INTERVAL_MS: Final = DAY_MS  # a check reads all held copies


class BackupsService:
    """Makes this node's copies, holds those of other devices, and exchanges generations."""

    def __init__(self, node: NodeContext) -> None:
        self.holder = transfer.CopyHolder(node)
        self.generations = exchange.attach(node)
        self._node = node
        self._sender: CopySender | None = None
        self._settings_error: str | None = None
        self._switching = trio.Lock()
        self._nursery: trio.Nursery | None = None

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Make copies, and verify and prune the held ones, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            await self._reload_settings()
            task_status.started()
            verified_ms = 0
            while True:
                await trio.sleep(PRUNE_INTERVAL_S)
                with contained("copy.failed"):
                    if abs(wall_ms() - verified_ms) >= VERIFY_INTERVAL_MS:
                        verified_ms = wall_ms()
                        await self.holder.verify()
                    await self.holder.prune()

    async def receive(self, stream: LinkStream) -> None:
        await self.holder.serve(stream, self.generations.id_of(stream.peer))

    async def held_elsewhere(self, device: bytes) -> list[RemoteCopies]:
        return await survey.ask_devices(self._node, device)

    async def _reload_settings(self) -> None:
        """Start, replace or stop the sender, so that it matches the settings file."""
        assert self._nursery is not None, "the service is running"
        home = self._node.home
        async with self._switching:
            self._settings_error = None
            try:
                settings = CopySettings.load(home)
            except (IdentityError, OSError) as failure:
                settings = None
                self._settings_error = (
                    f"no copies are made: {CopySettings.path_in(home)}: {failure}"
                )
            if self._sender and self._sender.settings != settings:
                self._sender.stop()
                self._sender = None
            if settings is None and own_folder(home).exists():
                delete = partial(shutil.rmtree, own_folder(home), ignore_errors=True)
                await trio.to_thread.run_sync(delete)
            elif settings is not None and self._sender is None:
                self._sender = CopySender(self._node, settings)
                self._nursery.start_soon(self._sender.run)

    async def copy_now(self) -> CopyResult:
        """Reload the settings, make a copy if anything has changed, and send it to each holder.

        A holder's failure is reported in the result.

        Raises:
            Damaged: The settings are unreadable, or the copy could not be made.
        """
        while True:
            await self._reload_settings()
            if self._settings_error:
                raise Damaged(self._settings_error, hint=health.TURN_ON)
            if self._sender is None:
                return CopyResult(is_on=False)
            if result := await self._try_copy(self._sender):
                return result

    async def _try_copy(self, sender: CopySender) -> CopyResult | None:
        """Make and send a copy. Return None if another task has made its result obsolete."""
        await sender.make_if_changed()
        if sender is not self._sender:  # the settings have changed, which has stopped `sender`
            return None
        if sender.progress.error:
            raise Damaged(f"could not make a copy: {sender.progress.error}")
        if not sender.progress.parts:  # a concurrent transfer has found them corrupt
            return None
        newest = sender.progress.parts[-1]

        async def send(key: bytes) -> None:
            await sender.send(key)
            await sender.send_files(key)

        async with trio.open_nursery() as nursery:
            for key in sender.destinations:
                nursery.start_soon(send, key)
        if sender is not self._sender:  # a stopped sender does not record its deliveries
            return None
        deliveries = []
        for state in map(sender.state_of, sender.destinations):
            has_copy = state.made_ms >= newest.made_ms and not state.error
            why = "" if has_copy else state.error or "it is offline"
            name = sender.health.holder_name(state.key)
            files = sender.progress.files_of(state.key)
            deliveries.append(
                CopyDelivery(name, has_copy, why, state.is_same_machine, files.missing, files.why)
            )
        return CopyResult(
            is_on=True,
            made_ms=newest.made_ms,
            size_bytes=newest.size_bytes,
            deliveries=tuple(deliveries),
            left_out=sender.progress.left_out,
        )

    def last_copy(self) -> LastCopy | None:
        return self._sender.health.last_copy() if self._sender else None

    def warnings(self) -> Iterator[str]:
        """Yield the warnings about backups that `status` shows."""
        node = self._node
        if self._settings_error:
            yield f"{self._settings_error}: {health.TURN_ON}"
        elif self._sender:
            yield from map(str, self._sender.health.problems(wall_ms()))
        else:
            agents = node.config.agents
            yield from map(str, health.problems_without_copies(node.home, agents, wall_ms()))

    def link_up(self, peer: bytes) -> None:
        if self._sender:
            self._sender.link_up(peer)

    def link_room(self, peer: bytes) -> None:
        """Do nothing: streams have their own flow control."""

    def link_down(self, peer: bytes) -> None:
        """Do nothing: a transfer fails together with its link."""


def build(node: NodeContext) -> BackupsService:
    """Create the backup service, and accept the copies of the owner's other devices."""
    service = BackupsService(node)
    holder = service.holder
    node.links.streams.serve(SERVICE, handle=service.receive, check=holder.check)
    survey.attach(node)
    node.observers.append(service)
    node.warnings.append(service.warnings)
    node.backups = service
    node.runs.append(service.run)
    return service
