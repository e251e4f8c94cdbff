"""Compare a package with the running version, within fixed bounds on work and output."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from difflib import Match, SequenceMatcher
from typing import Final, Literal

from akshi_mesh.api.code_review import CodeReview, ReviewedFile, ReviewedLine
from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.features.agents.review.snapshots import CodeSnapshot
from akshi_mesh.features.agents.review.text import decode, escape, escape_line, split_lines
from sandbox.formats.plain_text import truncate
from sandbox.runtimes.python.source import LIBRARIES

TEXT_BYTES_MAX: Final = 2 << 20  # for one file, and for all files that one review compares
STEPS_MAX: Final = 2_000_000  # of matching lines, which is about half a second
LINES_MAX: Final = 2_000  # in one response, which the event loop has to encode
CHARS_MAX: Final = 100_000  # likewise
LIBRARY_CHARS_MAX: Final = 160  # a real name with its versions is far shorter
_BUNDLED: Final = f"{LIBRARIES}/"
_ESCAPES: Final = r"Escapes such as \x1b and \u202e stand for one character; \x5c is a backslash."
_NUL: Final = "Python rejects a NUL character, or ignores all code after it"


@dataclass(slots=True)
class _ReviewBudget:
    size_bytes: int = TEXT_BYTES_MAX
    steps: int = STEPS_MAX
    lines: int = LINES_MAX
    chars: int = CHARS_MAX
    omitted: int = 0  # files


class _BoundedMatcher(SequenceMatcher[str]):
    """Stops matching when the budget is spent, so the diff gets longer but stays correct."""

    a: list[str]
    b2j: dict[str, list[int]]
    budget: _ReviewBudget

    def find_longest_match(
        self, alo: int = 0, ahi: int | None = None, blo: int = 0, bhi: int | None = None
    ) -> Match:
        if self.budget.steps > 0:
            self.budget.steps -= sum(1 + len(self.b2j.get(line, ())) for line in self.a[alo:ahi])
        if self.budget.steps <= 0:
            return Match(alo, blo, 0)
        return super().find_longest_match(alo, ahi, blo, bhi)


def compare(new: CodeSnapshot, old: CodeSnapshot) -> CodeReview:
    """List every file and library, with the changed lines of the agent's own files."""
    budget = _ReviewBudget()
    # The entry point and the other modules come first, so that data cannot use up their budget.
    paths = sorted(
        new.files.keys() | old.files.keys(),
        key=lambda path: (path != new.main, not path.endswith(".py"), path),
    )
    files = tuple(_compare_file(path, new, old, budget) for path in paths)
    bundled = [file for file in files if file.path.startswith(_BUNDLED)]
    notes = ["No running version is compared, so every file counts as added."]
    if old.files:
        notes = ["This is the difference from the version that this node runs."]
        if old.tier != new.tier:
            notes.append(f"The agent moves from tier {old.tier} to tier {new.tier}.")
        if old.main != new.main:
            notes.append("The entry point changes.")
        if any(file.change != "unchanged" for file in bundled):
            notes.append("Files of bundled libraries change, whatever their versions say.")
    if budget.omitted:
        notes.append(f"New or changed files of the agent not shown in full: {budget.omitted}.")
    if bundled or new.libraries:
        notes.append("Libraries are unreviewed code, and run with all of the agent's permissions.")
    return CodeReview((*notes, _ESCAPES), files, escape(new.main), tuple(_libraries(new, old)))


def read_piece(new: CodeSnapshot, old: CodeSnapshot, name: str, offset: int) -> CodeReview:
    """Return a piece of the file that a review lists as `name`. Raises BadRequest, NotFound."""
    path = next((path for path in new.files if escape(path) == name), name)
    if path not in new.files:
        raise NotFound(f"the package has no file {name[:200]!r}; use a path from its list of files")
    if not 0 <= offset <= new.files[path].size_bytes:
        raise BadRequest("the offset is outside the file")
    text = _text(new, path)
    if text is None:
        rest = new.files[path].read(offset, CHARS_MAX + 1).decode("latin-1")
        first = 1
        note = f"raw bytes from offset {offset}, which Python may decode differently"
    else:
        rest = text[offset:]
        first = text.count("\n", 0, offset) + 1
        note = _NUL if "\0" in text else ""
    piece = rest[:CHARS_MAX]
    if whole_lines := piece.split("\n", LINES_MAX)[:-1]:
        piece = "\n".join(whole_lines) + "\n"
    if text and text[offset - 1 : offset] not in ("", "\n"):
        note = f"line {first} continues from the previous piece"
    numbered = enumerate(split_lines(piece), first)
    lines = tuple(ReviewedLine("same", number, escape_line(line)) for number, line in numbered)
    file = ReviewedFile(escape(path), _change(path, new, old), note, lines)
    return CodeReview((_ESCAPES,), (file,), next_offset=0 if piece == rest else offset + len(piece))


