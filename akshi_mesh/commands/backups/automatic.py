"""The commands `backup --automatic`, `--off` and `--now`, and related hooks for device groups."""

import os
import secrets
import shlex
import socket
import sys
from pathlib import Path
from typing import Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.recovery import read_recovery_key
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.features.backups import folders, inventory, layout, operations, store
from akshi_mesh.features.backups.health import SEALED_KEY_NOTE, TURN_ON, lacking_files
from akshi_mesh.features.backups.operations import CopyDelivery, CopyResult
from akshi_mesh.features.backups.settings import VERSION, CopyPermit, CopySettings
from akshi_mesh.features.devices.hooks import stored_group
from akshi_mesh.presentation import human
from akshi_mesh.presentation.escape import escape_text
from akshi_mesh.process.home import did_of
from identity.errors import IdentityError
from identity.files import is_key_sealed
from identity.keys import Did, SigningKey
from identity.recovery_code import SECRET_BYTES, format_recovery_code, recovery_key
from identity.trust_entries import is_petname

CONTENTS_WARNING: Final = (
    "a copy has this node's key, secrets, chats, facts, reminders and notes; only your recovery "
    "code opens it, and whoever has that code and a copy has all of them"
)


def turn_on(session: Session, to: Path | None, *, yes: bool, share_parts: bool | None) -> None:
    """Ask for the recovery code, store the settings, and make the first copy.

    `to` is a folder to keep copies in. If it is None, any folder that was set earlier stays.
    `share_parts` changes the layout of the folder.

    Raises:
        UsageError: The folder is unsuitable, a host-only device has no folder, or there is neither
            a terminal nor `yes`.
    """
    session.require_home()
    home = session.home
    group = stored_group(home)
    previous = _settings_if_readable(session)
    folder = previous.folder if previous else ""
    if to:
        folder = str(_check_folder(session, to))
    is_mounted = bool(folder) and os.access(Path(folder, layout.MARKER), os.R_OK)
    if share_parts is not None and not (to or is_mounted):
        why = "--share-parts and --no-share-parts need a folder"
        raise UsageError(why, hint="mount its disk, or add --to FOLDER")
    me = did_of(home).public_key
    if group.id is not None and me not in group.full_devices and not folder:
        why = "your other devices hold no copies of a host-only device"
        raise UsageError(why, hint=f"{TURN_ON} --to FOLDER")
    holders = [group.names[key] for key in group.members if key != me]
    if folder:
        holders.append(folder)
    _ask_consent(holders, yes=yes)
    known_key = group.id or (previous.permit.recovery if previous else None)
    if known_key:
        new_code = None
        recovery = read_recovery_key(str(Did(known_key)))
    else:  # neither the group nor earlier copies have a recovery code
        new_code = format_recovery_code(secrets.token_bytes(SECRET_BYTES))
        recovery = recovery_key(new_code)
    if to or is_mounted:
        _set_up_folder(Path(folder), me, share_parts=share_parts)
    name = group.names.get(me) or _host_name()
    CopySettings(VERSION, CopyPermit.sign(recovery, me, name), folder).save(home)
    if new_code:
        output.note(f"recovery code: {new_code}")
        output.note("write it on paper now: it is shown only once, and nothing else opens a copy")
    if is_key_sealed(home.path):
        output.note(f"{SEALED_KEY_NOTE}; keep it as safe as the recovery code")
    _make_first_copy(session, holders)


def _set_up_folder(folder: Path, device: bytes, *, share_parts: bool | None) -> None:
    folder.mkdir(mode=0o700, exist_ok=True)
    if layout.set_up(folder, share_parts=share_parts):
        output.note(
            f"each new copy in {folder} stands alone; if a sync client uploads this folder, save "
            f"space with: {TURN_ON} --share-parts"
        )
    else:
        output.note(
            f"a copy in {folder} may need the last earlier one that has a file named full, so "
            f"move the folder only as a whole, or run: {TURN_ON} --no-share-parts"
        )
    own_folder = store.folder_of(folder, device)
    if share_parts is False:
        store.link_shared_parts(own_folder)
    for copy in store.copies_in(own_folder):
        if other := copy.needs():
            output.note(f"{copy.path} needs {other.name}; for the others: akshi-node backup --list")
            break


def _ask_consent(holders: list[str], *, yes: bool) -> None:
    output.note(CONTENTS_WARNING)
    if not yes:
        if not sys.stdin.isatty():
            raise UsageError("to agree without a terminal, add --yes")
        where = ", ".join(holders) or "the devices that you add"
        click.confirm(f"Keep sealed copies of this node on {where}?", abort=True, err=True)


def _make_first_copy(session: Session, holders: list[str]) -> None:
    if not session.home.is_held():
        session.answer(CopyResult(is_on=True), text="copies begin when the node starts")
        output.hint("akshi-node run --detach")
        return
    is_delivered = bool(_copy(session))
    if not is_delivered and not holders:
        output.hint(f"add a device, or name a folder on another disk: {TURN_ON} --to FOLDER")


def _host_name() -> str:
    """Return a device name for a node that is not in a group yet."""
    hostname = socket.gethostname().partition(".")[0]
    return hostname if is_petname(hostname) else "first"


