"""Work out a write or an undo from the current content of its file. Everything here blocks."""

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Self

from akshi_mesh.config.labels import folders_of
from akshi_mesh.features.documents.notes.attachments import Attachment
from akshi_mesh.features.documents.notes.folder import FolderFile, Swap, digest_of
from akshi_mesh.features.documents.notes.names import note_path
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.assistant.notes import NoteChange, WriteRequest
from sandbox.errors import MalformedInput
from sandbox.formats.note_text import NoteText, Splice, bare
from sandbox.rules.note_exceptions import Exemption, ExemptionReason
from sandbox.rules.notes import changes_loaded_urls

NOTE_BYTES_MAX: Final = 1 << 20  # the most that an agent can read in one call


@dataclass(frozen=True, slots=True)
class Reversal:
    """What is needed to undo a change to a note. It is stored as JSON, so keep the field names.

    Attributes:
        start, removed, added: The change, as in `Splice`.
        above, below: The line on each side of the change, if there was one.
        newline, has_final_newline: The note's line ends before the change.
        is_repeated: Whether the note already had each of the added lines.
    """

    start: int
    removed: Sequence[str]
    added: Sequence[str]
    above: Sequence[str]
    below: Sequence[str]
    newline: str
    has_final_newline: bool
    is_repeated: bool

    @classmethod
    def of(cls, note: NoteText, splice: Splice) -> Self:
        end = splice.start + len(splice.removed)
        return cls(
            splice.start,
            splice.removed,
            splice.added,
            above=note.lines[: splice.start][-1:],
            below=note.lines[end : end + 1],
            newline=note.newline,
            has_final_newline=note.has_final_newline,
            is_repeated=bool(splice.added) and set(bare(splice.added)) <= set(bare(note.lines)),
        )


@dataclass(frozen=True, slots=True)
class Draft:
    """A file's next content, or None to remove it, and the digest of its current content."""

    file: FolderFile
    before: bytes
    data: bytes | None
    reversal: Reversal | None = None


@dataclass(frozen=True, slots=True)
class Planner:
    """Plans writes, and keeps them out of the node's `home` and the workspaces of its `agents`."""

    agents: Collection[AgentSpec]
    home: str

    def file(self, root: str, below: str) -> FolderFile:
        closed = [self.home, *(spec.workspace for spec in self.agents if spec.workspace)]
        return FolderFile(root, below, [os.path.realpath(path) for path in closed])

    def note(self, request: WriteRequest) -> tuple[NoteChange, Draft]:
        """Plan an append or an edit. Raises MalformedInput."""
        file = self.file(request.root, note_path(request.root, request.name))
        data = file.read(NOTE_BYTES_MAX)
        note = NoteText.decode(data or b"")
        if request.kind == "append":
            new_name = file.below.removesuffix(".md") if data is None else None
            splice, exemption = _appending(note, request, new_name)
        elif data is None:
            raise MalformedInput("there is no such note")
        elif request.mask is not None and request.mask.cover(data) != data:
            # Matching would reveal the secret, and changing a part of it would unmask the rest.
            raise MalformedInput("the note contains one of the node's secrets")
        else:
            splice = note.replacing(request.old, request.new)
            name = Path(file.below).stem
            exemption = request.exceptions.for_edit(bare(splice.removed), bare(splice.added), name)
        after = note.spliced(splice)
        change = NoteChange(
            file.below,
            old=_shown(splice.removed),
            new=_shown(splice.added),
            exemption=exemption,
            changes_urls=changes_loaded_urls(note.text, after.text),
        )
        draft = Draft(file, digest_of(data), after.encode(), Reversal.of(note, splice))
        return self._with_listings(change, file), draft

    def kept(self, root: str, attachment: Attachment, data: bytes) -> tuple[NoteChange, Draft]:
        """Plan to store an attachment under a name that is free, such as "bill (2).pdf"."""
        wanted = name = attachment.stored_name()
        number = 1
        while os.path.lexists(Path(root, name)):
            number += 1
            name = wanted.with_stem(f"{wanted.stem} ({number})")
        file = self.file(root, str(name))
        file.read()  # refuses a closed folder
        exemption = Exemption(ExemptionReason.OWN_FILE) if attachment.is_own else None
        change = NoteChange(file.below, old="", new=attachment.name, exemption=exemption)
        return self._with_listings(change, file), Draft(file, before=b"", data=data)

    def _with_listings(self, change: NoteChange, file: FolderFile) -> NoteChange:
        """Add whether any agent lists a folder that contains `file` as trusted or public."""
        path = Path(os.path.realpath(file.root), file.below)
        for spec in self.agents:
            for source, folder in folders_of(spec).items():
                if spec.labels is not None and path.is_relative_to(os.path.realpath(folder)):
                    is_trusted = change.is_trusted or source in spec.labels.trusted
                    is_public = change.is_public or source in spec.labels.public
                    change = replace(change, is_trusted=is_trusted, is_public=is_public)
        return change


def _appending(
    note: NoteText, request: WriteRequest, new_name: str | None
) -> tuple[Splice, Exemption | None]:
    text = request.new.strip("\n").rstrip()
    if not text:
        raise MalformedInput("the text is empty")
    text = request.exceptions.respelled(text, new_name)
    return note.appending(text), request.exceptions.for_append(text, new_name)


def _shown(lines: Sequence[str]) -> str:
    """Join lines for display, and replace the bytes that the note's encoding could not decode."""
    return "\n".join(bare(lines)).encode(errors="replace").decode()


def undoing(file: FolderFile, swap: Swap, reversal: Reversal | None) -> Draft:
    """Return the draft that reverses a change. A file that it created is removed if unchanged."""
    data = file.read()
    if data is None:
        raise MalformedInput("the file has been moved or deleted since")
    digest = digest_of(data)
    if digest == swap.after and not swap.before:
        return Draft(file, digest, None)
    if reversal is None:
        raise MalformedInput("the file has changed since")
    note = NoteText.decode(data)
    if digest == swap.after:
        note = replace(note, newline=reversal.newline, has_final_newline=reversal.has_final_newline)
        splice = Splice(reversal.start, reversal.added, reversal.removed)
    else:
        made = Splice(reversal.start, reversal.removed, reversal.added)
        splice = note.reverting(
            made, reversal.above, reversal.below, is_repeated=reversal.is_repeated
        )
    return Draft(file, digest, note.spliced(splice).encode())
