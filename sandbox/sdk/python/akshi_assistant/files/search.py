"""Search the granted folders by name and text, with a bounded effort, and read the notes in them.

A *note* is one of the user's Markdown or text files. A search also returns *warnings*: sentences
that tell the model what was not searched.
"""

import re
import unicodedata
from collections import deque

import akshi
from akshi_assistant.files import names
from akshi_values import Fault, File

# These bounds keep a search within a few seconds, and within a task's recorded results.
LISTINGS_MAX = 1_000
NAMES_MAX = 20_000
READS_MAX = 1_000
READING_MS = 10_000
# These faults concern a single file, which is then skipped. Any other fault ends the search.
_FILE_FAULTS = ("invalid", "not-allowed", "unavailable")
_PLAIN_TEXT = (".md", ".txt", ".csv")  # quick to read, so they come first
_MEDIA = (".jpg", ".jpeg", ".png", ".gif", ".heic", ".webp", ".mp3", ".mp4", ".mov", ".zip")
_LIST_ITEM = re.compile(r"(?m)^\s?(?:[-*+]|\d+[.)]) ")
_LINES_MAX = 8  # matching lines that are shown for a file, so that ten files fit one result
_LIST_BYTES_MAX = 4_000  # a longer note is more than a list


def named(folders: list[str], typed: str) -> tuple[list[str], list[str]]:
    """Return the paths that best match the name `typed`, and warnings. No other file is read."""
    path = names.absolute(typed)
    inside = [folder for folder in folders if path.startswith(f"{folder}/")]
    try:
        if inside:
            akshi.filesystem.read_piece(path, 0, 1)  # if the exact path exists, no walk is needed
            return [path], []
    except Fault as fault:
        if fault.code not in _FILE_FAULTS:
            raise
    files, warnings = _walk(inside or folders)
    return names.best_named(files, typed), warnings


def in_other_form(folders: list[str], path: str) -> str | None:
    """Return the file whose path equals `path` after Unicode normalization, or None."""
    if path.isascii():
        return None
    files, _ = _walk(folders)
    wanted = unicodedata.normalize("NFC", path)
    return next((file for file in files if unicodedata.normalize("NFC", file) == wanted), None)


def note_text(path: str) -> str | None:
    """Return the text of a note as it is stored, or None if the document reader must read it."""
    if not path.lower().endswith((".md", ".txt")):
        return None
    try:
        text = _decode_note(akshi.filesystem.read_file(path))
    except Fault as fault:
        if fault.code not in _FILE_FAULTS:
            raise
        return None
    if text is None or "\0" in text:
        return None
    return re.sub(r"\r\n?", "\n", text.removeprefix("\ufeff"))


def _decode_note(data: bytes) -> str | None:
    """Decode valid Unicode or cp1252. Return None for anything else."""
    try:
        return data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8")
    except UnicodeError:
        # The model's edits quote this text, so it must be cp1252 only if the node thinks so too.
        # An agent cannot import the node's rule, which is in sandbox/formats/note_text.py.
        has_utf8 = not data.decode(errors="ignore").isascii()
        if has_utf8 or re.search(rb"[\x80-\xff]{4}", data):
            return None
        return data.decode("cp1252", "replace")


def list_named(folders: list[str], query: str) -> tuple[str, str] | None:
    """Return the path and text of the only short Markdown list named `query`, or None.

    No other file is read, so the task's data flow label gains nothing else.
    """
    wanted = set(names.words_of(query)) - {"list", "md"}
    files, _ = _walk(folders)
    paths = [path for path in files if path.endswith(".md") and _name_words(path) == wanted]
    if not wanted or len(paths) != 1 or files[paths[0]].bytes > _LIST_BYTES_MAX:
        return None
    try:
        text = note_text(paths[0]) or akshi.files.text(paths[0]).text
    except Fault as fault:
        if fault.code not in _FILE_FAULTS:
            raise
        return None
    return (paths[0], text) if _LIST_ITEM.search(text) else None


def _name_words(path: str) -> set[str]:
    """Return the words of a list's name, so that "Shopping list.md" is named "shopping"."""
    stem = path.rpartition("/")[2].removesuffix(".md")
    return set(names.words_of(stem)) - {"list"}


