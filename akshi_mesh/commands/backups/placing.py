"""Decide where a backup's folders go, and put them there.

A thief may have written the backup, so its paths are untrusted. A folder is never restored where
its files could replace the owner's, or could be read as another program's settings.
"""

import filecmp
import os
import shutil
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

from akshi_mesh.errors import Refused
from akshi_mesh.features.backups.contents import SavedFolder
from akshi_mesh.features.backups.disk_space import require_space
from akshi_mesh.features.backups.folders import FolderListing, list_folder
from akshi_mesh.presentation.escape import escape_text, is_harmful
from identity.files import flush_path, make_private_directory

IN_HOME: Final = "restored"  # in the node's home
FALLBACK: Final = "akshi-restored"  # in the user's home directory
_PARTIAL: Final = ".akshi-restoring"  # in a destination, while its files are being copied
_NAME_BYTES_MAX: Final = 240  # leaves room for a number, within NAME_MAX
_CANNOT_CREATE: Final = "which cannot be created"

ConfirmPlan = Callable[[Sequence[str]], None]  # gets a line for each folder, and raises to abort


@dataclass(frozen=True, slots=True)
class FolderPlacement:
    """Where the files of `folder`, which are unpacked at `source`, will be.

    Attributes:
        relocation_reason: Why the folder does not return to its old path, or None if it does.
            It is a relative clause about that path, such as "which is not empty".
        is_already_restored: Whether the destination already has exactly these files.
    """

    folder: SavedFolder
    source: Path
    destination: Path
    relocation_reason: str | None = None
    is_already_restored: bool = False

    def describe(self) -> str:
        """Return a line for the owner, which is safe to print."""
        if self.is_already_restored:
            outcome = "already has the backup's files"
        elif self.relocation_reason is None:
            outcome = "gets its files back"
        else:
            outcome = f"gets the files of {self.folder.path}, {self.relocation_reason}"
        return escape_text(f"{self.destination} {outcome}")


def why_unsafe(path: Path, home: Path) -> str | None:
    """Return a `relocation_reason` if no backup may write to the absolute `path`."""
    if any(map(is_harmful, str(path))):
        return "which has unprintable characters"
    if any(part.startswith(".") for part in path.parts):
        return "which is hidden"
    if Path(os.path.realpath(path)) != path:
        return "which leads through a link"
    return "which overlaps the node's home" if _overlaps(path, [home.resolve()]) else None


def place_in_home(
    folders: Iterable[SavedFolder], staged: Path, home: Path, confirm: ConfirmPlan
) -> list[FolderPlacement]:
    """Copy each folder into `staged/IN_HOME`, which the caller then moves to `home`."""
    plan: list[FolderPlacement] = []
    for folder in folders:
        taken = {placement.destination.name for placement in plan}
        name = next(
            name
            for name in _numbered(_safe_name(folder))
            if name not in taken and not os.path.lexists(staged / IN_HOME / name)
        )
        why = "which is left as it is"
        plan.append(FolderPlacement(folder, staged / folder.stored, home / IN_HOME / name, why))
    confirm([placement.describe() for placement in plan])
    for placement in plan:
        make_private_directory(staged / IN_HOME)
        copy_files(placement.source, staged / IN_HOME / placement.destination.name)
    return plan


def copy_into(folder: SavedFolder, unpacked: Path, parent: Path) -> Path:
    """Copy `folder` to a new subfolder of `parent`, and return that."""
    paths = (parent / name for name in _numbered(_safe_name(folder)))
    destination = next(path for path in paths if not os.path.lexists(path))
    copy_files(unpacked / folder.stored, destination)
    return destination


def place(
    folders: Sequence[SavedFolder], staged: Path, home: Path, device: str, confirm: ConfirmPlan
) -> list[FolderPlacement]:
    """Copy each folder to its old path if that is safe, or else into `FALLBACK`.

    Nothing is written until `confirm` has seen the plan. It is called again if the plan changes.

    Raises:
        Refused: The files do not fit on a disk, or `FALLBACK` is needed but is in the node's home.
    """
    failed: set[str] = set()  # the old paths that turned out to be impossible to create
    confirmed = None
    while True:
        plan = _plan(folders, staged, home, device, failed)
        if plan != confirmed:  # the disk may change while the owner reads, so plan again afterwards
            confirm([placement.describe() for placement in plan])
            confirmed = plan
            continue
        failures = {placement.folder.path for placement in plan if not _create(placement)}
        if not failures:
            break
        failed |= failures
    for placement in plan:
        if not placement.is_already_restored:
            copy_files(placement.source, placement.destination)
    return plan


