"""Record how to reverse a change to a note, and reverse it completely or not at all.

Everything here blocks. The *name* of a line (see `name_of`) stays the same if the line is ticked
off, so names are used to find a passage again after the owner has edited the note.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from sandbox.errors import MalformedInput
from sandbox.formats.note_edits import Outline, name_of
from sandbox.formats.note_outline import TooComplex
from sandbox.formats.note_text import NoteText, Splice, indent_of, strip_endings

_NEARBY_LINES: Final = 3  # recorded on each side, to tell the section from a replacement
_CHANGED: Final = "that passage has changed since"


@dataclass(frozen=True, slots=True)
class Reversal:
    """What is needed to undo one passage of a change. It is stored as JSON, so keep the names.

    Attributes:
        start: The passage's first line, after the change.
        removed, added: As in `Splice`.
        above, below: The line on each side of the passage, if there was one.
        newline, has_final_newline, encoding: The note's form before the change.
        is_repeated: Whether the note already had each of the added lines.
        heading: The title of the passage's section. Release 0.7 stored none of the fields from
            here on, and neither does a change to a note that is too complex to parse.
        nearby: The names of the closest lines in that section.
        following: The name of the next line that is not blank.
        namesakes: How many lines had the name of a removed or added line, after the change.
    """

    start: int
    removed: Sequence[str]
    added: Sequence[str]
    above: Sequence[str]
    below: Sequence[str]
    newline: str
    has_final_newline: bool
    is_repeated: bool
    heading: str | None = None
    nearby: Sequence[str] = ()
    following: str | None = None
    namesakes: int | None = None
    encoding: str | None = None


def reversals_of(note: NoteText, splices: Sequence[Splice]) -> Iterator[Reversal]:
    """Yield what reverses each of `splices`, which are in order."""
    after = note.spliced(*splices)
    known = set(strip_endings(note.lines))
    landmarks = None
    with suppress(TooComplex):  # the change can still be undone while the note is not edited
        landmarks = _Landmarks(after)
    shift = 0
    for splice in splices:
        start = splice.start + shift
        end = start + len(splice.added)
        shift += len(splice.added) - len(splice.removed)
        reversal = Reversal(
            start,
            splice.removed,
            splice.added,
            above=after.lines[max(start - 1, 0) : start],
            below=after.lines[end : end + 1],
            newline=note.newline,
            has_final_newline=note.has_final_newline,
            is_repeated=bool(splice.added) and set(strip_endings(splice.added)) <= known,
            encoding=note.encoding,
        )
        yield landmarks.annotate(reversal) if landmarks else reversal


def restored(note: NoteText, reversals: Sequence[Reversal]) -> NoteText:
    """Reverse a change to a note that is still exactly as the change left it."""
    form = reversals[0]  # all of them record the same encoding and line ends
    note = NoteText.decode(note.encode(), form.encoding)
    note = replace(note, newline=form.newline, has_final_newline=form.has_final_newline)
    # The line above is restored too. If it became the last one, it may have lost its line end.
    splices = [
        Splice(
            reversal.start - len(reversal.above),
            [*reversal.above, *reversal.added],
            [*reversal.above, *reversal.removed],
        )
        for reversal in reversals
    ]
    return note.spliced(*splices)


def reverted(note: NoteText, reversals: Sequence[Reversal]) -> NoteText:
    """Reverse a change to a note that has been edited since. Raises MalformedInput."""
    try:
        landmarks = _Landmarks(note)
    except TooComplex:
        raise MalformedInput("the file has changed since") from None
    splices = []
    end = -1
    for reversal in reversals:
        start = landmarks.find(reversal)
        if start <= end:  # the passages were reordered
            raise MalformedInput(_CHANGED)
        end = start + len(reversal.added)
        splices.append(
            Splice(start, reversal.added, note.with_endings(strip_endings(reversal.removed)))
        )
    return note.spliced(*splices)


class _Landmarks:
    """Recognizes a passage by its surroundings, even if other items were added or ticked off."""

    def __init__(self, note: NoteText) -> None:
        self._outline = Outline.of(note)
        self._lines = self._outline.lines
        self._names = list(map(name_of, self._lines))
        self._counts = Counter(self._names)

    def annotate(self, reversal: Reversal) -> Reversal:
        """Return `reversal` with the surroundings that `find` needs."""
        start = reversal.start
        end = start + len(reversal.added)
        section = self._outline.section_at(max(start - 1, 0))
        nearby = [
            *[name for name in self._names[section.body : start] if name][-_NEARBY_LINES:],
            *[name for name in self._names[end : section.end] if name][:_NEARBY_LINES],
        ]
        return replace(
            reversal,
            heading=section.title,
            nearby=nearby,
            following=next(filter(None, self._names[end:]), None),
            namesakes=self._namesakes(reversal),
        )

    def find(self, reversal: Reversal) -> int:
        """Return the line where the passage of `reversal` is now. Raises MalformedInput."""
        has_landmarks = reversal.namesakes is not None
        named_lines = sum(1 for line in strip_endings(reversal.added) if name_of(line))
        expected = reversal.namesakes if has_landmarks else named_lines
        # Another count means that the owner has restored, copied or deleted such a line.
        if self._namesakes(reversal) != expected or (reversal.is_repeated and not has_landmarks):
            raise MalformedInput(_CHANGED)
        starts = self._best_starts(reversal, is_unique=has_landmarks and not reversal.is_repeated)
        if len(starts) != 1 or not self._is_same_place(reversal, starts[0]):
            raise MalformedInput(_CHANGED)
        return starts[0]

    def _best_starts(self, reversal: Reversal, *, is_unique: bool) -> list[int]:
        """Return the places that have the added lines and the most of their two old neighbors.

        Both neighbors must match, unless the passage `is_unique` in the note.
        """
        added = strip_endings(reversal.added)
        above = "".join(map(name_of, strip_endings(reversal.above)))
        below = "".join(map(name_of, strip_endings(reversal.below)))
        names = ["", *self._names, ""]  # padded, so that the first and last lines have neighbors
        by_neighbors: dict[int, list[int]] = {}
        for start in range(len(self._lines) - len(added) + 1):
            if added and self._lines[start] != added[0]:  # avoids most of the slower comparisons
                continue
            sides = [(names[start], above), (names[start + len(added) + 1], below)]
            same = [name for name, wanted in sides if name == wanted]
            # A blank neighbor alone does not locate a passage that has no lines.
            is_anchored = any(same) or (same and added)
            is_located = len(same) == 2 or (is_anchored and is_unique)
            if is_located and self._lines[start : start + len(added)] == added:
                by_neighbors.setdefault(len(same), []).append(start)
        return by_neighbors[max(by_neighbors)] if by_neighbors else []

    def _namesakes(self, reversal: Reversal) -> int:
        names = set(map(name_of, strip_endings([*reversal.removed, *reversal.added])))
        return sum(self._counts[name] for name in names if name)

    def _is_same_place(self, reversal: Reversal, start: int) -> bool:
        """Return whether the line `start` is in the same section, with the same lines nearby."""
        section = self._outline.section_at(max(start - 1, 0))
        if reversal.heading is None:  # only a heading right above the passage was recorded
            is_same_section = not section.level or section.start == start - 1
        else:
            is_new_title = not reversal.heading and len(self._outline.sections) == 2
            is_same_section = section.title == reversal.heading or is_new_title
        is_intact = set(reversal.nearby) <= set(self._names[section.start : section.end])
        return is_same_section and is_intact and not self._has_gained_lines(reversal, start)

    def _has_gained_lines(self, reversal: Reversal, start: int) -> bool:
        """Return whether undoing would move the owner's new lines to another item or heading."""
        if len(reversal.removed) == len(reversal.added):
            return False
        end = start + len(reversal.added)
        following = next((at for at in range(end, len(self._lines)) if self._names[at]), None)
        if following is None or self._names[following] == reversal.following:
            return False
        first = next((line for line in [*reversal.removed, *reversal.added] if line.strip()), "")
        is_child = indent_of(self._lines[following]) > indent_of(first)
        return is_child or start <= self._outline.section_at(following).start < end