def _text(code: CodeSnapshot, path: str) -> str | None:
    if (file := code.files.get(path)) is None or file.size_bytes > TEXT_BYTES_MAX:
        return None
    return decode(path, file.read(0, file.size_bytes), code.tier)


def _change(
    path: str, new: CodeSnapshot, old: CodeSnapshot
) -> Literal["added", "removed", "changed", "unchanged"]:
    if path not in old.files:
        return "added"
    if path not in new.files:
        return "removed"
    # Another tier can decode the same bytes to other code.
    is_read_alike = old.tier == new.tier or not path.endswith(".py")
    is_same = is_read_alike and old.files[path].digest == new.files[path].digest
    return "unchanged" if is_same else "changed"


def _compare_file(
    path: str, new: CodeSnapshot, old: CodeSnapshot, budget: _ReviewBudget
) -> ReviewedFile:
    file = ReviewedFile(escape(path), _change(path, new, old))
    if file.change in ("removed", "unchanged"):
        return file
    if path.startswith(_BUNDLED):
        return replace(file, note="not shown: part of a library")
    if path == new.lock_name:
        return replace(file, note="not shown: the libraries' versions, markers and hashes")
    size_bytes = max(code.files[path].size_bytes for code in (old, new) if path in code.files)
    if size_bytes > budget.size_bytes:
        budget.omitted += 1
        return replace(file, note=f"not shown: {size_bytes:,} bytes are too much to compare")
    budget.size_bytes -= size_bytes
    text = _text(new, path)
    if text is None:
        budget.omitted += 1
        return replace(file, note="not shown: it could not be decoded as text, but can be code")
    lines = []
    notes = [_NUL] if "\0" in text else []
    for line in _diff(split_lines(_text(old, path) or ""), split_lines(text), budget):
        if budget.lines == 0 or len(line.text) > budget.chars:
            notes.append(f"shortened: changes from line {line.number} on are not shown")
            budget.omitted += 1
            break
        budget.lines -= 1
        budget.chars -= len(line.text)
        lines.append(replace(line, text=escape_line(line.text)))
    if not (lines or notes):
        notes.append("no line differs" if text else "empty")
    return replace(file, note="; ".join(notes), lines=tuple(lines))


def _diff(old: list[str], new: list[str], budget: _ReviewBudget) -> Iterator[ReviewedLine]:
    matcher = _BoundedMatcher(None, old, new)
    matcher.budget = budget
    end = 0
    for group in matcher.get_grouped_opcodes():
        if group[0][3] > end:
            yield ReviewedLine("gap", end + 1, "")
        for tag, old_start, old_end, start, end in group:
            if tag != "equal":
                for index in range(old_start, old_end):
                    yield ReviewedLine("removed", index + 1, old[index])
            for index in range(start, end):
                yield ReviewedLine("same" if tag == "equal" else "added", index + 1, new[index])
    if 0 < end < len(new):
        yield ReviewedLine("gap", end + 1, "")


def _libraries(new: CodeSnapshot, old: CodeSnapshot) -> Iterator[tuple[str, str]]:
    repinned = {pin.name for pin in set(new.lock.libraries) ^ set(old.lock.libraries)}
    for name in sorted(new.libraries.keys() | old.libraries.keys()):
        before = old.libraries.get(name, {})
        after = new.libraries.get(name, {})
        versions = ", ".join(after or before)
        change = "changed"
        if not (before and after):
            change = "added" if after else "removed"
        elif before.keys() != after.keys():
            versions = f"{', '.join(before)} -> {versions}"
        elif name not in repinned:
            change = "unchanged"
        elif before == after:
            versions += " (for other platforms or Pythons)"
        text = escape(truncate(f"{name} {versions}", LIBRARY_CHARS_MAX))
        if any(before.get(version, hashes) != hashes for version, hashes in after.items()):
            text += " (same version, different hashes)"
        yield change, text