def find(folders: list[str], query: str) -> tuple[dict[str, str], list[str]]:
    """Search names and text for `query`. Return the best paths with their excerpts, and warnings.

    An excerpt has the best matching lines and counts the others. It is empty if only the name
    matches. A query without words finds the newest files.
    """
    words = names.words_of(query)
    files, warnings = _walk(folders)
    newest = sorted(files, key=lambda path: -files[path].modified_ms)
    scores = {path: names.score(words, path) for path in newest}
    readable = [path for path in newest if words and not path.lower().endswith(_MEDIA)]
    # The search may hit its limits, so read the most promising and the cheapest files first.
    readable.sort(key=lambda path: (-scores[path], not path.lower().endswith(_PLAIN_TEXT)))
    matches, text_warnings = _search_text(readable, words)
    warnings += text_warnings
    for path, match in matches.items():
        scores[path] = names.score(words, path, match.words)
    best = names.ranked(scores, words)
    if len(best) == names.FOUND_MAX:
        warnings.append("More files may match.")
    excerpts = {
        path: _best_lines(words, matches[path].lines) if path in matches else "" for path in best
    }
    return excerpts, warnings


class _TextMatch:
    """The query's words that a file contains, and its result of `_matching_lines`."""

    def __init__(self) -> None:
        self.words: set[str] = set()
        self.lines: list[tuple[int, str]] = []


def _search_text(paths: list[str], words: list[str]) -> tuple[dict[str, _TextMatch], list[str]]:
    """Read `paths` in order, within the limits. Return the matches by path, and warnings."""
    # Each entry is a path and a cursor. The rest of a long file waits behind the other files.
    waiting = deque((path, "") for path in paths)
    matches: dict[str, _TextMatch] = {}
    incomplete = set()
    end_ms = akshi.task.now() + READING_MS
    for _ in range(READS_MAX):
        if not waiting or akshi.task.now() > end_ms:
            break
        path, after = waiting.popleft()
        try:
            document = akshi.files.text(path, after=after)
        except Fault as fault:
            if fault.code not in _FILE_FAULTS:
                raise
            incomplete.add(path)
            continue
        if document.notes and document.kind != "other":  # "other" is a file that is not a document
            incomplete.add(path)
        if document.next is not None:
            waiting.append((path, document.next))
        text = names.folded(document.text)
        if hits := [word for word in words if word in text]:
            match = matches.setdefault(path, _TextMatch())
            match.words.update(hits)
            match.lines += _matching_lines(hits, document.text)
    warnings = []
    if waiting:
        warnings.append(f"The search reached its limit before the text of {len(waiting)} files.")
    if incomplete:
        warnings.append(f"The text of {len(incomplete)} files could not be read completely.")
    return matches, warnings


def _matching_lines(words: list[str], text: str) -> list[tuple[int, str]]:
    """Return (score, line) for each line with any of `words`. The score is their total length."""
    lines = zip(names.folded(text).split("\n"), text.split("\n"), strict=True)
    rated = ((sum(len(word) for word in words if word in folded), line) for folded, line in lines)
    return [(score, line) for score, line in rated if score]


def _best_lines(words: list[str], matching: list[tuple[int, str]]) -> str:
    """Format the highest-scoring of the `matching` lines, in their original order."""
    best = sorted(range(len(matching)), key=lambda at: -matching[at][0])[:_LINES_MAX]
    shown = []
    for at in sorted(best):
        line = matching[at][1].strip()
        excerpt = names.excerpt(words, line)
        shown.append(excerpt if excerpt == line else f"{excerpt} (part of a line)")
    if len(matching) > len(best):
        shown.append(f"({len(matching) - len(best)} more matching lines; read the file for them)")
    return "\n  ".join(shown)


def _walk(folders: list[str]) -> tuple[dict[str, File], list[str]]:
    """Return the files under `folders`, breadth first and without hidden ones, and warnings."""
    files: dict[str, File] = {}
    waiting = deque((folder, "") for folder in folders)  # each with the cursor of its listing
    skipped = 0
    for _ in range(LISTINGS_MAX):
        if not waiting or len(files) + len(waiting) >= NAMES_MAX:
            break
        folder, after = waiting.popleft()
        try:
            entries, cursor = akshi.filesystem.list_files(folder, after=after)
        except Fault as fault:
            if fault.code not in _FILE_FAULTS:
                raise
            skipped += 1
            continue
        if cursor is not None:
            waiting.append((folder, cursor))
        for entry in entries:
            if entry.name.startswith((".", "~$")) or entry.name == "node_modules":
                continue
            if entry.kind == "directory":
                waiting.append((f"{folder}/{entry.name}", ""))
            else:
                files[f"{folder}/{entry.name}"] = entry
    skipped += len(waiting)
    if skipped:
        return files, [f"{skipped} folders were not searched: too many, or unreadable."]
    return files, []
