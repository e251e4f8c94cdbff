"""The writes to a note that need no approval, although the task read untrusted text.

A write is exempt if it adds only words that the owner typed, or ticks off (checks) a list item.
Add no further exemption that compares words: new ones belong in `undoable.py`.

Spec: docs/spec/labels.md, "Notes".
"""

import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from enum import Enum, auto
from typing import Final

from sandbox.assistant.markdown.note_text import LIST_ITEM
from sandbox.rules.destinations import is_typed
from sandbox.rules.labels import Label

OWN_LINES_MAX: Final = 10  # per task; with more, the choice of words could spell a message
_SPELLINGS_MAX: Final = 300  # typed words that are compared; a shopping list has far fewer
_LIKENESS_MIN: Final = 0.85  # one missing letter in five, but not "lemons" and "melons"

_LONG_WORD: Final = re.compile(r"\b[^\W\d_]{4,30}\b")
_MARKER: Final = re.compile(r"\A(?:[-*+]|\d{1,2}[.)]) (?:\[ \] )?")


class ExemptionReason(Enum):
    OWN_WORDS = auto()  # the owner typed the added lines, or named the items that are ticked off
    OWN_FILE = auto()  # the file came with a message that the owner typed
    NOTE_ITSELF = auto()  # one item is ticked off or removed


@dataclass(frozen=True, slots=True)
class Exemption:
    """Why a change is exempt, and how many `lines` it counts against OWN_LINES_MAX."""

    reason: ExemptionReason
    lines: int = 1

    def holds(self, label: Label, root: str, below: str) -> bool:
        """Return whether a task with `label` may use this exception for a file in `root`."""
        if self.reason is ExemptionReason.NOTE_ITSELF:
            return label.has_read_only(root, f"{root}/{below}")
        return True


@dataclass(frozen=True, slots=True, kw_only=True)
class NoteExceptions:
    """Finds the exception for a change that one task makes.

    Attributes:
        typed: What the owner typed into the task.
        is_wide: Whether these are exempt too: a typed word whose spelling the model corrected, a
            note name made of two typed passages, and ticking off items that the owner named.
        has_read_untrusted: Whether the task has read untrusted text.
        lines_used: The lines that exceptions have covered in the task's earlier calls of this kind.
    """

    typed: str = ""
    is_wide: bool = False
    has_read_untrusted: bool = False
    lines_used: int = 0

    def for_append(self, text: str, new_name: str | None) -> Exemption | None:
        """Return the exception for appending `text`. `new_name` is set if that creates the note."""
        lines = text.split("\n")
        if self.lines_used + len(lines) > OWN_LINES_MAX:
            return None
        if new_name is not None and not self._is_own_name(new_name):
            return None
        if not all(is_own_words(_MARKER.sub("", line), self.typed) for line in lines):
            return None
        return Exemption(ExemptionReason.OWN_WORDS, len(lines))

    def respelled(self, text: str, new_name: str | None) -> str:
        """Return `text`, with the owner's spelling if that spares an approval for appending it.

        A model corrects typos, but the node cannot tell a correction from an alteration.
        """
        if not (self.is_wide and self.has_read_untrusted) or self.for_append(text, new_name):
            return text
        candidate = as_typed(text, self.typed)
        return candidate if self.for_append(candidate, new_name) else text

    def for_edit(self, removed: Sequence[str], added: Sequence[str], name: str) -> Exemption | None:
        """Return the exception for replacing the lines `removed` of the note `name`."""
        ticks = typed_ticks(removed, added, name, self.typed) if self.is_wide else 0
        if ticks and self.lines_used + ticks <= OWN_LINES_MAX:
            return Exemption(ExemptionReason.OWN_WORDS, ticks)
        if self.lines_used == 0 and is_tick(removed, added):
            return Exemption(ExemptionReason.NOTE_ITSELF)
        return None

    def _is_own_name(self, name: str) -> bool:
        is_joined = self.is_wide and _is_two_passages(name, self.typed)
        return is_joined or is_own_words(name, self.typed)


def is_own_words(passage: str, typed: str) -> bool:
    """Return whether `passage` is an unbroken run of whole words of `typed`, in any letter case.

    >>> is_own_words("Oat milk", "add oat milk."), is_own_words("add milk", "add oat milk.")
    (True, False)
    """
    return any(map(str.isalnum, passage)) and is_typed(_folded(passage), _folded(typed))


def as_typed(text: str, typed: str) -> str:
    """Return `text` with each word that resembles a word of `typed` replaced by that word.

    >>> as_typed("- 2 Dishwasher tabs", "add dishwaser tabs")
    '- 2 dishwaser tabs'
    """
    spellings = {_folded(word): word for word in _LONG_WORD.findall(typed)[:_SPELLINGS_MAX]}

    def respelled(match: re.Match[str]) -> str:
        word = _folded(match[0])
        if word in spellings:
            return match[0]
        similar = get_close_matches(word, spellings, n=1, cutoff=_LIKENESS_MIN)
        return spellings[similar[0]] if similar else match[0]

    return _LONG_WORD.sub(respelled, text, count=_SPELLINGS_MAX)


def _is_two_passages(name: str, typed: str) -> bool:
    """Return whether `name` is two passages of `typed`, with a space between them."""
    halves = ((name[:at], name[at + 1 :]) for at, letter in enumerate(name) if letter == " ")
    return any(is_own_words(start, typed) and is_own_words(end, typed) for start, end in halves)


def typed_ticks(removed: Sequence[str], added: Sequence[str], name: str, typed: str) -> int:
    """Return how many items a change to the note `name` ticks off, or 0 if it does anything else.

    `typed` must have each of those items, and the first word of `name`.
    """
    if len(removed) != len(added) or not is_own_words(re.split(r"[\s_-]", name)[0], typed):
        return 0
    changed = [(old, new) for old, new in zip(removed, added, strict=True) if old != new]
    for old, new in changed:
        item = LIST_ITEM.fullmatch(old)
        if not (item and is_tick([old], [new]) and is_own_words(item["words"], typed)):
            return 0
    return len(changed)


def is_tick(removed: Sequence[str], added: Sequence[str]) -> bool:
    """Return whether replacing these lines only ticks off or removes one list item."""
    differing = [at for at, line in enumerate(removed) if added[at : at + 1] != [line]]
    item = LIST_ITEM.fullmatch(removed[differing[0]]) if differing else None
    if item is None:
        return False
    at = differing[0]
    line = removed[at]
    marker = line[: item.start("box" if item["box"] else "words")]
    words = item["words"]
    ticked = (
        f"{marker}[x] {words}",
        f"{marker}[X] {words}",
        f"{line.removesuffix(words)}~~{words}~~",
    )
    outcomes = ([], *([result] for result in ticked))
    return any(list(added) == [*removed[:at], *outcome, *removed[at + 1 :]] for outcome in outcomes)


def _folded(text: str) -> str:
    return unicodedata.normalize("NFC", text.casefold())
