"""Tell whether an agent that is one file also needs the code of the project around it.

A project can have several agents, such as `quotes.py` and `orders.py`, which share its modules.
A file that imports none of them stays alone. Its CID then ignores the rest of the project, and its
jail sees nothing else.

The node never parses an agent's source outside a jail, so imports are found line by line. A mistake
either adds modules, which the owner approves with the CID, or fails the agent's import.
"""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import read_file, walk_folder

# Without one of these, a folder may be anything, such as the owner's home directory.
PROJECT_FILES: Final = ("pyproject.toml", "requirements.txt")
_MAIN_BYTES_MAX: Final = 16 << 20  # as much as all modules of an agent in tier 1
_IMPORT: Final = re.compile(r"from +(\w[\w.]*) +import\b|import ([\w., ]+)")
_ALWAYS_PROVIDED: Final = sys.stdlib_module_names | {"akshi"}


def uses_project(main: Path) -> bool:
    """Return whether `main` is a file at the top of a project, and imports one of its modules."""
    if main.suffix != ".py" or not is_project(main.parent):
        return False
    with suppress(InvalidAgent, OSError):  # whoever loads the file reports these
        text = read_file(main, bytes_max=_MAIN_BYTES_MAX).decode("utf-8-sig", errors="replace")
        names = set(imported_names(text)) - _ALWAYS_PROVIDED - {main.stem}
        for folder in filter(Path.is_dir, (main.parent, main.parent / "src")):
            modules = (path for path in folder.iterdir() if path.name.removesuffix(".py") in names)
            if any(map(_has_code, modules)):
                return True
    return False


def is_project(folder: Path) -> bool:
    return any(os.path.lexists(folder / name) for name in PROJECT_FILES)


def imported_names(text: str) -> Iterator[str]:
    r"""Yield the top-level name of each absolute import that starts a line.

    >>> list(imported_names("import a.b as c, d  # e\n  from f.g import h\nfrom . import i"))
    ['a', 'd', 'f']
    """
    for line in text.splitlines():
        if found := _IMPORT.match(line.lstrip()):
            for item in (found[1] or found[2]).split(","):
                yield item.strip().partition(" ")[0].partition(".")[0]


def _has_code(path: Path) -> bool:
    if path.is_symlink():  # no source includes one
        return False
    if not path.is_dir():
        return path.suffix == ".py"
    return any(name.endswith(".py") for _, _, files in walk_folder(path) for name in files)
