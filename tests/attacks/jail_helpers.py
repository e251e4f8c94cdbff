"""Helpers for running programs in the jail, as root or as an ordinary user."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from sandbox.runtimes.native.program import (
    LAUNCHER,
    probe,
)

ATTACKER = Path(__file__).with_name("jailed_program.py")
SYSTEM_PYTHON = "/usr/bin/python3"  # for agents and attackers; it may be too old for the node
BASE_PYTHON = os.path.realpath(sys.executable)  # for the node's own code, as another user
NOBODY = 65_534  # the uid that the launcher gives root, and the unmapped uid in a new namespace
ORDINARY = 1_000


def launcher_as(uid: int) -> tuple[str, ...]:
    """Return the command with which root starts the launcher as another user."""
    who = (f"--reuid={uid}", f"--regid={uid + 1}", "--clear-groups")
    return ("/usr/bin/setpriv", *who, BASE_PYTHON, "-I", "-S", str(LAUNCHER))


AS_USER = launcher_as(ORDINARY)
IS_ROOT = os.geteuid() == 0
FOUND = probe()


def nothing(found: dict[str, object]) -> bool:
    """Return whether every attempt was refused, or killed the process that made it."""
    assert found
    reached = {name: got for name, got in found.items() if str(got).startswith("got")}
    assert reached == {}
    return True


def world_executable_python() -> str:
    """Return our Python, or skip the test if another user cannot run it."""
    # A link on the way to it may be in root's home, even if the interpreter itself is not.
    who = (f"--reuid={ORDINARY}", f"--regid={ORDINARY}", "--clear-groups")
    trial = ("/usr/bin/setpriv", *who, "/usr/bin/env", sys.executable, "-IS", "-c", "")
    if IS_ROOT and subprocess.run(trial, capture_output=True, check=False).returncode:
        pytest.skip(f"only root can run {sys.executable}")
    return sys.executable
