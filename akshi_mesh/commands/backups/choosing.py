"""Find the sealed copy that `restore` was asked for, and what this machine knows about it."""

import os
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups.listing import held_devices
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.backups import operations, sealed, store
from akshi_mesh.features.backups.label import CopyLabel
from akshi_mesh.features.backups.operations import RemoteCopies
from akshi_mesh.features.backups.sealed import CopyPart
from akshi_mesh.features.backups.store import StoredCopy
from akshi_mesh.features.devices.hooks import stored_group
from akshi_mesh.presentation import human
from akshi_mesh.process.home import Home, did_of
from identity.errors import AkshiError
from identity.keys import Did


@dataclass(frozen=True, slots=True)
class ChosenCopy:
    """A copy whose signatures have been verified."""

    path: Path
    parts: list[CopyPart]
    local_homes: list[Home]  # the nodes on this machine, which may know more about its device
    elsewhere: Sequence[RemoteCopies] = ()

    @property
    def device(self) -> bytes:
        return self.parts[0].device

    @property
    def is_in_device_folder(self) -> bool:
        """Whether the copy's parent folder is named after the device that signed it."""
        return self.path.parent == store.folder_of(self.path.parent.parent, self.device)

    @property
    def made_ms(self) -> int:
        return self.parts[-1].made_ms

    @property
    def lacks_difference(self) -> bool:
        """Whether only the first of its two parts is here, as during a sync."""
        if len(self.parts) > 1:
            return False
        if labeled := CopyLabel.load(self.path).parts:
            return len(labeled) > 1
        # A node never goes back from a difference to the full part alone.
        differences = self.path.parent.glob(f"*Z/{sealed.PART_NAMES[1]}")
        earlier = (path for path in differences if path.parent.name < self.path.name)
        return any(sealed.read_header(path)[1] == self.parts[0].id for path in earlier)

    def better_copies(self) -> Iterator[ChosenCopy]:
        """Yield the earlier copies on this machine that are complete and intact, newest first."""
        earlier = [copy for copy in self._local_copies() if copy.received_ms < self._received_ms]
        complete = [copy for copy in earlier if copy.label.is_complete]
        return (copy for copy in _intact(complete, self.local_homes) if copy.device == self.device)

    def print_age(self) -> None:
        """Show when the copy was made, and which other copies may have later changes."""
        output.note(f"the copy was made at {human.when(self.made_ms)}")
        copies = self._local_copies()
        if copies and copies[0].received_ms > self._received_ms:
            newest = copies[0]
            output.note(f"a newer copy arrived at {human.when(newest.received_ms)}: {newest.path}")
        good = (copy for copy in store.copies_in(self.path.parent) if copy.label.is_good)
        for later, copy in pairwise(good):
            if copy.label.machine != later.label.machine and copy.path != self.path:
                output.note(
                    "the last copy from before the device was restored or set up again arrived at "
                    f"{human.when(copy.received_ms)}: {copy.path}"
                )
        for remote in self.elsewhere:
            if remote.newest_ms > self.made_ms:
                is_complete = remote.complete_ms == remote.newest_ms
                kind = "newer" if is_complete else "newer but incomplete"
                _note_remote(self, remote.holder, kind, remote.newest_ms)
        if silent := [remote.holder for remote in self.elsewhere if not remote.has_answered]:
            output.note(
                f"could not ask {', '.join(silent)} for a newer copy; to check, "
                "run there: akshi-node backup --list"
            )

    @property
    def _received_ms(self) -> int:
        return store.received_ms_of(self.path) or self.made_ms

    def _local_copies(self) -> list[StoredCopy]:
        copies = set(store.copies_in(self.path.parent))
        for home in self.local_homes:
            copies.update(store.held_copies(home, self.device))
        return sorted(copies, key=lambda copy: -copy.received_ms)


def point_to_better(session: Session, copy: ChosenCopy) -> None:
    """Name the last complete copy before the incomplete or damaged `copy`, and how to use it."""
    better = next(copy.better_copies(), None)
    if better:
        output.note(
            f"the last complete copy here was made at {human.when(better.made_ms)}; to restore "
            "the whole node as it was then, stop the device's node if it is running, and run:"
        )
        output.hint(restore_command(session, better))
    else:
        output.note("found no earlier complete copy on this machine")
    local_ms = better.made_ms if better else 0
    for remote in copy.elsewhere:
        if local_ms < remote.complete_ms != copy.made_ms:
            _note_remote(copy, remote.holder, "complete", remote.complete_ms)


def restore_command(session: Session, copy: ChosenCopy) -> str:
    """Return a command that restores `copy` into a home that has no node."""
    home = session.home
    stem = f"{home.path.name}-{_name_of(copy) or 'restored'}"
    attempt = 1
    while home.exists:
        home = replace(
            home, path=home.path.with_name(stem if attempt == 1 else f"{stem}-{attempt}")
        )
        attempt += 1
    return shlex.join(("akshi-node", "--home", str(home.path), "restore", str(copy.path)))


def _name_of(copy: ChosenCopy) -> str | None:
    groups = map(stored_group, copy.local_homes)
    names = (group.names.get(copy.device) for group in groups)
    return next(filter(None, names), None)


def _note_remote(copy: ChosenCopy, holder: str, kind: str, made_ms: int) -> None:
    name = _name_of(copy) or Did(copy.device)
    output.note(
        f"{holder} has a {kind} copy, made at {human.when(made_ms)}; to use it instead, "
        f"run there: akshi-node restore --from {name}"
    )


