"""Add a file from another device's backup to a notes folder, for `restore --data-only`."""

from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from akshi_mesh.assistant.documents.notes.attachments import KEPT_SUFFIX
from akshi_mesh.assistant.documents.notes.folder import (
    FILE_BYTES_MAX,
    NO_FILE,
    STEM_CHARS_MAX,
    Swap,
    digest_of,
)
from akshi_mesh.assistant.documents.notes.names import NOTE_SUFFIXES, checked_path
from akshi_mesh.assistant.documents.notes.planning import Planner
from sandbox.errors import MalformedInput

if TYPE_CHECKING:
    from akshi_mesh.context.home_hooks import CopiedNote


def add_note(note: CopiedNote, *, is_preview: bool) -> str:
    """Add the file, and return its path in the folder, or "" if it is already there.

    A backup may only add files that an agent could write. If another file has the same name, the
    new file is stored beside it. With `is_preview`, nothing is written.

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
        if existing == data:
            return ""
        is_taken = existing is not None
    except MalformedInput:  # a link, a folder or a read-only file has the name
        is_taken = True
    digest = digest_of(data)
    if is_taken:
        beside = path.with_stem(f"{path.stem[:STEM_CHARS_MAX]} (restored {digest.hex()[:8]})")
        file = planner.file(note.root, str(beside))
        if file.read() is not None:  # the name has the digest, so an earlier restore added it
            return ""
    if not is_preview:
        swap = Swap(before=NO_FILE, after=digest)
        try:
            file.stage(data)
            file.swap(swap)
            if not file.settle(swap):
                raise MalformedInput("another program has just created a file of that name")
        finally:
            file.clear()
    return file.path


def _read(source: Path) -> bytes:
    if source.is_symlink() or not source.is_file():
        raise MalformedInput("it is a link, or not a regular file")
    if source.stat().st_size > FILE_BYTES_MAX:
        raise MalformedInput(f"it is larger than {FILE_BYTES_MAX >> 20} MiB")
    return source.read_bytes()