def _settings_if_readable(session: Session) -> CopySettings | None:
    try:
        return CopySettings.load(session.home)
    except IdentityError:  # `doctor` reports the file, and turning copies on replaces it
        return None


def _check_folder(session: Session, given: Path) -> Path:
    """Return the folder's real path. Raise UsageError if it is not a safe place for copies."""
    folder = Path(os.path.realpath(given))
    if not (folder.is_dir() or (folder.parent.is_dir() and not folder.exists())):
        raise UsageError(f"{given}: no such folder", hint="mount the disk, or create the folder")
    if str(folder).encode(errors="replace").decode() != str(folder):
        raise UsageError("the folder's path is not valid UTF-8", hint="choose another folder")
    hint = "choose a folder on another disk"
    if folder.is_relative_to(session.home.path):
        raise UsageError(f"{given} is inside the node's home", hint=hint)
    config = session.last_config()
    readable = [path for spec in config.agents for path in (*spec.filesystem_allowed, *spec.read)]
    for used in (*folders.writable_folders(config), *map(Path, readable)):
        if folder.is_relative_to(os.path.realpath(used)):
            raise UsageError(f"{given} is inside {used}, which an agent uses", hint=hint)
    existing = folder if folder.exists() else folder.parent
    if existing.stat().st_dev == session.home.path.stat().st_dev:
        output.note(
            f"{folder} is on the same disk as the node, so it only helps if another program "
            "copies it elsewhere"
        )
    return folder


def turn_off(session: Session) -> None:
    """Stop making copies. The holders keep those that they have."""
    session.require_home()
    CopySettings.path_in(session.home).unlink(missing_ok=True)
    if session.home.is_held():
        session.call(operations.copy)  # the node rereads the settings, and stops
    session.answer(CopyResult(is_on=False), text="this node makes no more copies")
    me = shlex.quote(str(did_of(session.home)))
    output.note(f"existing copies stay; on each holder, delete them with `backup --delete {me}`")


def copy_now(session: Session) -> None:
    """Make and send a copy. Raises CommandFailed unless a holder has it whole."""
    deliveries = _copy(session)
    if not deliveries:
        raise CommandFailed("no device or folder has the copy", hint="akshi-node doctor")
    if all(delivery.files_missing for delivery in deliveries):
        raise CommandFailed("no device or folder has all files", hint="akshi-node backup FILE")
    if inventory.unaccepted_gaps(session.home, inventory.Inventory.of(session.home)):
        raise CommandFailed("the copy is incomplete", hint="akshi-node status")


def _copy(session: Session) -> list[CopyDelivery]:
    """Make and send a copy, print the result, and return the deliveries that succeeded."""
    with output.progress("copying the node"):
        result = session.call(operations.copy)
    if not result.is_on:
        raise UsageError("automatic copies are off", hint=TURN_ON)
    holders = [delivery.holder for delivery in result.deliveries if delivery.has_copy]
    made = human.when(result.made_ms)
    session.answer(result, text=[f"{holder} has the copy of {made}" for holder in holders])
    for delivery in result.deliveries:
        if not delivery.has_copy:
            output.note(f"could not copy to {delivery.holder}: {delivery.why}")
        elif delivery.is_same_machine:
            output.note(f"{delivery.holder} is on this machine, so its copy does not count")
        if delivery.has_copy and delivery.files_missing:
            why = delivery.why_files_missing
            output.note(lacking_files(delivery.holder, delivery.files_missing, why))
    for warning in result.left_out:
        output.note(f"the copy is incomplete: {warning}")
    last = inventory.Inventory.of(session.home)
    for note in last.notes:
        output.note(escape_text(note))
    if last.missing:
        output.note("the holders keep the last complete copy; for what to do: akshi-node status")
    return [delivery for delivery in result.deliveries if delivery.has_copy]


def accept_missing(session: Session) -> None:
    """Let backups count as complete without what the last one lacked, and make such a copy."""
    session.require_home()
    accepted = inventory.accept_missing(session.home)
    if accepted and session.home.is_held():
        with output.progress("copying the node"):
            session.call(operations.copy)
    lines = [escape_text(f"accepted: {sentence}") for sentence in accepted]
    session.answer({"accepted": accepted}, text=lines or "the last backup lacks nothing")


def recovery_key_of_copies(session: Session) -> SigningKey | None:
    """Ask for the code that this node's copies are sealed to. Return None if it makes none."""
    settings = _settings_if_readable(session)
    if settings is None:
        return None
    output.note(
        "your device group will use the recovery code of this node's copies; if you have lost "
        "it, first run: akshi-node backup --off"
    )
    return read_recovery_key(str(Did(settings.permit.recovery)))


def note_copies(session: Session) -> None:
    """After the device group has changed, explain how to turn copies on if none are being made."""
    settings = _settings_if_readable(session)
    if settings is None:
        output.hint(f"to keep copies of this node on your other devices: {TURN_ON}")
    elif stored_group(session.home).id not in (None, settings.permit.recovery):
        output.note("this node has stopped making copies, because the group has another code")
        output.hint(TURN_ON)
