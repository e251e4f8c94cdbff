"""Encode confirmations as `WorkStep` records, and decode them. No I/O.

Confirmations are stored and sent to other devices in the format of a coding agent's steps, so they
borrow its fields. Only this module knows how. Spec: docs/spec/tasks.md, "Confirmations".

    record           kind       title      output         exit_code
    ChangeRecord     edit       sentence   quote          0 if approved
    FullTextChunk    undoable              text
    FallbackRecord   notice     sentence   outage ID
"""

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final, Self

from sandbox.capabilities.confirmations import (
    FACT_DELETED,
    FACT_MADE_ORDINARY,
    FACT_NOT_DELETED,
    FACT_NOT_STORED,
    FACT_STORED,
)
from sync.tasks.steps import NOTICE, TEXT_BYTES_MAX, UNDOABLE, WorkStep

CHANGE: Final = "edit"  # the step kind of a `ChangeRecord`
_APPROVED: Final = 0
_CHUNK_CHARS: Final = TEXT_BYTES_MAX // 4  # fits in a step, even at 4 bytes of UTF-8 per character


class ChangeSubject(Enum):
    """What a change is about, as far as that affects how it is shown."""

    FACT_STORED = auto()
    FACT_DELETED = auto()
    FACT_UNCHANGED = auto()  # an attempt to store or delete a fact had no effect
    OTHER = auto()


# The format has no field for the subject, so the first words of a sentence are part of the format.
_SUBJECTS_BY_PREFIX: Final = {
    FACT_STORED: ChangeSubject.FACT_STORED,
    FACT_MADE_ORDINARY: ChangeSubject.FACT_STORED,
    FACT_DELETED: ChangeSubject.FACT_DELETED,
    FACT_NOT_STORED: ChangeSubject.FACT_UNCHANGED,
    FACT_NOT_DELETED: ChangeSubject.FACT_UNCHANGED,
}


@dataclass(frozen=True, slots=True)
class ChangeRecord:
    """A change that a task has made.

    Attributes:
        sentence: The node's words. It ends with a colon if it introduces a quote.
        quote: The agent's words, or empty.
        is_approved: Whether the owner has seen the quote in an approval request.
    """

    sentence: str
    quote: str
    is_approved: bool = False

    @property
    def subject(self) -> ChangeSubject:
        for prefix, subject in _SUBJECTS_BY_PREFIX.items():
            if self.sentence.startswith(prefix):
                return subject
        return ChangeSubject.OTHER

    def without_quote(self) -> Self:
        return replace(self, sentence=self.sentence.removesuffix(":"), quote="")


@dataclass(frozen=True, slots=True)
class FullTextChunk:
    """Part of the full text of the next `ChangeRecord`, which it also marks as undoable."""

    text: str


@dataclass(frozen=True, slots=True)
class FallbackRecord:
    """A report that a fallback model has answered during an outage of the preferred model."""

    sentence: str
    outage_id: str


Record = ChangeRecord | FullTextChunk | FallbackRecord


def chunks_of(text: str) -> list[FullTextChunk]:
    """Split a change's full text. An empty text has one chunk, which marks the change undoable."""
    starts = range(0, len(text) or 1, _CHUNK_CHARS)
    return [FullTextChunk(text[start : start + _CHUNK_CHARS]) for start in starts]


def encode(record: Record) -> WorkStep:
    """Return the step for `record`. Its number is assigned when it is stored."""
    match record:
        case ChangeRecord(sentence, quote, is_approved):
            exit_code = _APPROVED if is_approved else None
            return WorkStep(0, CHANGE, sentence, "completed", exit_code, output=quote)
        case FullTextChunk(text):
            return WorkStep(0, UNDOABLE, "", "completed", output=text)
        case FallbackRecord(sentence, outage_id):
            return WorkStep(0, NOTICE, sentence, "completed", output=outage_id)


def decode(step: WorkStep) -> Record:
    """Return the record in `step`. A step of any other kind is read as a change."""
    if step.kind == UNDOABLE:
        return FullTextChunk(step.output)
    if step.kind == NOTICE:
        return FallbackRecord(step.title, outage_id=step.output)
    return ChangeRecord(step.title, step.output, is_approved=step.exit_code == _APPROVED)
