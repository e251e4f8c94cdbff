"""Suggest a commit author for a git MCP server, which cannot read the user's git configuration."""

import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.features.mcp.setup import Dialog

GIT_S: Final = 10.0
_GIT: Final = re.compile(r"(?<![a-z])git(?![a-z])")
_KEYS: Final = {"NAME": "user.name", "EMAIL": "user.email"}


def is_git_server(names: Sequence[str]) -> bool:
    """Guess from its package, program or module names whether a server works with git.

    >>> is_git_server(["python3", "-m", "mcp_server_git"]), is_git_server(["/git/github-server"])
    (True, False)
    """
    return any(_GIT.search(name.rpartition("/")[2]) for name in names)


def author_variables(
    given: Mapping[str, str], folders: Sequence[str], dialog: Dialog, *, yes: bool
) -> dict[str, str]:
    """Return the GIT_AUTHOR_* and GIT_COMMITTER_* environment variables for a git MCP server.

    The author comes from the variables in `given`, or else from the git configuration of the first
    directory in `folders`. Return {} if there is no directory or author, or the user declines.
    """
    folder = next(filter(Path.is_dir, map(Path, folders)), None)
    if folder is None:  # without a writable directory, the server cannot commit
        return {}
    author = {
        part: given.get(f"GIT_AUTHOR_{part}") or _configured(key, folder)
        for part, key in _KEYS.items()
    }
    if not all(author.values()):
        return {}
    if not all(f"GIT_AUTHOR_{part}" in given for part in _KEYS):
        who = f"{author['NAME']} <{author['EMAIL']}>"
        if yes or not dialog.can_ask:
            dialog.note(f"the server will commit as {who}, from your git configuration")
        elif not dialog.confirm(f"Allow the server to commit as {who}?", default=True):
            return {}
    roles = ("AUTHOR", "COMMITTER")
    return {f"GIT_{role}_{part}": value for role in roles for part, value in author.items()}


def _configured(key: str, folder: Path) -> str:
    """Return a git setting in `folder`, or "" if it is unset. No repository code is run."""
    argv = ("git", "-C", str(folder), "config", "--get", key)
    try:
        done = subprocess.run(argv, capture_output=True, timeout=GIT_S, check=False)
    except OSError, subprocess.TimeoutExpired:
        return ""
    value = done.stdout.decode(errors="replace").strip()
    return value if value.isprintable() and len(value) <= 256 else ""
