"""Find the note that a model means, and refuse the names that an agent must not write."""

import os
import re
import unicodedata
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from sandbox.errors import MalformedInput
from sandbox.formats.file_names import JOINER, portable

NOTE_SUFFIXES: Final = (".md", ".txt")
ENTRIES_MAX: Final = 20_000  # names that a search looks at: about 100 ms in a thread
# Other agents take instructions from these files, and build tools run or install what they list.
_INSTRUCTION_FILE: Final = re.compile(
    r"(?:agents?|claude|gemini|qwen|warp|crush|skill|soul|identity|user|tools|memory|heartbeat"
    r"|bootstrap|conventions|copilot-instructions)(?:\.[\w.]+)?\.md"
    r"|.*\.(?:instructions|prompt|agent|chatmode)\.md"
    r"|(?:cmakelists|llms|constraints|requirements.*)\.txt"
)
_OTHER_SUFFIX: Final = re.compile(r"\.[A-Za-z][A-Za-z0-9]{1,3}")


def note_path(root: str, name: str, *, is_portable: bool) -> str:
    """Return the path of the note `name`, relative to `root`. It need not exist. This blocks.

    Letter case, separators, the extension and a final "list" may differ. A name without a folder
    also finds a note in a subfolder. With `is_portable`, emoji and spaces may differ too, and a
    new note gets a path that Android and Windows can store. A new note always ends in ".md".

    The search stops after `ENTRIES_MAX` names. A note beyond them is only found by its exact path.

    Raises:
        MalformedInput: The name is not allowed, or fits several notes.
    """
    path = PurePosixPath(name)
    has_suffix = path.suffix.lower() in NOTE_SUFFIXES
    if not has_suffix and _OTHER_SUFFIX.fullmatch(path.suffix):
        raise MalformedInput("a note is a .md or .txt file")
    stem = stem_of(name)
    new_path = checked_path(f"{stem}.md")
    if has_suffix and os.path.lexists(Path(root, name)):
        return checked_path(name)
    notes = list(_notes_in(root))
    found = _best_match(notes, stem, [str, _folded, _without_list])  # `str` compares exactly
    if found is None and is_portable:
        stem = _portable_path(root, stem)
        new_path = checked_path(f"{stem}.md")
        # Only the name of a list may be singular: "Luca" and "Lucas" are different notes.
        plurals = [_singular] if _folded(stem).endswith(" list") else []
        found = _best_match(notes, stem, [str, _without_spacing, *plurals])
    return new_path if found is None else checked_path(found)


def stem_of(name: str) -> str:
    """Return `name` without the extension of a note."""
    suffix = PurePosixPath(name).suffix
    return name.removesuffix(suffix) if suffix.lower() in NOTE_SUFFIXES else name


def _portable_path(root: str, stem: str) -> str:
    """Return a portable form of `stem`. A folder that exists in another letter case is reused."""
    part, *rest = stem.split("/")
    parents: list[str] = []
    for next_part in rest:
        # Unlike `os.listdir`, this lists only folders, and none if the parent does not exist yet.
        _, folders, _ = next(os.walk(Path(root, *parents)), ("", [], []))
        similar = [name for name in sorted(folders) if _folded(name) == _folded(part)]
        if not similar and part[-1:].isdigit() and next_part[:1].isdigit():  # a date: 3/2/27
            part = f"{part}-{next_part}"
        else:
            parents.append(part if part in similar else next(iter(similar), portable(part)))
            part = next_part
    return "/".join([*parents, portable(part)])


def _best_match(notes: list[str], stem: str, normalizers: list[Callable[[str], str]]) -> str | None:
    """Return the note that `stem` names, under the first of `normalizers` that finds any.

    Return None if there is no such note, and raise MalformedInput if there are several.
    """
    paths = {note: note.rpartition(".")[0] for note in notes}
    base_names = {note: PurePosixPath(path).name for note, path in paths.items()}
    for normalize in normalizers:
        wanted = normalize(stem)
        for names in (paths, base_names):
            matches = [note for note, name in names.items() if normalize(name) == wanted]
            if len(matches) > 1:
                raise MalformedInput("several notes have that name; give the whole path of one")
            if matches:
                return matches[0]
    return None


def checked_path(path: str) -> str:
    """Return `path`. Raises MalformedInput if an agent must not write to that path."""
    plain = unicodedata.normalize("NFKC", JOINER.sub("", path))  # which also unifies spaces
    parts = plain.casefold().split("/")
    if any(part.strip()[:1] in {"", "."} for part in parts):
        raise MalformedInput("the name is empty or hidden")
    if not plain.isprintable() or "\\" in path:
        raise MalformedInput("the name contains a backslash or an invisible character")
    if _INSTRUCTION_FILE.fullmatch(parts[-1].replace(" ", "")):
        raise MalformedInput("other programs obey a file of that name; choose another")
    return path


def _folded(name: str) -> str:
    return " ".join(re.split(r"[\s_-]+", unicodedata.normalize("NFC", name.casefold())))


def _without_list(name: str) -> str:
    return _folded(name).removesuffix(" list")


def _without_spacing(name: str) -> str:
    """Drop emoji, a final "list", and any space that does not separate numbers."""
    kept = [letter for letter in name if unicodedata.category(letter) not in {"So", "Sk", "Cf"}]
    words = _without_list("".join(kept).replace("\ufe0f", "").strip())
    return re.sub(r"(?<!\d) | (?!\d)", "", words) or name


def _singular(name: str) -> str:
    """Give an English singular and its plural the same form, as for "grocery" and "groceries"."""
    return re.sub(r"(?:ies|ie|y)$", "y", _without_spacing(name)).removesuffix("s")


def _notes_in(root: str) -> Iterator[str]:
    """Yield the relative paths of the visible notes, but stop after `ENTRIES_MAX` names."""
    entries = 0
    for folder, subfolders, files in os.walk(root):
        subfolders[:] = [name for name in subfolders if not name.startswith(".")]
        for name in files:
            if name.lower().endswith(NOTE_SUFFIXES) and not name.startswith("."):
                yield str(Path(folder, name).relative_to(root))
        entries += len(subfolders) + len(files)
        if entries > ENTRIES_MAX:
            return
