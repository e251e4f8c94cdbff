"""List, delete and check copies. This reads the files, so it also works on a stopped node."""

import shlex
import shutil
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from akshi_mesh.api.findings import passed, warned
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.context.home_hooks import StoredGroup
from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups import health, store
from akshi_mesh.features.backups.health import TURN_ON, CopyHealth
from akshi_mesh.features.backups.progress import FOLDER_KEY, CopyProgress
from akshi_mesh.features.backups.sealed_files.store import SealedFileStore, count_missing
from akshi_mesh.features.backups.settings import CopySettings
from akshi_mesh.features.devices.hooks import stored_group
from akshi_mesh.presentation import human
from akshi_mesh.process.home import Home, did_of
from akshi_mesh.process.machine_clock import wall_ms
from identity.errors import IdentityError
from identity.keys import Did

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import Finding

SELF: Final = "self"  # the name of this node in a `CopyInfo`


@dataclass(frozen=True, slots=True)
class CopyInfo:
    """One row of `backup --list`. The fields are the keys of its `--json` output.

    Attributes:
        device: The name of the device that was copied, or `SELF`. `did` is its DID.
        holder: `SELF`, another device's name, or the path of the owner's folder.
        at_ms: When the copy arrived. For a copy on another device, only the time at which it was
            made is known.
        size_bytes, path: The copy's size and folder, or None if it is on another device.
        is_frozen: Whether it never expires, because its device is no longer in the group.
        is_incomplete, is_damaged: Whether it is known to lack a folder or database, or be corrupt.
        needs: The path of another copy that must stay beside this one, or None.
        files_missing: How many of the journals' files it lacks, or None if their list was not sent.
    """

    device: str
    did: str
    holder: str
    at_ms: int
    size_bytes: int | None = None
    path: str | None = None
    is_frozen: bool = False
    is_incomplete: bool = False
    is_damaged: bool = False
    needs: str | None = None
    files_missing: int | None = None


def list_copies(session: Session) -> None:
    """Print this node's copies and those that it holds, newest first."""
    session.require_home()
    copies = sorted(_all_copies(session.home), key=lambda copy: -copy.at_ms)
    is_on = CopySettings.path_in(session.home).exists()
    command = "akshi-node backup --now" if is_on else TURN_ON
    session.rows(copies, _row, empty=f"this node knows of no copies; to make one: {command}")


def _all_copies(home: Home) -> Iterator[CopyInfo]:
    group = stored_group(home)
    for device in store.devices_in(store.held_folder(home)):
        folder = store.folder_of(store.held_folder(home), device)
        is_frozen = device not in group.members
        yield from _stored(folder, group.name_of(device), device, SELF, is_frozen=is_frozen)
    if settings := CopySettings.load(home):
        me = did_of(home)
        progress = CopyProgress.load(home, settings)
        for holder in progress.holders:
            if holder.made_ms and holder.key != FOLDER_KEY:
                name = group.name_of(holder.key)
                is_incomplete = holder.made_ms == progress.made_ms and not progress.is_complete
                info = CopyInfo(SELF, str(me), name, holder.made_ms, is_incomplete=is_incomplete)
                files = progress.files_of(holder.key)
                is_known = files.made_ms == holder.made_ms
                yield replace(info, files_missing=files.missing if is_known else None)
        if settings.folder:
            folder = store.folder_of(Path(settings.folder), me.public_key)
            yield from _stored(folder, SELF, me.public_key, settings.folder)


def _stored(
    folder: Path, name: str, device: bytes, holder: str, *, is_frozen: bool = False
) -> Iterator[CopyInfo]:
    file_sizes = SealedFileStore(folder).sizes()
    for copy in store.copies_in(folder):
        size_bytes = sum(path.stat().st_size for path in copy.files())
        did = str(Did(device))
        info = CopyInfo(name, did, holder, copy.received_ms, size_bytes, str(copy.path), is_frozen)
        if other := copy.needs():
            info = replace(info, needs=str(other))
        info = replace(info, files_missing=count_missing(copy.path, file_sizes))
        label = copy.label
        yield replace(info, is_incomplete=not label.is_complete, is_damaged=label.is_damaged)


