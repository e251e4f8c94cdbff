"""Follow the imports from an agent's main file through its own modules.

The node never parses an agent's source outside a jail, so imports are found line by line.
"""

import re
from collections.abc import Iterator, Mapping
from itertools import product
from pathlib import PurePosixPath
from typing import Final

_IMPORT: Final = re.compile(r"(?:from (\.*)(\w[\w.]*)? )?import\b(.*)")
_OPTIONAL_BLOCK: Final = re.compile(r"try *:|if +[\w.]*TYPE_CHECKING *:|with +[\w.]*suppress\(")
_ROOTS: Final = (PurePosixPath(), PurePosixPath("src"))


def needed_modules(main: str, files: Mapping[str, bytes]) -> dict[str, str]:
    """Return each of `files` that `main` cannot run without, with a file that imports it."""
    importers = {main: main}
    pending = [main]
    while pending:
        importer = pending.pop()
        for level, parts in required_imports(files[importer].decode("utf-8-sig", errors="replace")):
            roots = PurePosixPath(importer).parents[level - 1 : level] if level else _ROOTS
            for root, end in product(roots, range(len(parts) + 1)):
                module = root.joinpath(*parts[:end])
                for path in (f"{module}.py", f"{module}/__init__.py"):
                    if path in files and path not in importers:
                        importers[path] = importer
                        pending.append(path)
    return importers


def required_imports(text: str) -> Iterator[tuple[int, tuple[str, ...]]]:
    r"""Yield the number of leading dots and the parts of each name that `text` imports.

    An import directly in a block such as `try:` is optional, and is skipped.

    >>> list(required_imports("import a.b as c\ntry:\n  import d\nfrom ..e import (\n  f,  # g\n)"))
    [(0, ('a', 'b')), (2, ('e', 'f'))]
    """
    blocks: list[tuple[int, str]] = []  # the enclosing lines, with their indentation
    lines = filter(None, (line.partition("#")[0].rstrip() for line in text.splitlines()))
    for line in lines:
        code = line.lstrip()
        indent = len(line) - len(code)
        while blocks and blocks[-1][0] >= indent:
            blocks.pop()
        is_optional = bool(blocks and _OPTIONAL_BLOCK.match(blocks[-1][1]))
        blocks.append((indent, code))
        if is_optional or not (found := _IMPORT.match(" ".join(code.split()))):
            continue
        dots, package, first = found.groups("")
        names = [first.replace("(", "")]
        while "(" in first.partition(";")[0] and ")" not in names[-1]:
            names.append(next(lines, ")"))
        for item in " ".join(names).partition(")")[0].partition(";")[0].split(","):
            if words := item.split():
                parts = f"{package}.{words[0]}".split(".")
                yield len(dots), tuple(filter(str.isidentifier, parts))