def _plan(
    folders: Sequence[SavedFolder], staged: Path, home: Path, device: str, failed: Collection[str]
) -> list[FolderPlacement]:
    fallback = Path(os.path.realpath(Path.home() / FALLBACK))
    plan: list[FolderPlacement] = []
    for folder in folders:
        source = staged / folder.stored
        old_path = Path(folder.path)
        # Nothing is written to a folder that is already restored, so its path need not be safe.
        if not _overlaps(old_path, [home.resolve()]) and _has_same_files(old_path, source, home):
            plan.append(FolderPlacement(folder, source, old_path, is_already_restored=True))
            continue
        why = _why_relocated(old_path, home, fallback, has_failed=folder.path in failed)
        if why is None:
            plan.append(FolderPlacement(folder, source, old_path))
            continue
        if fallback.is_relative_to(home.resolve()):
            raise Refused(
                f"cannot restore folders to {fallback}, which is in the node's home",
                hint="choose another home: --home DIR or AKSHI_HOME_DIR",
            )
        taken = [home.resolve(), *(placement.destination for placement in plan)]
        new_path = _free_path(fallback, device, _safe_name(folder), taken)
        plan.append(FolderPlacement(folder, source, new_path, why))
    return plan


def _why_relocated(path: Path, home: Path, fallback: Path, *, has_failed: bool) -> str | None:
    if why := why_unsafe(path, home) or why_occupied(path):
        return why
    if has_failed:
        return _CANNOT_CREATE
    return f"which overlaps {FALLBACK}" if _overlaps(path, [fallback]) else None


def why_occupied(path: Path) -> str | None:
    """Return a `relocation_reason`, unless `path` is writable and either absent or empty."""
    with suppress(OSError):
        nearest = next(parent for parent in (path, *path.parents) if os.path.lexists(parent))
        if nearest == path and any(child.name != _PARTIAL for child in path.iterdir()):
            return "which is not empty"
        if nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK):
            return None
    return _CANNOT_CREATE


def _free_path(fallback: Path, device: str, name: str, taken: Sequence[Path]) -> Path:
    """Return an unused `fallback/DEVICE/name`. Labels refer to `name`, so it is unchanged."""
    # A folder that stays where it is may be an ancestor of every candidate.
    taken = [path for path in taken if not fallback.is_relative_to(path)]
    for parent in (fallback / numbered for numbered in _numbered(device)):
        path = parent / name
        is_usable = not os.path.lexists(parent) or (parent.is_dir() and not parent.is_symlink())
        is_free = not os.path.lexists(path) or not (path.is_symlink() or why_occupied(path))
        if is_usable and is_free and not _overlaps(path, taken):
            return path
    raise AssertionError("there is always another number")


def _numbered(name: str) -> Iterable[str]:
    return (name if number == 1 else f"{name}.{number}" for number in count(1))


def _safe_name(folder: SavedFolder) -> str:
    """Return the folder's last component, changed only if it is hidden, unprintable or too long."""
    name = "".join("_" if is_harmful(letter) else letter for letter in Path(folder.path).name)
    name = name.encode()[:_NAME_BYTES_MAX].decode(errors="ignore")
    return f"_{name[1:]}" if name.startswith(".") else name


def _overlaps(path: Path, others: Iterable[Path]) -> bool:
    return any(path.is_relative_to(other) or other.is_relative_to(path) for other in others)


def _has_same_files(path: Path, source: Path, home: Path) -> bool:
    """Return whether `path` has the files of `source` and no others, as after a killed restore."""
    if not os.path.isdir(path):  # noqa: PTH112 - unlike `Path.is_dir`, this never raises
        return False
    wanted = _file_names(list_folder(source))
    if not wanted or _file_names(list_folder(path, home)) != wanted:
        return False
    identical, _different, _unreadable = filecmp.cmpfiles(path, source, wanted, shallow=False)
    return identical == wanted


def _file_names(listing: FolderListing) -> list[str]:
    return sorted("/".join(file.parts) for file in listing.files if not file.is_directory)


def _create(placement: FolderPlacement) -> bool:
    """Create the destination. A failure returns False at the old path, and raises elsewhere."""
    try:
        for made in make_private_directory(placement.destination):
            flush_path(made.parent)
    except OSError:
        if placement.relocation_reason is not None:
            raise
        return False
    return True


def copy_files(source: Path, destination: Path) -> None:
    """Copy the visible files to the empty destination, without their permissions.

    The files become visible only once all are on disk, so a killed restore can use the destination
    again. They wait inside the destination, because it may be a mount point.

    Raises:
        Refused: The files do not fit on the destination's disk.
    """
    destination.mkdir(mode=0o700, exist_ok=True)
    partial = destination / _PARTIAL
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(mode=0o700)  # this fails for a link, which `rmtree` leaves alone
    try:
        listing = list_folder(source)
        for file in listing.files:
            target = partial.joinpath(*file.parts)
            require_space(destination, file.size_bytes)
            if file.is_directory:
                target.mkdir(mode=0o700)
            else:
                target.touch(mode=0o600, exist_ok=False)
                shutil.copyfile(source.joinpath(*file.parts), target)
                os.utime(target, ns=(file.modified_ns, file.modified_ns))
        for file in listing.files:
            flush_path(partial.joinpath(*file.parts))
        for child in sorted(partial.iterdir()):
            child.rename(destination / child.name)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
    flush_path(destination)
