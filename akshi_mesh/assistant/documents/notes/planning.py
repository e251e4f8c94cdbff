"""Work out a write or an undo from the current content of its file. Everything here blocks."""

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from akshi_mesh.assistant.documents.notes.attachments import Attachment
from akshi_mesh.assistant.documents.notes.descriptions import diff_of, displayable
from akshi_mesh.assistant.documents.notes.folder import NO_FILE, FolderFile, Swap, digest_of
from akshi_mesh.assistant.documents.notes.names import note_path, stem_of
from akshi_mesh.assistant.documents.notes.readers import readers_of
from akshi_mesh.assistant.documents.notes.undoing import (
    Reversal,
    reversals_of,
    undo_after_edits,
    undo_exact,
)
from akshi_mesh.config.labels import folders_of
from akshi_mesh.process.home import Home
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.notes import NoteChange, WriteRequest
from sandbox.assistant.markdown.note_edits import Outline
from sandbox.assistant.markdown.note_outline import TooComplex
from sandbox.assistant.markdown.note_text import NoteText, Splice, strip_endings
from sandbox.assistant.rules import undoable
from sandbox.assistant.rules.note_exceptions import Exemption, ExemptionReason
from sandbox.assistant.rules.notes import changes_loaded_urls
from sandbox.errors import MalformedInput

NOTE_BYTES_MAX: Final = 1 << 20  # the most that an agent can read in one call


@dataclass(frozen=True, slots=True)
class Draft:
    """A file's next content, or None to remove it, and the digest of its current content."""

    file: FolderFile
    before: bytes
    data: bytes | None
    reversals: Sequence[Reversal] = ()
    diff: str = ""  # every changed line, if the owner may be shown them instead of approving


@dataclass(frozen=True, slots=True)
class _Edit:
    """The passages that a write changes, and their heading if they share one."""

    splices: Sequence[Splice]
    heading: str = ""
    exemption: Exemption | None = None

    @property
    def removed(self) -> list[str]:
        return [line for splice in self.splices for line in strip_endings(splice.removed)]

    @property
    def added(self) -> list[str]:
        return [line for splice in self.splices for line in strip_endings(splice.added)]


@dataclass(frozen=True, slots=True)
class Planner:
    """Plans writes, and keeps them out of the node's `home` and the workspaces of its `agents`.

    Attributes:
        may_skip_approval: Whether the task may make undoable changes without approval. If not, no
            change is marked as undoable.
        open_to_others: The names of the agents that other people may call.
    """

    agents: Collection[AgentSpec]
    home: str
    may_skip_approval: bool = False
    open_to_others: Collection[str] = ()

    def file(self, root: str, path: str) -> FolderFile:
        """Return the file at `path` in `root`, with the home and the workspaces protected."""
        protected = [self.home, *(spec.workspace for spec in self.agents if spec.workspace)]
        protected.append(str(Home(Path(self.home)).environments_path))
        return FolderFile(root, path, list(map(os.path.realpath, protected)))

    def plan_note(self, request: WriteRequest) -> tuple[NoteChange, Draft]:
        """Plan an append or an edit. Raises MalformedInput."""
        is_structured = request.heading is not None
        path = note_path(request.root, request.name, is_portable=is_structured)
        file = self.file(request.root, path)
        data = file.read(NOTE_BYTES_MAX)
        note = NoteText.decode(data or b"")
        if request.kind == "append":
            edit = _appending(note, request, is_new=data is None)
        elif data is None:
            raise MalformedInput("there is no such note")
        elif request.mask is not None and request.mask.cover(data) != data:
            # Matching would reveal the secret, and changing a part of it would unmask the rest.
            raise MalformedInput("the note contains one of the node's secrets")
        else:
            edit = _editing(note, request)
            exemption = request.exceptions.for_edit(edit.removed, edit.added, Path(path).stem)
            edit = replace(edit, exemption=exemption)
        after = note.spliced(*edit.splices)
        change = NoteChange(
            path,
            old=displayable(edit.removed),
            new=displayable(edit.added),
            heading=displayable([edit.heading]),
            is_new=data is None,
            exemption=edit.exemption,
            changes_urls=changes_loaded_urls(note.text, after.text),
        )
        draft = Draft(file, digest_of(data), after.encode(), list(reversals_of(note, edit.splices)))
        change = self._with_folder_labels(change, file)
        if (
            self.may_skip_approval
            and self._has_safe_readers(change, file)
            and _is_plain_text(change, edit, note, after)
            and _is_reversible(draft, data)
        ):
            change = replace(change, relies_on_undo=True)
            draft = replace(draft, diff=diff_of(change, edit.splices))
        return change, draft

    def _has_safe_readers(self, change: NoteChange, file: FolderFile) -> bool:
        readers = readers_of(_real_path(file), self.agents, self.open_to_others)
        return undoable.covers_folder(
            readers, is_trusted=change.is_trusted, is_public=change.is_public
        )

    def plan_attachment(self, root: str, attachment: Attachment) -> NoteChange:
        """Plan to store an attachment under a name that is free, such as "bill (2).pdf"."""
        wanted = name = attachment.stored_name()
        number = 1
        while os.path.lexists(Path(root, name)):
            number += 1
            name = wanted.with_stem(f"{wanted.stem} ({number})")
        file = self.file(root, str(name))
        file.read()  # raises MalformedInput if the folder is protected
        exemption = Exemption(ExemptionReason.OWN_FILE) if attachment.is_own else None
        change = NoteChange(file.path, old="", new=attachment.name, exemption=exemption)
        return self._with_folder_labels(change, file)

    def _with_folder_labels(self, change: NoteChange, file: FolderFile) -> NoteChange:
        """Add whether any agent lists a folder that contains `file` as trusted or public."""
        path = _real_path(file)
        for spec in self.agents:
            for source, folder in folders_of(spec).items():
                if spec.labels is not None and path.is_relative_to(os.path.realpath(folder)):
                    is_trusted = change.is_trusted or source in spec.labels.trusted
                    is_public = change.is_public or source in spec.labels.public
                    change = replace(change, is_trusted=is_trusted, is_public=is_public)
        return change


