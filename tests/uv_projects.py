"""Small projects, and real uv to lock and run them against an index on loopback."""

import os
import subprocess
import sys

from uv import find_uv_bin

from akshi_mesh.authoring.environments.install import base_interpreter, libraries_here
from akshi_mesh.authoring.environments.resolve import update_lock

# Reports the version of each library that can be imported, as the library's own code states it.
AGENT = """
import importlib, importlib.util
names = filter(importlib.util.find_spec, ("base", "linter", "other", "picky", "plain"))
report = ", ".join(f"{name} {importlib.import_module(name).VERSION}" for name in names)
if __name__ != "__main__":
    raise RuntimeError(f"<<{report}>>")
print(report)
"""


def project(*dependencies, more="", name="app"):
    """Return the text of a pyproject.toml."""
    head = f"[project]\nname = '{name}'\nversion = '1'\nrequires-python = '>=3.11'\n"
    return f"{head}dependencies = {list(dependencies)}\n{more}\n"


def script(*dependencies, more="", end="# ///"):
    """Return the text of an agent with inline metadata."""
    lines = [f"dependencies = {list(dependencies)}", *more.splitlines()]
    return "\n# ".join(["# /// script", *lines]) + f"\n{end}\n{AGENT}"


def uv(folder, command, *, check=True):
    """Run uv with pip's default index, and return its output, or None if it fails."""
    environment = {name: value for name, value in os.environ.items() if name != "VIRTUAL_ENV"}
    environment |= {
        "UV_DEFAULT_INDEX": os.environ["PIP_INDEX_URL"],
        "UV_PYTHON": str(base_interpreter()),
        "UV_PYTHON_DOWNLOADS": "never",
        "UV_NO_SYSTEM_CONFIG": "1",
        "UV_CACHE_DIR": str(folder / ".uv-cache"),
        "XDG_CONFIG_HOME": str(folder / ".uv-config"),
    }
    argv = [find_uv_bin(), *command.split()]
    done = subprocess.run(
        argv, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    sys.stderr.write(done.stderr)
    assert not (check and done.returncode)
    return None if done.returncode else done.stdout.strip()


def locked_here(agent, notes):
    """Lock the agent, and return what `AGENT` would report. Notes are appended to `notes`."""
    libraries = libraries_here(update_lock(agent, notes.append))
    return ", ".join(f"{library.name} {library.version}" for library in libraries)