def _row(copy: CopyInfo) -> Sequence[str]:
    marks = {"frozen": copy.is_frozen, "incomplete": copy.is_incomplete, "damaged": copy.is_damaged}
    if copy.files_missing is None:
        marks["files not sent"] = True
    elif copy.files_missing:
        marks[f"lacks {human.plural(copy.files_missing, 'file')}"] = True
    if copy.needs:
        marks[f"needs {Path(copy.needs).name}"] = True
    return (
        human.when(copy.at_ms),
        "this node" if copy.device == SELF else copy.device,
        "held here" if copy.holder == SELF else f"on {copy.holder}",
        "" if copy.size_bytes is None else human.size(copy.size_bytes),
        ", ".join(mark for mark, applies in marks.items() if applies),
    )


def held_devices(home: Home, group: StoredGroup, who: str) -> list[bytes]:
    """Return the devices with the name or DID `who` that `home` has copies of, members first.

    There can be several, because a new device may take the name of a removed one.

    Raises:
        UsageError: There is no such device.
    """
    devices = store.devices_in(store.held_folder(home))
    held = [key for key in devices if store.held_copies(home, key)]
    found = [key for key in held if who in (group.name_of(key), str(Did(key)))]
    if not found:
        names = ", ".join(sorted(map(group.name_of, held)))
        others = f"; it holds those of {names}" if names else ""
        raise UsageError(
            f"this device holds no copy of {who}{others}",
            hint="run this on a device that lists one in `backup --list`",
        )
    return sorted(found, key=lambda key: key not in group.members)


def delete_copies(session: Session, who: str, *, yes: bool) -> None:
    """Delete the copies held for the device with the name or DID `who`, after confirmation."""
    session.require_home()
    group = stored_group(session.home)
    device, *others = held_devices(session.home, group, who)
    if others:
        dids = ", ".join(str(Did(key)) for key in (device, *others))
        raise UsageError(f"several devices have had the name {who}", hint=f"use a DID: {dids}")
    folder = store.folder_of(store.held_folder(session.home), device)
    count = len(store.copies_in(folder))
    what = f"{human.plural(count, 'copy')} of {group.name_of(device)}"
    if not yes:
        if not sys.stdin.isatty():
            raise UsageError(f"this would permanently delete {what}; to agree, add --yes")
        click.confirm(f"Permanently delete {what}?", abort=True, err=True)
    shutil.rmtree(folder)
    session.answer({"did": str(Did(device)), "deleted": count}, text=f"deleted {what}")


def note_held_copy(session: Session, did: str) -> None:
    """Before a device is removed, point out a copy here that could restore it instead."""
    device = Did.parse(did).public_key
    if copies := store.held_copies(session.home, device):
        name = shlex.quote(stored_group(session.home).name_of(device))
        output.note(
            f"this device holds a copy of {name} from {human.when(copies[0].received_ms)}; to "
            f"bring it back instead of removing it, run: akshi-node restore --from {name}"
        )


def findings(session: Session) -> list[Finding]:
    """Return the `doctor` findings about backups. None of them is a failure."""
    home = session.home
    found: list[Finding] = []
    try:
        settings = CopySettings.load(home)
    except IdentityError as failure:
        return [warned("backup", f"{CopySettings.path_in(home)}: {failure}", TURN_ON)]
    if settings is None:
        problems = health.problems_without_copies(home, session.last_config().agents, wall_ms())
    else:
        name_of = stored_group(home).name_of
        state = CopyHealth(CopyProgress.load(home, settings), name_of)
        problems = state.problems(wall_ms())
        if last := state.last_copy():
            found.append(passed("backup", output.describe_last_copy(last)))
    retry = "correct that, then run akshi-node backup --now"
    return found + [warned("backup", why, remedy or retry) for why, remedy in problems]
