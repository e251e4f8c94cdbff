"""Turn the prefix into which pip has installed into a relocatable virtual environment (PEP 405).

A wheel can put a file anywhere in the prefix. The node reads `pyvenv.cfg` and follows the
interpreter's links to decide what a jail may see, so they are written after pip has finished.
"""

import os
import shutil
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.environments.lock import PYTHON_VERSION

# Runs before pip. Outside a virtual environment, Debian's and Fedora's Pythons add `local/`.
VENV_SCHEME: Final = 'import sysconfig\nsysconfig.get_preferred_scheme = lambda _: "venv"\n'
_INTERPRETERS: Final = ("bin/python", "bin/python3")
_SHEBANG: Final = b"#!/usr/bin/env python\n"  # the environment is first on the jail's PATH
_THROUGH_SH: Final = b"#!/bin/sh\n'''exec' %b \"$0\" \"$@\"\n' '''\n"
_HEAD_BYTES: Final = 8_192  # enough for a shebang with the longest path


def base_interpreter() -> Path:
    """Return the Python that runs the node, outside any virtual environment."""
    return Path(getattr(sys, "_base_executable", sys.executable)).resolve()


def create_prefix(folder: Path) -> None:
    Path(sysconfig.get_path("purelib", "venv", {"base": str(folder)})).mkdir(parents=True)
    (folder / "bin").mkdir()
    if sys.platlibdir != "lib":
        (folder / sys.platlibdir).symlink_to("lib")


def finish_environment(folder: Path, reserved: Iterable[str]) -> None:
    """Add the interpreter, after deleting whatever wheels have put at our or `reserved` paths."""
    for name in (*_INTERPRETERS, "pyvenv.cfg", "bin/pyvenv.cfg", *reserved):
        if (folder / name).is_dir():
            shutil.rmtree(folder / name)
        (folder / name).unlink(missing_ok=True)
    for command in (folder / "bin").iterdir():
        if command.is_file():
            _correct_shebang(command)
            command.chmod(0o755)
    python = base_interpreter()
    for name in _INTERPRETERS:
        (folder / name).symlink_to(python)
    (folder / "pyvenv.cfg").write_text(
        f"home = {python.parent}\nversion = {PYTHON_VERSION}\n"
        "include-system-site-packages = false\n"
    )


def _correct_shebang(command: Path) -> None:
    """Replace the node's interpreter, which pip names directly or, for a long path, through sh."""
    ours = os.fsencode(sys.executable)
    with command.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    for python in (ours, b'"%b"' % ours):
        for shebang in (b"#!%b\n" % python, _THROUGH_SH % python):
            if head.startswith(shebang):
                command.write_bytes(_SHEBANG + command.read_bytes().removeprefix(shebang))
                return
