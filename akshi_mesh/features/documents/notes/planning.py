"""Work out a write or an undo from the current content of its file. Everything here blocks."""

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Final

from akshi_mesh.config.labels import folders_of
from akshi_mesh.features.documents.notes.attachments import Attachment
from akshi_mesh.features.documents.notes.folder import FolderFile, Swap, digest_of
from akshi_mesh.features.documents.notes.names import note_path
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.assistant.notes import NoteChange, WriteRequest
from sandbox.errors import MalformedInput
from sandbox.formats.note_text import NoteText, Splice, bare
from sandbox.rules import notes as rules

NOTE_BYTES_MAX: Final = 1 << 20  # the most that an agent can read in one call


@dataclass(frozen=True, slots=True)
class Reversal:
    """What undoing a change to a note needs: the change, the lines around it, and the old form."""

    start: int
    removed: Sequence[str]
    added: Sequence[str]
    above: Sequence[str]
    below: Sequence[str]
    newline: str
    has_final_newline: bool
    is_repeated: bool


@dataclass(frozen=True, slots=True)
class Draft:
    """A file's next content, or None to remove it, and the digest of its current content."""

    file: FolderFile
    before: bytes
    data: bytes | None
    reversal: Reversal | None = None


@dataclass(frozen=True, slots=True)
class Planner:
    """Plans the writes of one task, which has `used` that much of the exception that it needs."""

    agents: Collection[AgentSpec]
    home: str
    used: int = 0

    def file(self, root: str, below: str) -> FolderFile:
        closed = [self.home, *(spec.workspace for spec in self.agents if spec.workspace)]
        return FolderFile(root, below, [os.path.realpath(path) for path in closed])

    def note(self, request: WriteRequest) -> tuple[NoteChange, Draft]:
        file = self.file(request.root, note_path(request.root, request.name))
        data = file.read(NOTE_BYTES_MAX)
        note = NoteText.decode(data or b"")
        ticks = 0
        if request.kind == "append":
            text = request.new.strip("\n").rstrip()
            if not text:
                raise MalformedInput("the text is empty")
            is_named = data is not None or _is_own_name(file.below[:-3], request)
            lines = self._own_lines(text, request) if is_named else []
            splice = note.appending("\n".join(lines) or text)
            exception = len(lines)
        elif data is None:
            raise MalformedInput("there is no such note")
        elif request.mask is not None and request.mask.cover(data) != data:
            # Matching would reveal the secret, and changing a part of it would unmask the rest.
            raise MalformedInput("the note contains one of the node's secrets")
        else:
            splice = note.replacing(request.old, request.new)
            removed = bare(splice.removed)
            added = bare(splice.added)
            exception = int(not self.used and rules.is_tick(removed, added))
            if request.has_wide_exceptions:
                ticks = rules.typed_ticks(removed, added, Path(file.below).stem, request.typed)
            if ticks and self.used + ticks <= rules.OWN_LINES_MAX:
                exception = ticks
        after = note.spliced(splice)
        change = NoteChange(
            file.below,
            "\n".join(bare(splice.removed)).encode(errors="replace").decode(),
            "\n".join(bare(splice.added)).encode(errors="replace").decode(),
            exception,
            changes_urls=rules.changes_loaded_urls(note.text, after.text),
            is_typed_tick=bool(ticks),
        )
        end = splice.start + len(splice.removed)
        around = (note.lines[: splice.start][-1:], note.lines[end : end + 1])
        form = (note.newline, note.has_final_newline)
        is_repeated = bool(splice.added) and {*bare(splice.added)} <= {*bare(note.lines)}
        reversal = Reversal(splice.start, splice.removed, splice.added, *around, *form, is_repeated)
        return self._with_listings(change, file), Draft(
            file, digest_of(data), after.encode(), reversal
        )

    def _own_lines(self, text: str, request: WriteRequest) -> list[str]:
        """Return the lines of `text` if they pass as the owner's own words, or else none."""
        lines = text.split("\n")
        if self.used + len(lines) > rules.OWN_LINES_MAX:
            return []
        may_respell = request.has_wide_exceptions and request.is_steered
        if may_respell and not rules.are_own_lines(lines, request.typed):
            # A model corrects typos, but the node cannot tell a correction from an alteration.
            lines = rules.as_typed(text, request.typed).split("\n")
        return lines if rules.are_own_lines(lines, request.typed) else []

    def kept(self, root: str, attachment: Attachment, data: bytes) -> tuple[NoteChange, Draft]:
        name = attachment.stored_name()
        names = (name.with_stem(f"{name.stem} ({n})") if n > 1 else name for n in count(1))
        file = self.file(root, str(next(n for n in names if not os.path.lexists(Path(root, n)))))
        file.read()  # refuses a closed folder
        change = NoteChange(file.below, "", attachment.name, int(attachment.is_own))
        return self._with_listings(change, file), Draft(file, b"", data)

    def _with_listings(self, change: NoteChange, file: FolderFile) -> NoteChange:
        path = Path(os.path.realpath(file.root), file.below)
        for spec in self.agents:
            for source, folder in folders_of(spec).items():
                if spec.labels is not None and path.is_relative_to(os.path.realpath(folder)):
                    is_trusted = change.is_trusted or source in spec.labels.trusted
                    is_public = change.is_public or source in spec.labels.public
                    change = replace(change, is_trusted=is_trusted, is_public=is_public)
        return change


def _is_own_name(name: str, request: WriteRequest) -> bool:
    is_joined = request.has_wide_exceptions and rules.is_two_passages(name, request.typed)
    return is_joined or rules.is_own_words(name, request.typed)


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
