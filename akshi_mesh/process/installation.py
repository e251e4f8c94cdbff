"""Locate this installation's `akshi-node` executable."""

import sys
import sysconfig
from pathlib import Path


def installed_command() -> Path | None:
    """Find `akshi-node` next to the running script, or in Python's scripts directory."""
    folders = (Path(sys.argv[0]).resolve().parent, Path(sysconfig.get_path("scripts")))
    found = (folder / "akshi-node" for folder in folders)
    return next((program.resolve() for program in found if program.is_file()), None)