def copy_of_device(session: Session, name: str, *, ask_owner: bool) -> ChosenCopy:
    """Find and verify this node's copy of the device `name`.

    The device's newest copy is used, and a current member takes precedence over removed devices of
    the same name. With `ask_owner`, the owner chooses among the copies of all of them instead.

    Raises:
        UsageError: There is no such copy, it is invalid, or the choice is ambiguous.
    """
    session.require_home()
    devices = held_devices(session.home, stored_group(session.home), name)
    if not ask_owner:
        devices = devices[:1]
    copies = [copy for device in devices for copy in store.held_copies(session.home, device)]
    chosen = _verify(session, _select(copies, ask_owner=ask_owner), is_data_only=ask_owner)
    if not chosen.is_in_device_folder:
        why = f"it was signed by {Did(chosen.device)}, not by {name}"
        raise sealed.InvalidCopy(chosen.path, why)
    return chosen


def copy_at(session: Session, path: Path, *, ask_owner: bool) -> ChosenCopy:
    """Like `copy_of_device`, for a folder that is a copy or contains copies."""
    if copies := _copies_under(path):
        path = _select(copies, ask_owner=ask_owner)
    return _verify(session, path, is_data_only=ask_owner)


def _verify(session: Session, path: Path, *, is_data_only: bool) -> ChosenCopy:
    """Verify the copy at `path`. If it is invalid, the error's hint names the best other one."""
    path = path.resolve()
    homes = _local_homes(session, path)
    others = [copy for copy in store.copies_in(path.parent) if copy.path != path]
    others.sort(key=lambda copy: not copy.label.is_complete)
    try:
        with output.progress("verifying the copy"):
            chosen = ChosenCopy(path, sealed.verify_copy(path), homes)
        if chosen.lacks_difference:
            why = "its file named difference is missing, perhaps because a sync has not finished"
            if any(other.made_ms >= chosen.made_ms for other in _intact(others, homes)):
                raise sealed.InvalidCopy(path, why)
            output.note(f"the copy lacks its latest changes: {why}")
    except sealed.InvalidCopy as failure:
        # After a theft, only the owner can choose a copy, and its key must not be restored.
        other = None if is_data_only else next(_intact(others, homes), None)
        if other is None:
            raise
        hint = f"use the copy of {human.when(other.made_ms)}: {restore_command(session, other)}"
        raise sealed.InvalidCopy(failure.path, failure.why, hint=hint) from None
    return chosen if is_data_only else replace(chosen, elsewhere=_ask_devices(session, chosen))


def _intact(copies: Sequence[StoredCopy], homes: list[Home]) -> Iterator[ChosenCopy]:
    """Yield those of `copies` that have all their parts, with valid signatures."""
    for copy in copies:
        with suppress(sealed.InvalidCopy, OSError):
            chosen = ChosenCopy(copy.path, sealed.verify_copy(copy.path), homes)
            if not chosen.lacks_difference:
                yield chosen


def _ask_devices(session: Session, copy: ChosenCopy) -> list[RemoteCopies]:
    """Have a running node on this machine ask the owner's other devices for their copies."""
    unasked: list[RemoteCopies] = []
    for home in copy.local_homes:
        with suppress(OperatorError, AkshiError):  # a broken neighbor must not block the restore
            group = stored_group(home)
            if copy.device in group.members:
                others = set(group.members) - {copy.device, did_of(home).public_key}
                unasked = [RemoteCopies(name) for name in sorted(map(group.name_of, others))]
                if others and home.is_held():
                    local = replace(session, home=home)
                    return local.call(operations.held_elsewhere, str(Did(copy.device)))
    return unasked


def _local_homes(session: Session, path: Path) -> list[Home]:
    # Consult this node, the default node, and any node whose home holds the copy.
    homes = [session.home, Home.find(None, os.environ)]
    holders = (Home(parent, session.home.runtime_dir) for parent in path.parents)
    homes += (home for home in holders if path.is_relative_to(store.held_folder(home)))
    return [home for home in dict.fromkeys(homes) if home.exists]


def _copies_under(path: Path) -> list[StoredCopy]:
    """Return the copies in `path`, if it is a device's folder or the folder of `--to`."""
    folders = [store.folder_of(path, device) for device in store.devices_in(path)]
    if len(folders) > 1:
        names = ", ".join(shlex.quote(str(folder)) for folder in folders)
        raise UsageError(f"{path} has copies of several devices", hint=f"choose one of {names}")
    return store.copies_in(folders[0] if folders else path)


def _select(copies: list[StoredCopy], *, ask_owner: bool) -> Path:
    copies = sorted(copies, key=lambda copy: -copy.received_ms)
    if not ask_owner or len(copies) == 1:
        return copies[0].path
    why = "a copy that arrived after the loss may be a thief's"
    if not sys.stdin.isatty():
        hint = "pass the path of an earlier one, from: akshi-node backup --list --json"
        raise UsageError(why, hint=hint)
    output.note(why)
    for number, copy in enumerate(copies, 1):
        output.note(f"{number}. arrived at {human.when(copy.received_ms)}")
    question = "Which is the last one from before the loss?"
    chosen: int = click.prompt(question, type=click.IntRange(1, len(copies)), err=True)
    return copies[chosen - 1].path
