"""Add a file from another device's copy to a notes folder, for `restore --data-only`."""

from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from akshi_mesh.features.documents.notes.attachments import KEPT_SUFFIX
from akshi_mesh.features.documents.notes.folder import FILE_BYTES_MAX, Swap, digest_of
from akshi_mesh.features.documents.notes.names import NOTE_SUFFIXES, checked_path
from akshi_mesh.features.documents.notes.planning import Planner
from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    from akshi_mesh.context.hooks import CopiedNote


def add_note(note: "CopiedNote", is_preview: bool) -> str:
    """Return the path below the folder that the file gets, or "" if it is already there.

    A copy may only add what an agent could write. A file of the same name is never replaced.

    Raises:
        MalformedInput, OSError: The file may not, or cannot, be added.
    """
    path = PurePosixPath(checked_path(note.below))
    if path.suffix.lower() not in NOTE_SUFFIXES and not KEPT_SUFFIX.fullmatch(path.suffix.lower()):
        raise MalformedInput("an assistant does not keep files of this type")
    data = _read(note.source)
    planner = Planner(note.agents, note.home)
    file = planner.file(note.root, note.below)
    try:
        existing = file.read()
    except MalformedInput:  # the name is taken by a link, a folder or a read-only file
        existing = b"\0" + data
    if existing == data:
        return ""
    digest = digest_of(data)
    if existing is not None:
        beside = path.with_stem(f"{path.stem[:50]} (restored {digest.hex()[:8]})")
        file = planner.file(note.root, str(beside))
        if file.read() is not None:
            return ""
    if not is_preview:
        swap = Swap(b"", digest)
        try:
            file.stage(data)
            file.swap(swap)
            if not file.settle(swap):
                raise MalformedInput("another program has just created a file of that name")
        finally:
            file.clear()
    return file.below


def _read(source: Path) -> bytes:
    if source.is_symlink() or not source.is_file():
        raise MalformedInput("it is a link, or not a regular file")
    if source.stat().st_size > FILE_BYTES_MAX:
        raise MalformedInput(f"it is larger than {FILE_BYTES_MAX >> 20} MiB")
    return source.read_bytes()
