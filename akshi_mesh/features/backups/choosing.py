"""Find the sealed copy that `restore` was asked for, and what this machine knows about it."""

import os
import shlex
import sys
from dataclasses import dataclass
from pathlib import Path

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.context.hooks import home_hooks
from akshi_mesh.errors import UsageError
from akshi_mesh.features.backups import sealed, store
from akshi_mesh.features.backups.listing import held_devices
from akshi_mesh.features.backups.sealed import CopyPart
from akshi_mesh.features.backups.store import StoredCopy
from akshi_mesh.process.home import Home
from identity.keys import Did


@dataclass(frozen=True, slots=True)
class ChosenCopy:
    """A copy whose signatures have been verified."""

    path: Path
    parts: list[CopyPart]
    local_homes: list[Home]  # the nodes on this machine, which may know more about its device

    @property
    def device(self) -> bytes:
        return self.parts[0].device

    @property
    def is_in_device_folder(self) -> bool:
        """Whether the copy's parent folder is named after the device that signed it."""
        return self.path.parent == store.folder_of(self.path.parent.parent, self.device)

    def print_age(self) -> None:
        """Show when the copy was made, and any newer copy on this machine."""
        output.note(f"the copy was made at {output.when(self.parts[-1].made_ms)}")
        copies = store.copies_in(self.path.parent)
        for home in self.local_homes:
            copies += store.held_copies(home, self.device)
        own_ms = store.received_ms_of(self.path) or self.parts[-1].made_ms
        newest = max(copies, key=lambda copy: copy.received_ms, default=None)
        if newest and newest.received_ms > own_ms:
            output.note(f"a newer copy arrived at {output.when(newest.received_ms)}: {newest.path}")


def copy_of_device(session: Session, name: str, *, ask_owner: bool) -> ChosenCopy:
    """Find and verify this node's copy of the device `name`.

    The device's newest copy is used, and a current member takes precedence over removed devices of
    the same name. With `ask_owner`, the owner chooses among the copies of all of them instead.

    Raises:
        UsageError: There is no such copy, it is invalid, or the choice is ambiguous.
    """
    session.require_home()
    devices = held_devices(session.home, home_hooks().stored_group(session.home), name)
    if not ask_owner:
        devices = devices[:1]
    copies = [copy for device in devices for copy in store.held_copies(session.home, device)]
    chosen = _verify(session, _select(copies, ask_owner=ask_owner))
    if not chosen.is_in_device_folder:
        why = f"it was signed by {Did(chosen.device)}, not by {name}"
        raise sealed.InvalidCopy(chosen.path, why)
    return chosen


def copy_at(session: Session, path: Path, *, ask_owner: bool) -> ChosenCopy:
    """Like `copy_of_device`, for a folder that is a copy or contains copies."""
    if copies := _copies_under(path):
        path = _select(copies, ask_owner=ask_owner)
    return _verify(session, path)


def _verify(session: Session, path: Path) -> ChosenCopy:
    path = path.resolve()
    with output.progress("verifying the copy"):
        parts = sealed.verify_copy(path)
    # Consult this node, the default node, and any node whose home holds the copy.
    homes = [session.home, Home.find(None, os.environ)]
    holders = (Home(parent, session.home.runtime_dir) for parent in path.parents)
    homes += (home for home in holders if path.is_relative_to(store.held_folder(home)))
    return ChosenCopy(path, parts, [home for home in dict.fromkeys(homes) if home.exists])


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
        output.note(f"{number}. arrived at {output.when(copy.received_ms)}")
    question = "Which is the last one from before the loss?"
    chosen: int = click.prompt(question, type=click.IntRange(1, len(copies)), err=True)
    return copies[chosen - 1].path
