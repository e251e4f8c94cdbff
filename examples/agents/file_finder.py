"""Find files by the words in them.

In runtime.toml, with your directories:

    [[agents]]
    name = "file_finder"
    source = "file_finder.py"

    [agents.capabilities]
    filesystem = true

    [agents.filesystem]
    allowed = ["/srv/documents"]

Try it:

    akshi-node task send self/file_finder "insurance bicycle"
"""

import re
from collections.abc import Iterator

import akshi


def files(folder: str = "") -> Iterator[str]:
    after: str | None = ""
    while after is not None:
        found, after = akshi.filesystem.list_files(folder, after=after)
        for file in found:
            path = f"{folder}/{file.name}"
            if file.kind == "directory":
                yield from files(path)
            else:
                yield path


def words(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.casefold()))


def answer(task: akshi.Task) -> str:
    """Return the ten files with most of the words, each with its best line."""
    wanted, found = words(task.text), []
    for path in files():
        try:
            text = akshi.filesystem.read_file(path).decode()
        except akshi.Fault, UnicodeDecodeError:  # too large, or no text
            text = ""
        if score := len(wanted & words(f"{path} {text}")):
            line = max(text.splitlines() or [""], key=lambda line: len(wanted & words(line)))
            found.append((-score, path, line.strip()[:200]))
    return "\n".join(f"{path}: {line}" for _, path, line in sorted(found)[:10]) or "No file."