def _real_path(file: FolderFile) -> Path:
    return Path(os.path.realpath(file.root), file.path)


def _is_plain_text(change: NoteChange, edit: _Edit, before: NoteText, after: NoteText) -> bool:
    return undoable.covers_text(
        strip_endings(before.lines),
        strip_endings(after.lines),
        [change.below, *edit.removed, *edit.added],
        changes_urls=change.changes_urls,
    )


def _is_reversible(draft: Draft, before: bytes | None) -> bool:
    """Return whether undoing `draft` would restore every byte of the file."""
    try:
        swap = Swap(draft.before, digest_of(draft.data))
        return undone(draft.data, swap, draft.reversals) == before
    except MalformedInput:
        return False


def _text_and_heading(note: NoteText, request: WriteRequest) -> tuple[str, str | None]:
    """Return the text to append, and the heading to put it under, as in `WriteRequest`."""
    text = request.new.strip("\n").rstrip()
    if not text:
        raise MalformedInput("the text is empty")
    heading = request.heading
    first, _, rest = text.partition("\n")
    # If the text starts with the heading, either add below the existing one or create it.
    if heading and first.lstrip("#") == f" {heading.lstrip('# ')}":
        if rest and first in strip_endings(note.lines):
            text = rest.lstrip("\n")
        else:
            heading = ""
    if heading and not note.text.strip():  # the heading is new text, which the exceptions must see
        text = f"## {' '.join(heading.lstrip('# ').split())}\n{text}"
        heading = ""
    return text, heading


def _appending(note: NoteText, request: WriteRequest, *, is_new: bool) -> _Edit:
    text, heading = _text_and_heading(note, request)
    new_name = stem_of(request.name) if is_new else None
    text = request.exceptions.respelled(text, new_name)
    exemption = request.exceptions.for_append(text, new_name)
    if heading is not None and not is_new:
        try:
            splice, title = Outline.of(note).appending(text, heading)
        except TooComplex:  # such as a long log, which grows at its end
            if heading:
                raise
        else:
            return _Edit([splice], title, exemption)
    return _Edit([note.appending(text)], exemption=exemption)


def _editing(note: NoteText, request: WriteRequest) -> _Edit:
    if request.heading is None:
        return _Edit([note.replacing(request.old, request.new)])
    outline = Outline.of(note)
    if request.tick or request.remove:
        splices = outline.marking(request.tick, request.remove, request.heading)
    else:
        splices = outline.replacing(request.old, request.new, request.heading)
    # An insertion belongs to the section of the line above it.
    starts = [splice.start if splice.removed else max(splice.start - 1, 0) for splice in splices]
    titles = {outline.section_at(start).title for start in starts}
    return _Edit(splices, titles.pop() if len(titles) == 1 else "")


def plan_undo(file: FolderFile, swap: Swap, reversals: Sequence[Reversal]) -> Draft:
    """Return the draft that reverses a change. Raises MalformedInput."""
    data = file.read()
    return Draft(file, digest_of(data), undone(data, swap, reversals))


def undone(data: bytes | None, swap: Swap, reversals: Sequence[Reversal]) -> bytes | None:
    """Return a file's content without a change, or None if the file is to be removed.

    A file is only removed if the change created it, and it has not been edited since.

    Raises:
        MalformedInput: The change can no longer be reversed.
    """
    if data is None:
        raise MalformedInput("the file has been moved or deleted since")
    digest = digest_of(data)
    if digest == swap.after and swap.before == NO_FILE:
        return None
    if not reversals:
        raise MalformedInput("the file has changed since")
    undo = undo_exact if digest == swap.after else undo_after_edits
    return undo(NoteText.decode(data), reversals).encode()
