"""Build our wheels, and install them as users do: without the lock."""

import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

ROOT = Path(__file__).parents[1]
UV = Path(sys.executable).with_name("uv")


def build_wheel(project, folder):
    """Build the wheel of the folder `project` into the empty `folder`, and return its path."""
    build = [UV, "build", "-q", "--wheel", "--no-build-isolation", "--python", sys.executable]
    subprocess.run([*build, "-o", folder, project], check=True)
    return next(Path(folder).glob("*.whl"))


def as_locked(*tools):
    """Return requirements for the versions of `tools` that the tests themselves use."""
    return [f"{name}=={version(name)}" for name in tools]


def install(environment, *requirements):
    """Install into the virtual `environment`, which may be new, and return its interpreter."""
    python = environment / "bin/python"
    if not python.exists():
        subprocess.run([UV, "venv", "-q", "--python", sys.executable, environment], check=True)
    subprocess.run([UV, "pip", "install", "-q", "--python", python, *requirements], check=True)
    return python
