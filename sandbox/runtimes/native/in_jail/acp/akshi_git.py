"""Run git with time and output limits, and read and write git bundles.

This is used both by the ACP client in the jail and by `task checkout` and `task push` on the
sender's machine. It must work on Python 3.8 without dependencies. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

KEY = "akshi.git"  # the metadata key in a git request, and in the text part of its response
BASE = "refs/akshi/base"  # in the clone: the commit that was cloned, or pushed last
COPIED = ".git/akshi-copied"  # in the clone: the names from `copy_files`, one per line
BUNDLE_REF = "refs/akshi/work"  # the only ref of a bundle
BUNDLE_PART = {"filename": "work.bundle", "mediaType": "application/x-git-bundle"}
BUNDLE_BYTES_MAX = 32 << 20  # the maximum size of a blob
# Subjects of temporary snapshots. Other releases match on them, so they must not change.
UNCOMMITTED = "Uncommitted changes"
ALL_CHANGES = "Changes of the conversation"
OUTPUT_BYTES_MAX = 128 << 20  # enough for the names of half a million files
NAMES_MAX = 10  # names listed per remark
_NAME_CHARS_MAX = 120
# Bundle headers, by the length of an object id (SHA-1 or SHA-256).
_SIGNATURES = {40: b"# v2 git bundle\n", 64: b"# v3 git bundle\n@object-format=sha256\n"}
# Files that can make git, a hook manager, a shell or an editor run code automatically.
_RUN_UNASKED = (
    *(".husky/*", ".githooks/*", ".git-hooks/*", ".hooks/*", ".lefthook/*", "*lefthook*.y*ml"),
    *(".pre-commit-config.y*ml", ".lintstagedrc*", "lint-staged.config.*", ".overcommit.yml"),
    *(".gitattributes", ".gitmodules", ".gitconfig", ".lfsconfig", ".envrc", "*mise.toml"),
    *(".vscode/*", "*.code-workspace", ".devcontainer/*", ".devcontainer.json", ".idea/*"),
    *(".zed/*", ".helix/*", ".nvim.lua", ".nvimrc", ".exrc", ".vimrc", ".dir-locals.el"),
    *("eslint.config.*", ".eslintrc.*js", "prettier.config.*", ".prettierrc.*js"),
    *(".claude/*", ".cursor/*", ".codex/*", ".qwen/*", ".gemini/*", ".opencode/*"),
    *("opencode.json*", ".mcp.json"),
)
# Each pattern with its longest literal part. A substring test rules out most paths much faster than
# fnmatch does, which matters for a bundle with many files.
_RUN_UNASKED_GLOBS = [(max(glob.split("*"), key=len), f"*/{glob}") for glob in _RUN_UNASKED]


class GitFailed(Exception):
    """A git command failed, or a bundle is malformed."""


class TooMuchOutput(GitFailed):
    """A git command exceeded its output limit."""


class Git:
    """Runs git in `folder`, with extra environment `variables` and global `options`.

    Attributes:
        warnings: the end of the last command's stderr.
    """

    def __init__(
        self,
        folder: Path,
        variables: Mapping[str, str] | None = None,
        *,
        options: Sequence[str] = (),
        timeout_s: float = threading.TIMEOUT_MAX,
    ) -> None:
        self.folder = folder
        self.variables = {"GIT_NO_REPLACE_OBJECTS": "1", **(variables or {})}
        self.warnings = ""
        self._options = options
        self._timeout_s = timeout_s

    def with_variables(self, **variables: str) -> Git:
        """Return a copy that also sets these environment variables."""
        merged = {**self.variables, **variables}
        return Git(self.folder, merged, options=self._options, timeout_s=self._timeout_s)

    def run(self, *argv: str, stdin: bytes = b"", bytes_max: int = OUTPUT_BYTES_MAX) -> bytes:
        """Run a git command and return its stdout. Raises GitFailed, TooMuchOutput."""
        try:
            # With files for stdin and stderr, git cannot block on a pipe that we do not serve.
            with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as errors:
                given.write(stdin)
                given.seek(0)
                with subprocess.Popen(
                    ["git", *self._options, *argv],  # noqa: S607 - found on the user's PATH
                    cwd=self.folder,
                    env={**os.environ, **self.variables},
                    stdin=given,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                ) as process:
                    data = self._read(process, bytes_max + 1)
                errors.seek(max(os.fstat(errors.fileno()).st_size - 300, 0))
                self.warnings = " ".join(errors.read().decode(errors="replace").split())
        except OSError as failure:
            raise GitFailed(f"could not run git: {failure.strerror}") from None
        if len(data) > bytes_max:
            raise TooMuchOutput(f"git {argv[0]}: the output exceeds {bytes_max >> 20} MiB")
        if process.returncode:
            how = (
                "killed or timed out"
                if process.returncode < 0
                else "failed without an error message"
            )
            raise GitFailed(f"git {argv[0]}: {self.warnings or how}")
        return data

    def _read(self, process: subprocess.Popen[bytes], count: int) -> bytes:
        assert process.stdout is not None, "it is a pipe"
        timer = threading.Timer(self._timeout_s, process.kill)
        timer.daemon = True
        timer.start()
        try:
            data = process.stdout.read(count)
            if len(data) == count:
                process.kill()
            process.wait()
        finally:
            timer.cancel()
        return data

    def word(self, *argv: str, stdin: bytes = b"") -> str:
        """Run a git command and return its stdout as stripped text."""
        return os.fsdecode(self.run(*argv, stdin=stdin)).strip()

    def word_or_none(self, *argv: str) -> str | None:
        """Return a git command's output as text, or None if the command fails."""
        try:
            return self.word(*argv)
        except GitFailed:
            return None

    def names(self, *argv: str, stdin: bytes = b"") -> list[str]:
        """Return the NUL-separated fields that a git command prints with `-z`."""
        return [name for name in os.fsdecode(self.run(*argv, stdin=stdin)).split("\0") if name]

    def commit_of(self, name: str) -> str:
        """Resolve `name` to a commit id, or return an empty string."""
        return self.word_or_none("rev-parse", "-q", "--verify", f"{name}^{{commit}}") or ""

    def commits_among(self, ids: Iterable[object]) -> list[str]:
        """Return the `ids` that identify commits in this repository."""
        asked = "".join(f"{value}\n" for value in ids if is_id(value)).encode()
        found = self.word("cat-file", "--batch-check=%(objectname) %(objecttype)", stdin=asked)
        return [line.split()[0] for line in found.split("\n") if line.endswith(" commit")]

    def is_ancestor(self, older: str, newer: str) -> bool:
        return self.word_or_none("merge-base", "--is-ancestor", older, newer) is not None

    def bundle(self, tip: str, known: Sequence[str]) -> bytes:
        """Return a bundle of the commits reachable from `tip` but not from `known`, or b"" if none.

        Raises:
            TooMuchOutput: the bundle would exceed `BUNDLE_BYTES_MAX`.
        """
        revisions = "".join(
            f"{commit}\n" for commit in (tip, *(f"^{commit}" for commit in known))
        ).encode()
        commits = self.word("rev-list", "--boundary", "--stdin", stdin=revisions).split()
        if not commits:
            return b""
        lines = [*(commit for commit in commits if commit.startswith("-")), f"{tip} {BUNDLE_REF}"]
        header = _SIGNATURES[len(tip)] + "\n".join((*lines, "\n")).encode()
        # Avoid --thin, because a partial clone may be missing the bases of the deltas.
        pack = ("pack-objects", "--quiet", "--revs", "--stdout", "--delta-base-offset")
        return header + self.run(*pack, stdin=revisions, bytes_max=BUNDLE_BYTES_MAX - len(header))


