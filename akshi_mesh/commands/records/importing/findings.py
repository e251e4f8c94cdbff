"""Collect the problems and notes of an import, in bounded memory."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final

from akshi_mesh.errors import UsageError

PROBLEMS_SHOWN: Final = 20
NOTES_MAX: Final = 100  # subjects; each row of JSON can bring new columns
NAMES_SHOWN: Final = 20
Noting = Callable[[str, str], object]  # takes a note's subject and its text


class BadCell(UsageError):
    """A cell cannot be read as its column's type."""


def quoted(text: str) -> str:
    return repr(text if len(text) <= 60 else f"{text[:60]}…")


def quoted_all(names: Iterable[str]) -> str:
    shown = list(map(quoted, islice(names, NAMES_SHOWN + 1)))
    return ", ".join(shown[:NAMES_SHOWN] + ["…"] * len(shown[NAMES_SHOWN:]))


class ImportFindings:
    """The first problems of the file `name`, and the first note on each subject."""

    def __init__(self, name: str, unit: str = "line") -> None:
        self.name = name
        self.unit = unit
        self._problems: list[str] = []
        self._problem_count = 0
        self._hints: dict[str, None] = {}
        self._notes: dict[str, str] = {}
        self._note_counts = Counter[str]()
        self._listed = 0

    def place(self, line: int) -> str:
        return f"{self.unit} {line}"

    def add_problem(self, line: int, why: str, hint: str = "") -> None:
        self._problem_count += 1
        if len(self._problems) < PROBLEMS_SHOWN:
            self._problems.append(f"{self.place(line)}: {why}")
            self._hints[hint] = None

    def add_note(self, line: int, subject: str, text: str) -> None:
        """Add a note about a line, or about the whole file if `line` is 0."""
        if subject not in self._notes:
            if len(self._notes) >= NOTES_MAX:
                subject, text = "", "further notes are not shown"
            where = f"{self.name}, {self.place(line)}" if line else self.name
            self._notes.setdefault(subject, f"{where}: {text}")
        self._note_counts[subject] += 1

    def list_cell(self, line: int, text: str) -> None:
        """Add a note that is shown for each of the first cells, and not only for one."""
        self._listed = min(self._listed + 1, PROBLEMS_SHOWN)
        self.add_note(line, f"cell {self._listed}", text)

    def notes(self) -> Iterator[str]:
        for subject, text in self._notes.items():
            others = self._note_counts[subject] - 1
            yield f"{text} (and {others:,} more like it)" if others else text

    def report(self) -> tuple[str, str] | None:
        """Return the message and the hint of an error that lists the problems, if there are any."""
        if not self._problems:
            return None
        hint = "; ".join(filter(None, self._hints))
        if self._problem_count == 1:
            return f"{self.name}, {self._problems[0]}; nothing was written", hint
        lines = [f"{self.name} has {self._problem_count:,} problems; nothing was written"]
        lines += self._problems
        if others := self._problem_count - len(self._problems):
            lines.append(f"and {others:,} more")
        return "\n".join(lines), hint

    def check(self) -> None:
        """Raise UsageError if there are any problems."""
        if report := self.report():
            raise UsageError(report[0], hint=report[1])
