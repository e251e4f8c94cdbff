"""Decide when this node makes a copy, and keep each destination up to date.

A *copy* is an automatic backup of one or two *parts*: a full backup, and perhaps a *difference*
from it. A destination, or *holder*, is another of the owner's devices, or a folder.
"""

from collections import defaultdict
from collections.abc import Collection
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn

import structlog
import trio

from akshi_mesh.errors import OperatorError
from akshi_mesh.features.backups import folders, making, sealed
from akshi_mesh.features.backups.file_transfer import delivery
from akshi_mesh.features.backups.health import CopyHealth, lacking_files
from akshi_mesh.features.backups.label import CopyLabel
from akshi_mesh.features.backups.progress import (
    FOLDER_KEY,
    CopyProgress,
    FilesState,
    HolderState,
    MadePart,
)
from akshi_mesh.features.backups.retention import DAY_MS
from akshi_mesh.features.backups.sealed_files.store import SealedFileStore
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.features.backups.store import PartOffer, folder_of
from akshi_mesh.features.backups.transfer import OutgoingCopy
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import wall_ms
from identity.errors import AkshiError
from identity.generations import Generation
from sandbox.pacing.signal import Signal

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

log = structlog.get_logger()

POLL_S: Final = 300.0  # a change is on a holder within 15 minutes, even if one attempt fails
STARTUP_S: Final = 30.0  # a node that has just started first catches up with its peers
PAUSE_S: Final = 2.0  # between offers, since a device that keeps reconnecting causes them
REOFFER_MS: Final = DAY_MS  # an offer makes a holder read and verify the whole copy
NOTIFY_AFTER_MS: Final = 3 * DAY_MS  # a holder may be off for a weekend
# Differences grow, so a change leads to a new full backup once the last one is this old.
FULL_AGE_MS_MAX: Final = 7 * DAY_MS
# The limit after the owner has erased data, so that the data leaves the newest copy within a day.
ERASED_AGE_MS_MAX: Final = 23 * 3_600_000
ERROR_CHARS_MAX: Final = 300
OTHER_GROUP: Final = (
    "this node has joined another device group; enter that group's recovery code: "
    "akshi-node backup --automatic"
)


def usable_base(parts: tuple[MadePart, ...], now_ms: int, *, has_erased: bool) -> MadePart | None:
    """Return the full part that the next difference can build on, or None if a new one is due."""
    if not parts:
        return None
    full, *difference = parts
    age_ms = abs(now_ms - full.made_ms)  # the clock may have been set back
    is_old = age_ms >= (ERASED_AGE_MS_MAX if has_erased else FULL_AGE_MS_MAX)
    is_outgrown = any(2 * part.size_bytes > full.size_bytes for part in difference)
    return None if is_old or is_outgrown else full


class _NodeState(NamedTuple):
    """A summary of everything that a copy contains. If it differs, a new copy is needed."""

    database_writes: int
    files_fingerprint: bytes