def pack_in(bundle: bytes, tip: str) -> bytes:
    """Return the packfile inside a git bundle.

    Raises GitFailed if the bundle is malformed or too large, or unless its only ref is `BUNDLE_REF`
    and points to the commit `tip`.
    """
    if len(bundle) > BUNDLE_BYTES_MAX:
        raise GitFailed(f"the bundle exceeds {BUNDLE_BYTES_MAX >> 20} MiB")
    header, _, pack = bundle.partition(b"\n\n")
    signature = _SIGNATURES.get(len(tip))
    if not (signature and header.startswith(signature) and pack.startswith(b"PACK")):
        raise GitFailed("the data is not a git bundle")
    refs = [line for line in header[len(signature) :].split(b"\n") if not line.startswith(b"-")]
    if refs != [f"{tip} {BUNDLE_REF}".encode()]:
        raise GitFailed(
            f"the bundle must contain only {BUNDLE_REF} at {tip[:12]}, and no other refs"
        )
    return pack


def is_fetch(message: Mapping[str, object]) -> bool:
    """Return whether an A2A Message is a fetch request from `task checkout`."""
    metadata = message.get("metadata")
    request = metadata.get(KEY) if isinstance(metadata, dict) else None
    return isinstance(request, dict) and list(request) == ["fetch"]


def is_id(value: object) -> bool:
    """Return whether `value` is a full git object ID, and so is safe to pass as an argument."""
    is_long = isinstance(value, str) and len(value) in _SIGNATURES
    return is_long and not str(value).strip("0123456789abcdef")


def is_run_unasked(path: str) -> bool:
    """Return whether a file at `path` can make git or an editor run code automatically.

    >>> [is_run_unasked(path) for path in (".husky/pre-commit", "web/.VSCode/tasks.json", "a.py")]
    [True, True, False]
    """
    name = f"/{path.casefold()}"
    # With a trailing slash, this also matches a symlink in place of a directory such as .vscode.
    directory = f"{name}/"
    return any(
        fnmatchcase(name, glob) or fnmatchcase(directory, glob)
        for literal, glob in _RUN_UNASKED_GLOBS
        if literal in directory
    )


def listed(names: Sequence[str]) -> str:
    """Join the first few names with commas, and count the rest.

    >>> listed([str(number) for number in range(12)])
    '0, 1, 2, 3, 4, 5, 6, 7, 8, 9, and 2 more'
    """
    texts = [os.fsencode(name).decode(errors="replace") for name in names[:NAMES_MAX]]
    shown = [
        f"{text[:_NAME_CHARS_MAX]}…" if len(text) > _NAME_CHARS_MAX else text for text in texts
    ]
    if len(names) > NAMES_MAX:
        shown.append(f"and {len(names) - NAMES_MAX:,} more")
    return ", ".join(shown)
