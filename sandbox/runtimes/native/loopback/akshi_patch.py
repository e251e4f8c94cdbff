"""Make `changes.patch`: all that a conversation has changed in its clone, for `git am`.

This runs in the jail, because the clone's hooks and settings are the agent's; see `akshi_acp.py`.
Its index, its branches and its files stay as they are.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

BASE = "refs/akshi/base"  # the node has set it to the commit that it cloned
PATCH_BYTES_MAX = 32 << 20  # of a blob
# These undo the settings with which `git am` could not read the patch.
_FORMAT = (
    *("format-patch", "--stdout", "--binary", "--no-signature", "--no-cover-letter", "--no-color"),
    *("--no-ext-diff", "--no-textconv", "--no-attach", "--no-relative", "-U3"),
    *("--src-prefix=a/", "--dst-prefix=b/"),
)
_CARRIAGE_RETURNS = "Some lines end with CR LF, so apply changes.patch with: git am --keep-cr"


class NoPatch(Exception):
    """The patch cannot be made."""


def make_patch(project: Path) -> tuple[bytes, str]:
    """Return the patch, which is empty if nothing has changed, and a remark for its reader.

    It has the commits since BASE, and one more with the rest. If they are no straight line from
    BASE, it has one commit with all changes.
    """
    with tempfile.TemporaryDirectory() as folder:
        git = _Git(project, Path(folder, "index"))
        base, tree = git.word("rev-parse", "--verify", BASE), git.tree_of_files()
        if tree == git.word("rev-parse", f"{base}^{{tree}}"):
            return b"", ""
        last, message = base, "Changes of the conversation"
        with suppress(NoPatch):  # the branch has no commit
            rewritten = git.word("rev-list", "-1", f"HEAD..{base}")
            if not (rewritten or git.word("rev-list", "-1", "--merges", f"{base}..HEAD")):
                last, message = "HEAD", "Uncommitted changes"
        if tree != git.word("rev-parse", f"{last}^{{tree}}"):
            last = git.word("commit-tree", "--no-gpg-sign", "-p", last, "-m", message, tree)
        patch = git.run(*_FORMAT, f"--base={base}", f"{base}..{last}")
    if len(patch) > PATCH_BYTES_MAX:
        limit = PATCH_BYTES_MAX >> 20
        raise NoPatch(f"it would have over {limit} MiB; let the agent remove large files")
    return patch, _CARRIAGE_RETURNS if b"\r\n" in patch else ""


class _Git:
    """Runs git in `project`, with an index of its own."""

    def __init__(self, project: Path, index: Path) -> None:
        self._project = project
        self._index = index

    def tree_of_files(self) -> str:
        """Store the files as they are, but not the ignored ones; return the id of their tree."""
        with suppress(OSError):  # with the agent's index, git reads only the files that are newer
            shutil.copy2(self._project / ".git/index", self._index)
        self.run("add", "--all")
        return self.word("write-tree")

    def word(self, *words: str) -> str:
        return self.run(*words).decode(errors="replace").strip()

    def run(self, *words: str) -> bytes:
        try:
            done = subprocess.run(
                ["git", *words],  # noqa: S607 - the one that the agent has used
                cwd=self._project,
                env={**os.environ, "GIT_INDEX_FILE": str(self._index)},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                check=False,
            )
        except OSError as failure:
            raise NoPatch(f"git does not start: {failure.strerror}") from None
        if done.returncode:
            said = " ".join(done.stderr.decode(errors="replace").split())
            raise NoPatch(f"git {words[0]}: {said[-300:]}")
        return done.stdout
