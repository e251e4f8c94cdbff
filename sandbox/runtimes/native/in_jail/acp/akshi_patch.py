"""Build `changes.patch`, which has all of a conversation's changes in `git am` format.

This runs in the jail, because the agent controls the clone's hooks and configuration. The clone's
index, branches and files are left unchanged.
"""

from __future__ import annotations

import re
from pathlib import Path

from akshi_git import ALL_CHANGES, Git, GitFailed, TooMuchOutput, is_run_unasked, listed
from akshi_snapshot import Snapshot, snapshot_of

PATCH_BYTES_MAX = 32 << 20  # the maximum size of a blob
MANY_FILES = 100  # the answer mentions the file count of patches at least this large
# These options override any configuration that would make the patch unreadable to `git am`.
_FORMAT = (
    *("format-patch", "--stdout", "--binary", "--no-signature", "--no-cover-letter", "--no-color"),
    *("--no-ext-diff", "--no-textconv", "--no-attach", "--no-relative", "-U3"),
    *("--src-prefix=a/", "--dst-prefix=b/"),
)
# `git am` takes these lines for the end of a commit message or the start of the next one.
_ENDS_MESSAGE = re.compile(rb"^(?=---(?:\s|$)|diff -|Index: |From [0-9a-f]{40})", re.MULTILINE)
_CARRIAGE_RETURNS = "Some lines end with CR LF, so apply changes.patch with: git am --keep-cr"
_BRACKETS = "A subject begins with [, so apply changes.patch with: git am --keep-non-patch"
_INDENTED = (
    "In changes.patch, commit message lines that would confuse git am are indented by a space."
)


class NoPatch(Exception):
    """The agent's changes could not be exported as a patch: git failed, or they are too large."""


def make_patch(project: Path) -> tuple[bytes, str]:
    """Export the agent's changes in the git clone `project` as a patch for `git am`.

    Return the patch (empty if nothing changed) and notes for the user. The patch has the commits
    since the clone was made or last pushed to, plus one for uncommitted changes. They are squashed
    if they are too large or their history is not linear. Raises NoPatch.
    """
    try:
        with snapshot_of(project) as snapshot:
            remarks = snapshot.remarks()
            for tip, omissions in snapshot.versions(
                [snapshot.head], snapshot.base, PATCH_BYTES_MAX
            ):
                try:
                    patch, advice = _patch_of(snapshot, tip)
                except TooMuchOutput:
                    continue
                return patch, "\n".join((*omissions, *remarks, *advice))
    except GitFailed as failure:
        raise NoPatch(str(failure)) from None
    raise NoPatch(
        f"the patch would exceed {PATCH_BYTES_MAX >> 20} MiB; ask the agent to remove files"
    )


def _patch_of(snapshot: Snapshot, tip: str) -> tuple[bytes, list[str]]:
    """Return the patch from the base commit to `tip`, and advice on applying it."""
    git = snapshot.git
    base = snapshot.base
    paths = [path for path, _, _ in snapshot.changes(base, tip)]
    if not paths:
        return b"", []
    is_linear = git.is_ancestor(base, tip) and not git.word(
        "rev-list", "--merges", f"{base}..{tip}"
    )
    if not (is_linear and git.commit_of("HEAD")):
        tree = f"{tip}^{{tree}}"
        tip = git.word("commit-tree", "--no-gpg-sign", "-p", base, "-m", ALL_CHANGES, tree)
    log = ("log", "-z", "--no-show-signature", f"{base}..{tip}")
    messages = git.run(*log, "--format=%B").split(b"\0")
    touched = git.names(*log, "--format=", "--name-only", "--no-renames")
    advice = []
    if any(_ENDS_MESSAGE.search(message.partition(b"\n")[2]) for message in messages):
        tip = _with_indented_messages(git, base, tip)
        advice.append(_INDENTED)
    patch = git.run(*_FORMAT, f"--base={base}", f"{base}..{tip}", bytes_max=PATCH_BYTES_MAX)
    if len(paths) >= MANY_FILES:
        advice.append(f"changes.patch has {len(paths):,} files.")
    if run := sorted(set(filter(is_run_unasked, touched))):
        advice.append(
            f"Git or an editor may run these, so read them first: {listed(run)}. To apply "
            "the patch without hooks: git -c core.hooksPath=/dev/null am"
        )
    if any(message.startswith(b"[") for message in messages):
        advice.append(_BRACKETS)
    if b"\r\n" in patch:
        advice.append(_CARRIAGE_RETURNS)
    return patch, advice


def _with_indented_messages(git: Git, base: str, tip: str) -> str:
    """Copy `base..tip`, indenting message lines that would confuse `git am`. Return the new tip."""
    last = base
    for commit in git.word("rev-list", "--reverse", f"{base}..{tip}").split():
        header, _, message = git.run("cat-file", "commit", commit).partition(b"\n\n")
        tree, _, rest = header.split(b"\n", 2)
        subject, _, body = message.partition(b"\n")
        lines = (tree, f"parent {last}".encode(), rest, b"", subject, _ENDS_MESSAGE.sub(b" ", body))
        last = git.word("hash-object", "-t", "commit", "-w", "--stdin", stdin=b"\n".join(lines))
    return last
