"""Explain that bytecode has changed a program's approved files.

A test run in a project's directory leaves `.pyc` files. Python would run such a file in place of
its source, so it needs approval like any other code. Its owner has edited nothing, though, and must
be told which file it is. An approval stores one hash and no list of files, so timestamps decide.
They only select the wording, and never what may run.
"""

import os
from contextlib import suppress
from itertools import islice
from pathlib import Path

from sandbox.errors import InvalidAgent
from sandbox.runtimes.files import walk_folder
from sandbox.runtimes.native.folder import FILES_MAX


def bytecode_note(folder: Path) -> str:
    """Return a note if a `.pyc` file is newer than a program's other files, or "". This blocks."""
    written_ns: dict[Path, int] = {}
    paths = (Path(directory, name) for directory, _, files in walk_folder(folder) for name in files)
    with suppress(OSError, InvalidAgent):
        for path in islice(paths, FILES_MAX):
            name = path.relative_to(folder)
            # A test run also writes hidden files, such as `.pytest_cache`, and it does so last.
            if path.suffix == ".pyc" or not any(part.startswith(".") for part in name.parts):
                written_ns[name] = os.lstat(path).st_mtime_ns
    others_ns = max((ns for name, ns in written_ns.items() if name.suffix != ".pyc"), default=0)
    new = [name for name, ns in written_ns.items() if name.suffix == ".pyc" and ns > others_ns]
    if not new:
        return ""
    newest = max(new, key=written_ns.__getitem__)
    return (
        f"the newest file is {str(newest)[-200:]!r}, which counts as code; set "
        "PYTHONDONTWRITEBYTECODE=1 when you run the project or its tests"
    )
