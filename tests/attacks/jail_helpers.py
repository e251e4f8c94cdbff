"""Helpers for running programs in the jail, as root or as an ordinary user."""

import os
import sys
import sysconfig
from pathlib import Path

import pytest

from sandbox.runtimes.native.program import (
    LAUNCHER,
    probe,
)

ATTACKER = Path(__file__).with_name("jailed_program.py")
SYSTEM_PYTHON = "/usr/bin/python3"
NOBODY = 65_534  # the uid that the launcher gives root, and the unmapped uid in a new namespace
ORDINARY = 1_000


def launcher_as(uid: int) -> tuple[str, ...]:
    """Return the command with which root starts the launcher as another user."""
    who = (f"--reuid={uid}", f"--regid={uid + 1}", "--clear-groups")
    return ("/usr/bin/setpriv", *who, SYSTEM_PYTHON, "-I", "-S", str(LAUNCHER))


AS_USER = launcher_as(ORDINARY)
IS_ROOT = os.geteuid() == 0
FOUND = probe()


def nothing(found: dict[str, object]) -> bool:
    """Return whether every attempt was refused, or killed the process that made it."""
    assert found
    reached = {name: got for name, got in found.items() if str(got).startswith("got")}
    assert reached == {}
    return True


def world_executable_python(at: Path) -> str:
    """Return a Python with our packages that another user can run. Ours may be in root's home."""
    if all(parent.stat().st_mode & 1 for parent in Path(sys.executable).resolve().parents):
        return sys.executable
    packages = Path(sysconfig.get_path("purelib"))
    system = Path(SYSTEM_PYTHON).resolve().with_name(packages.parent.name)
    if not system.exists():
        pytest.skip(f"no {system}, and only root can run {sys.executable}")
    (at / "bin").mkdir(parents=True)
    (at / "bin" / "python").symlink_to(system)
    (at / "lib").symlink_to(packages.parents[1])
    (at / "pyvenv.cfg").write_text(f"home = {system.parent}\n")
    return str(at / "bin" / "python")
