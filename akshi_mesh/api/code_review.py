"""A package's code as its approver reads it. All text from the package is already escaped."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class ReviewedLine:
    """A line of code, or a `gap` of unchanged lines. A removed line has its old number."""

    kind: Literal["added", "removed", "same", "gap"]
    number: int
    text: str


@dataclass(frozen=True, slots=True)
class ReviewedFile:
    """A file's changes. `note` is the node's own text, and says what `lines` leaves out."""

    path: str
    change: Literal["added", "removed", "changed", "unchanged"]
    note: str = ""
    lines: tuple[ReviewedLine, ...] = ()


@dataclass(frozen=True, slots=True)
class CodeReview:
    """Every file and library of a package, or one piece of one file.

    Attributes:
        notes: The node's own statements, which never quote the package.
        main: The file that handles tasks.
        libraries: Each library's change, and its name and versions.
        next_offset: Where the file's next piece starts, or 0 after its last piece.
    """

    notes: tuple[str, ...]
    files: tuple[ReviewedFile, ...]
    main: str = ""
    libraries: tuple[tuple[str, str], ...] = ()
    next_offset: int = 0
