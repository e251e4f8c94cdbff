"""Install npm packages without running any of their code.

Lifecycle scripts are disabled. So are git dependencies, which npm would build.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.errors import UsageError
from akshi_mesh.process.installer import find_program, output_of

MODULES: Final = "node_modules"
_NOTHING: Final = "/bin/false"
# Passed as environment variables, so that they also apply to nested npm processes.
_NPM_SETTINGS: Final = {
    "ignore_scripts": "true",
    "script_shell": _NOTHING,
    "git": _NOTHING,
    "allow_git": "none",
    "bin_links": "false",
    "global": "false",
    "save": "true",
    "package_lock": "true",
    "audit": "false",
    "fund": "false",
    "update_notifier": "false",
    "loglevel": "error",
}


def install(wanted: Sequence[str], folder: Path, *, needed_by: str) -> None:
    """Install npm packages into `folder`.

    Raises:
        UsageError: npm or Node.js is missing. The message mentions `needed_by`.
        CommandFailed: npm failed.
    """
    npm = _program("npm", needed_by)
    _program("node", needed_by)
    (folder / "package.json").write_text('{"private": true}\n')
    settings = {f"npm_config_{key}": value for key, value in _NPM_SETTINGS.items()}
    output_of([npm, "install", "--prefix", str(folder), "--", *wanted], folder, settings)


def node_of(needed_by: str) -> tuple[str, int]:
    """Return the path and major version of the user's Node.js.

    Raises UsageError if it is missing. `needed_by` names what requires it, for that message.
    """
    # `node` may be a version manager's shim, which would not work in the jail.
    argv = [_program("node", needed_by), "-p", "process.versions.node + ' ' + process.execPath"]
    version, _, path = output_of(argv, Path("/"), {}).strip().partition(" ")
    return path, int(version.partition(".")[0])


def _program(name: str, needed_by: str) -> str:
    if (found := find_program(name, os.environ)) is None:
        raise UsageError(f"{needed_by} needs Node.js with npm; install them, and try again")
    return found