class CopySender:
    """Makes this node's copies under one set of `settings`, and sends them."""

    def __init__(self, node: NodeContext, settings: CopySettings) -> None:
        self.settings = settings
        self.progress = CopyProgress.load(node.home, settings)
        self.destinations: Collection[bytes] = ()  # the other devices, and perhaps `FOLDER_KEY`
        self._node = node
        # What the newest copy and its full part were made from. The owner may have changed or
        # erased something while the node was stopped, so both count as outdated at first.
        self._copied_state: _NodeState | None = None
        self._copied_erasures: int | None = None
        self._has_packer_failed = False  # perhaps because the full part's index is corrupt
        self._confirmed: set[bytes] = set()  # destinations that have the newest copy
        self._has_reported_files = False  # the owner is notified once per run
        self._is_folder_check_due = False
        self._making = trio.Lock()
        self._sending = defaultdict[bytes, trio.Lock](trio.Lock)
        self._sending_files = defaultdict[bytes, trio.Lock](trio.Lock)
        self._should_send = Signal()
        self._scope = trio.CancelScope()

    @property
    def health(self) -> CopyHealth:
        return CopyHealth(self.progress, self._node.name_of)

    async def run(self) -> None:
        """Copy the node after each change, until `stop` is called."""
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._poll)
                while True:
                    with contained("copy.failed"):
                        await self._find_destinations()
                    for key in self._outdated_destinations():
                        nursery.start_soon(self._catch_up, key)
                    await trio.sleep(PAUSE_S)
                    await self._should_send.wait()

    def stop(self) -> None:
        self._scope.cancel()

    async def _poll(self) -> NoReturn:
        offered_ms = wall_ms()
        if self.progress.error:
            # The restart may have removed the cause. For example, installing a release replaces
            # the packer under the old node. Report the failure only if it happens again.
            self._set_progress(replace(self.progress, error=""))
            with contained("copy.failed"):
                await self.make_if_changed()
            self._should_send.notify()
        # The period counts from the newest copy rather than from the start. Otherwise a node that
        # is only ever on for a few minutes, or that keeps crashing, would never make another one.
        await trio.sleep(min(STARTUP_S, POLL_S))
        age_s = abs(wall_ms() - self.progress.made_ms) / 1_000  # the clock may have been set back
        await trio.sleep(max(POLL_S - age_s, 0))
        while True:
            if abs(wall_ms() - offered_ms) >= REOFFER_MS:  # a holder's copy may have been damaged
                offered_ms = wall_ms()
                self._confirmed.clear()
                self._is_folder_check_due = True
            with contained("copy.failed"):
                await self.make_if_changed()
                self._notify_if_long_behind()
            if self._outdated_destinations():
                self._should_send.notify()
            await trio.sleep(POLL_S)

    def _notify_if_long_behind(self) -> None:
        progress = self.progress
        since_ms = max(progress.behind_since_ms, progress.notified_ms)
        if progress.behind_since_ms and wall_ms() - since_ms >= NOTIFY_AFTER_MS:
            days = (wall_ms() - progress.behind_since_ms) // DAY_MS
            kind = "new" if progress.is_complete else "complete"
            message = (
                f"{self.settings.permit.name} has had no {kind} backup for {days} days; "
                "to see why, run there: akshi-node doctor"
            )
            self._node.notify.announce_problem("backup", message)
            self._set_progress(replace(self.progress, notified_ms=wall_ms()))

    def _set_progress(self, progress: CopyProgress) -> None:
        """Replace and store `progress`. After `stop`, its file may belong to a new sender."""
        if progress != self.progress and not self._scope.cancel_called:
            self.progress = progress
            with suppress(OSError):  # on a full disk, `status` still reports it
                progress.save(self._node.home)

    def link_up(self, peer: bytes) -> None:
        """Offer the copy again to a device that has reconnected, since it may have lost it."""
        if self._node.devices.role_of(peer):
            self._confirmed.discard(peer)
            self._should_send.notify()

    async def _find_destinations(self) -> bool:
        """Update `destinations`. Return False if the device group has another recovery code."""
        node = self._node
        group = await trio.to_thread.run_sync(node.home_hooks.devices.stored_group, node.home)
        is_ours = group.id in (None, self.settings.permit.recovery)
        keys = [key for key in group.members if key != node.me and node.trust.has_entry(key)]
        keys += [FOLDER_KEY] if self.settings.folder else []
        self.destinations = keys if is_ours else ()
        holders = tuple(state for state in self.progress.holders if state.key in keys)
        files = tuple(state for state in self.progress.files if state.key in keys)
        self._set_progress(replace(self.progress, holders=holders, files=files))
        return is_ours

    async def make_if_changed(self) -> None:
        """Make a new copy, unless the newest one is current. A failure goes into `progress`."""
        async with self._making:
            try:
                if await self._find_destinations():
                    await self._make_part_if_due()
                    self._set_progress(replace(self.progress, error=""))
                    self._clear_lag_if_caught_up()
                else:
                    self._fail(OTHER_GROUP)
            except (OperatorError, AkshiError, OSError) as failure:
                self._fail(str(failure))
                if isinstance(failure, making.NodeDamaged) and not self.progress.notified_ms:
                    message = (
                        f"{self.settings.permit.name} has a damaged file, and makes no backups; "
                        "to see which, run there: akshi-node doctor"
                    )
                    self._node.notify.announce_problem("backup", message)
                    self._set_progress(replace(self.progress, notified_ms=wall_ms()))
            if not self._scope.cancel_called:  # after `stop`, the other parts are a new sender's
                await trio.to_thread.run_sync(self.progress.delete_other_parts, self._node.home)

    def _fail(self, why: str) -> None:
        why = self._node.cleaned(why)[:ERROR_CHARS_MAX]
        if why != self.progress.error:
            log.warning("copy.failed", why=why)
        behind_since_ms = self.progress.behind_since_ms or wall_ms()
        self._set_progress(replace(self.progress, error=why, behind_since_ms=behind_since_ms))

    async def _make_part_if_due(self) -> None:
        """Make a difference if there is a full part to build on, or else a new full part.

        An unchanged node keeps its copy, however old. The exceptions are a node without a usable
        copy, and a full part that has held erased data for too long.
        """
        node = self._node
        fingerprint = await trio.to_thread.run_sync(
            folders.fingerprint, node.home, node.config, abandon_on_cancel=True
        )
        state = _NodeState(node.database.written, fingerprint)
        erasures = node.erasure.requested_rounds
        has_erased = erasures != self._copied_erasures
        parts = () if self._has_packer_failed else self.progress.parts
        base = usable_base(parts, wall_ms(), has_erased=has_erased)
        must_drop_erased_data = has_erased and base is None
        if parts and state == self._copied_state and not must_drop_erased_data:
            return
        behind_since_ms = self.progress.behind_since_ms or wall_ms()
        self._set_progress(replace(self.progress, behind_since_ms=behind_since_ms))
        try:
            part, left_out = await making.make_part(node, self.settings.permit, base)
        except OperatorError:
            self._has_packer_failed = True
            raise
        self._has_packer_failed = False
        self._copied_state = state
        if base is None:
            self._copied_erasures = erasures
        self._confirmed.clear()
        new_parts = (base, part) if base else (part,)
        self._set_progress(replace(self.progress, parts=new_parts, left_out=left_out))

    def _outdated_destinations(self) -> list[bytes]:
        """Return the reachable destinations that may not have the newest copy.

        A running transfer may carry an older copy, or use a link that was just replaced. So one
        offer can queue behind it, and a destination is left out only if it already has that offer.
        """
        reachable = {FOLDER_KEY, *self._node.router.is_linked}
        return [
            key
            for key in self.destinations
            if key in reachable
            and key not in self._confirmed
            and not self._sending[key].statistics().tasks_waiting
        ]

    async def _catch_up(self, key: bytes) -> None:
        async with self._sending[key]:
            if key in self._confirmed:  # by the transfer that held the lock
                return
            await self._send_newest(key)
        # Files may take hours, during which many copies are made. One waiter covers all of them.
        if not self._sending_files[key].statistics().tasks_waiting:
            await self.send_files(key)

    async def send_files(self, key: bytes) -> None:
        """Send the newest copy's files to a destination, if it has that copy."""
        async with self._sending_files[key]:
            holder = self.state_of(key)
            if not self.progress.parts or holder.error or holder.made_ms != self.progress.made_ms:
                return
            is_done = False
            try:
                with contained("copy.failed"):
                    if key == FOLDER_KEY and self._is_folder_check_due:
                        await self._check_folder()
                    is_done = await delivery.deliver_files(
                        self._node, self.progress, key, self._record_files
                    )
            finally:
                if not is_done:  # the next poll tries again
                    self._confirmed.discard(key)
            if is_done:
                self._notify_if_files_are_missing(key)

    async def _check_folder(self) -> None:
        """Verify some sealed files in the owner's folder, as a device does with those it holds."""
        self._is_folder_check_due = False
        held = SealedFileStore(folder_of(Path(self.settings.folder), self._node.me))
        in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)
        for file_id in await in_thread(held.due_for_check, wall_ms()):
            await in_thread(held.verify, file_id)

    def _record_files(self, files: FilesState) -> None:
        others = (state for state in self.progress.files if state.key != files.key)
        self._set_progress(replace(self.progress, files=(*others, files)))

    def _notify_if_files_are_missing(self, key: bytes) -> None:
        files = self.progress.files_of(key)
        if files.missing and not self._has_reported_files:
            self._has_reported_files = True
            message = lacking_files(self.health.holder_name(key), files.missing, files.why)
            self._node.notify.announce_problem("backup", f"{self.settings.permit.name}: {message}")

    async def send(self, key: bytes) -> None:
        """Send the newest copy to one destination. The outcome goes into `progress`."""
        async with self._sending[key]:
            await self._send_newest(key)

    async def _send_newest(self, key: bytes) -> None:
        parts = self.progress.parts
        if not parts:
            return
        before = self.state_of(key)
        with contained("copy.failed"):
            after = await self._send(key, parts, before)
            if after.error and after.error != before.error:
                name = self.health.holder_name(key)
                log.warning("copy.failed", why=after.error, holder=name)
            others = (state for state in self.progress.holders if state.key != key)
            self._set_progress(replace(self.progress, holders=(*others, after)))
            if not after.error and after.made_ms == self.progress.made_ms:
                self._confirmed.add(key)
            self._clear_lag_if_caught_up()

    def _clear_lag_if_caught_up(self) -> None:
        progress = self.progress
        is_delivered = progress.off_machine_ms == progress.made_ms
        if is_delivered and progress.is_complete and not progress.error:
            self._set_progress(replace(self.progress, behind_since_ms=0, notified_ms=0))

    async def _send(
        self, key: bytes, parts: tuple[MadePart, ...], before: HolderState
    ) -> HolderState:
        """Send `parts` to the holder `key`, and return its new state, even after a failure."""
        home = self._node.home
        made_ms = parts[-1].made_ms
        files = [(PartOffer(part.id, part.size_bytes), part.path_in(home)) for part in parts]
        with ExitStack() as stack:
            try:
                copy = OutgoingCopy(stack, files, self._label_of(parts[-1]))
            except OSError as failure:
                await self._discard_if_corrupt()
                return self._with_failure(before, failure)
            try:
                return await self._deliver(copy, key, made_ms)
            except (OperatorError, AkshiError, OSError, trio.TooSlowError) as failure:
                if not copy.was_requested:  # nothing was read, so the local files are not at fault
                    return self._with_failure(before, failure)
                await self._discard_if_corrupt()
                after = self._with_failure(before, failure)
                # A holder that requests a copy which it had already confirmed has lost that copy.
                return replace(after, made_ms=0) if before.made_ms == made_ms else after

    def _label_of(self, part: MadePart) -> CopyLabel:
        record = self._node.mesh.generation
        return CopyLabel(
            is_complete=part.is_complete,
            origin=self.progress.origin,
            generation=Generation.decode(record).id if record else b"",
        )

    async def _deliver(self, copy: OutgoingCopy, key: bytes, made_ms: int) -> HolderState:
        node = self._node
        if key == FOLDER_KEY:
            folder = Path(self.settings.folder)
            await trio.to_thread.run_sync(copy.store_in, folder, node.me, abandon_on_cancel=True)
            return HolderState(key, made_ms)
        is_same_machine = await copy.send_to(node, key)
        return HolderState(key, made_ms, is_same_machine)

    def _with_failure(self, state: HolderState, failure: Exception) -> HolderState:
        """Record `failure` as the holder's error, unless the holder is a device that is offline."""
        if state.key != FOLDER_KEY and state.key not in self._node.router.is_linked:
            return replace(state, error="")
        why = str(failure) or "it stopped responding"
        return replace(state, error=why[:ERROR_CHARS_MAX])

    async def _discard_if_corrupt(self) -> None:
        """After a failure, start over with a full copy if the local files are the cause."""
        parts = self.progress.parts
        try:
            for part in parts:
                await trio.to_thread.run_sync(sealed.verify_part, part.path_in(self._node.home))
        except sealed.InvalidCopy, OSError:
            if parts == self.progress.parts:
                self._set_progress(replace(self.progress, parts=()))

    def state_of(self, key: bytes) -> HolderState:
        """Return what is known about the holder `key`, which may be nothing yet."""
        known = (state for state in self.progress.holders if state.key == key)
        return next(known, HolderState(key))
