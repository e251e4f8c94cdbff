"""Record how to reverse a change to a note, and reverse it completely or not at all.

A change consists of passages. If the note has not been edited since, their line numbers still hold.
Otherwise each passage has to be found again. Lines around it are compared by *name* (see
`name_of`), which stays the same if a line is ticked off. The undo is refused unless:

1. As many lines have the passage's names as right after the change. Another count means that the
   owner has restored, copied or deleted one of its lines.
2. Exactly one place has the added lines. If they only repeated lines that the note already had,
   that place is between their two old neighbors. Removed lines go back next to a neighbor, or else
   next to the closest of the lines that were nearby.
3. That place is under the same heading. Unless the added lines identify it, a line that was nearby
   is still in its section.
4. The undo would not move a line that the owner has added to another item or heading.

Release 0.7 recorded too little for rules 1 and 3; see `_find_without_landmarks`.

Everything here blocks.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Literal

from sandbox.assistant.markdown.note_edits import Outline
from sandbox.assistant.markdown.note_items import name_of
from sandbox.assistant.markdown.note_outline import NoteSection, TooComplex
from sandbox.assistant.markdown.note_text import NoteText, Splice, indent_of, strip_endings
from sandbox.errors import MalformedInput

_NEARBY_LINES: Final = 3  # recorded on each side, to tell the section from a replacement
_HEADING: Final = re.compile("#{1,6} ")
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
        heading: The title of the passage's section.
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
    encoding: str | None = None  # not stored by release 0.7

    @property
    def has_landmarks(self) -> bool:
        """Whether `heading`, `nearby`, `following` and `namesakes` were recorded.

        They are missing if release 0.7 made the change, or if the note was too complex to parse.
        """
        return self.namesakes is not None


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


def undo_exact(note: NoteText, reversals: Sequence[Reversal]) -> NoteText:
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


def undo_after_edits(note: NoteText, reversals: Sequence[Reversal]) -> NoteText:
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


def _names_of(lines: Sequence[str]) -> list[str]:
    return [name_of(line) for line in strip_endings(lines)]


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
        section = self._section_above(start)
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
        if reversal.has_landmarks:
            start = self._find_with_landmarks(reversal)
        else:
            start = self._find_without_landmarks(reversal)
            reversal = replace(reversal, following="".join(_names_of(reversal.below)))
        if start is None or self._would_move_new_lines(reversal, start):
            raise MalformedInput(_CHANGED)
        return start

    def _find_with_landmarks(self, reversal: Reversal) -> int | None:
        if self._namesakes(reversal) != reversal.namesakes:
            return None
        starts = self._starts(reversal, neighbors=2)
        if not starts and not reversal.is_repeated:
            starts = self._starts(reversal, neighbors=1)
            if not reversal.added:
                starts = self._gaps(reversal, starts)
            elif not starts:
                starts = self._starts(reversal, neighbors=0)
        if len(starts) != 1:
            return None
        is_unique = any(_names_of(reversal.added)) and not reversal.is_repeated
        if is_unique and not reversal.removed and _HEADING.match("".join(reversal.added).lstrip()):
            return starts[0]  # it is a section of its own
        section = self._section_above(starts[0])
        # If the passage was under no heading and the note has just one, that is taken for a title
        # that the owner has added.
        _top, *headed = self._outline.sections
        is_new_title = reversal.heading == "" and len(headed) == 1
        is_same_section = section.title == reversal.heading or is_new_title
        names = set(self._names[section.start : section.end])
        is_recognized = is_unique or not reversal.nearby or not names.isdisjoint(reversal.nearby)
        return starts[0] if is_same_section and is_recognized else None

    def _gaps(self, reversal: Reversal, beside_neighbor: list[int]) -> list[int]:
        """Return the places for removed lines whose old neighbors are no longer adjacent."""
        if len(beside_neighbor) == 1 or indent_of(reversal.removed[0]):
            return beside_neighbor  # elsewhere, a nested item could get another parent
        nearby = list(reversal.nearby)
        split = nearby.index(reversal.following) if reversal.following in nearby else len(nearby)
        above = [name for name in nearby[:split] if self._counts[name] == 1]
        below = [name for name in nearby[split:] if self._counts[name] == 1]
        if above:
            return [self._names.index(above[-1]) + 1]
        return [self._names.index(name) for name in below[:1]]

    def _find_without_landmarks(self, reversal: Reversal) -> int | None:
        """Find a passage as release 0.7 did, unless the record shows that the place is wrong."""
        added = [name for name in _names_of(reversal.added) if name]
        starts = self._starts(reversal, neighbors=2)
        if not starts and not reversal.is_repeated:
            starts = self._starts(reversal, neighbors=1)
            if not starts and added and self._namesakes(reversal) == len(added):
                starts = self._starts(reversal, neighbors=0)
        if len(starts) != 1:
            return None
        section = self._section_above(starts[0])
        lost = set(_names_of(reversal.removed)) - {"", *added}
        if not lost.isdisjoint(self._names[section.start : section.end]):
            return None  # the owner has restored a line
        # The old heading is only known if it was the line above.
        above = "".join(strip_endings(reversal.above))
        is_heading_gone = _HEADING.match(above) and above not in self._lines
        return None if reversal.removed and is_heading_gone else starts[0]

    def _starts(self, reversal: Reversal, *, neighbors: Literal[0, 1, 2]) -> list[int]:
        """Return the places that have the added lines, and that many of their old neighbors."""
        added = strip_endings(reversal.added)
        above = "".join(_names_of(reversal.above))
        below = "".join(_names_of(reversal.below))
        names = ["", *self._names, ""]  # padded, so that the first and last lines have neighbors
        starts = []
        for start in range(len(self._lines) - len(added) + 1):
            if added and self._lines[start] != added[0]:  # avoids most of the slower comparisons
                continue
            end = start + len(added)
            sides = [(names[start], above), (names[end + 1], below)]
            matched = [name for name, wanted in sides if name == wanted]
            if not added and matched == [""]:  # one blank line cannot locate an empty passage
                continue
            if len(matched) == neighbors and self._lines[start:end] == added:
                starts.append(start)
        return starts

    def _namesakes(self, reversal: Reversal) -> int:
        names = set(_names_of([*reversal.removed, *reversal.added]))
        return sum(self._counts[name] for name in names if name)

    def _section_above(self, start: int) -> NoteSection:
        """Return the section of the line above a passage, which may itself start with a heading."""
        return self._outline.section_at(max(start - 1, 0))

    def _would_move_new_lines(self, reversal: Reversal, start: int) -> bool:
        """Return whether undoing would move the owner's new lines to another item or heading."""
        if len(reversal.removed) == len(reversal.added):  # the lines are only rewritten in place
            return False
        end = start + len(reversal.added)
        next_index = next((at for at in range(end, len(self._lines)) if self._names[at]), None)
        if next_index is None or self._names[next_index] == reversal.following:
            return False  # the owner has added nothing right below the passage
        first = next((line for line in [*reversal.removed, *reversal.added] if line.strip()), "")
        is_child = indent_of(self._lines[next_index]) > indent_of(first)
        is_under_added_heading = start <= self._outline.section_at(next_index).start < end
        return is_child or is_under_added_heading
