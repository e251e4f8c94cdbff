"""Find the git-ignored files in an agent's directory, such as `local_secrets.py`.

A package goes to other people, like a commit, so it leaves those files out. Only git knows the
user's global rules and the tracked files, so git decides where it can. Before `git init`, and on a
machine without git, this module reads the `.gitignore` files itself. Source: gitignore(5).
"""

import os
import re
import shutil
import subprocess
from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import Final

from akshi_mesh.api.errors import BadRequest
from sandbox.runtimes.files import read_file

_GIT_S: Final = 60
# A repository's own settings must not start a program.
_GIT: Final = ("git", "-c", "safe.directory=*", "-c", "core.fsmonitor=")
_RULES_BYTES_MAX: Final = 1 << 20


def ignored_files(folder: Path, main: str, names: Collection[str]) -> set[str]:
    """Return those of the files `names` in `folder` that git ignores, except the file `main`.

    Raises BadRequest if git fails, and InvalidAgent or OSError if a `.gitignore` is unreadable.
    """
    others = set(names) - {main}
    folder = folder.resolve()
    top = next((up for up in (folder, *folder.parents) if os.path.lexists(up / ".git")), None)
    if top and others:
        asked = {".", main, *others}
        has_git = shutil.which("git") is not None
        ignored = _ignored_by_git(folder, asked) if has_git else ignored_below(top, folder, asked)
        # A repository that ignores the whole directory says nothing about the files in it.
        if not {".", main} <= ignored:
            return ignored & others
    return ignored_below(folder, folder, others)


def ignored_below(top: Path, folder: Path, names: Collection[str]) -> set[str]:
    """Return those of `names` in `folder` that a `.gitignore` in or below `top` excludes."""

    @cache
    def rules_in(directory: Path) -> list[str]:
        file = directory / ".gitignore"
        data = read_file(file, bytes_max=_RULES_BYTES_MAX) if file.is_file() else b""
        lines = (line.rstrip(" ") for line in data.decode("utf-8-sig", "replace").splitlines())
        return [line for line in lines if line and not line.startswith("#")]

    @cache
    def is_ignored(path: Path) -> bool:
        if path == top:
            return False
        if is_ignored(path.parent):  # no rule brings back a file of an ignored directory
            return True
        for above in path.relative_to(top).parents:  # the nearest file's last match decides
            for rule in reversed(rules_in(top / above)):
                if _covers(rule.removeprefix("!"), path, top / above):
                    return not rule.startswith("!")
        return False

    return {name for name in names if is_ignored(folder / name)}


def _covers(pattern: str, path: Path, directory: Path) -> bool:
    if pattern.endswith("/") and not path.is_dir():
        return False
    pattern = re.sub(r"\\(\W)", r"[\1]", pattern.removesuffix("/")).replace("[^", "[!")
    if "/" not in pattern:
        return fnmatchcase(path.name, pattern)
    return _matches(pattern.removeprefix("/").split("/"), path.relative_to(directory).parts)


def _matches(globs: Sequence[str], parts: Sequence[str]) -> bool:
    ends = {0}  # how many of `parts` the globs so far can cover
    for number, glob in enumerate(globs, 1):
        if glob == "**" and ends:
            at_least = 1 if number == len(globs) else 0  # `a/**` does not match `a` itself
            ends = set(range(min(ends) + at_least, len(parts) + 1))
        else:
            ends = {end + 1 for end in ends if end < len(parts) and fnmatchcase(parts[end], glob)}
    return len(parts) in ends


def _ignored_by_git(folder: Path, names: Collection[str]) -> set[str]:
    # The "./" keeps git from reading a leading colon as an option of the path. With its index, git
    # would refuse a path in a submodule.
    paths = b"".join(os.fsencode(f"./{name}\0") for name in names)
    found = _git(folder, "check-ignore", "--no-index", "-z", "--stdin", given=paths)
    return {path.removeprefix("./") for path in found} - _git(folder, "ls-files", "-z", "--cached")


def _git(folder: Path, *arguments: str, given: bytes = b"") -> set[str]:
    """Run git, and return the names that it prints."""
    # In a git hook, these variables would point to another repository.
    unwanted = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
    environment = {name: value for name, value in os.environ.items() if name not in unwanted}
    why = f"could not find out which files in {folder} are git-ignored"
    try:
        done = subprocess.run(
            (*_GIT, *arguments),
            cwd=folder,
            env=environment,
            input=given,
            capture_output=True,
            timeout=_GIT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as late:
        raise BadRequest(f"{why}: git took over {_GIT_S} s") from late
    if done.returncode not in (0, 1):  # `check-ignore` returns 1 if nothing is ignored
        raise BadRequest(f"{why}: {done.stderr.decode(errors='replace').strip()[:300]}")
    return {os.fsdecode(name) for name in done.stdout.split(b"\0") if name}
