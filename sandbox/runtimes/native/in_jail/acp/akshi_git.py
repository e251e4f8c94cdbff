"""Run git with bounds, and write and read the bundles in which a conversation's commits travel.

Both ends use this: the client of ACP in the jail, and `task checkout` and `task push` in the
sender's repository. So it needs nothing but Python 3.8. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
import threading
from collections.abc import Iterable, Mapping, Sequence
from fnmatch import translate
from pathlib import Path

KEY = "akshi.git"  # in the metadata of a request, and of the text part of its answer
BASE = "refs/akshi/base"  # in the clone: the commit that was cloned, or pushed last
BUNDLE_REF = "refs/akshi/work"  # the only ref of a bundle
BUNDLE_PART = {"filename": "work.bundle", "mediaType": "application/x-git-bundle"}
BUNDLE_BYTES_MAX = 32 << 20  # of a blob
UNCOMMITTED, ALL_CHANGES = "Uncommitted changes", "Changes of the conversation"  # our subjects
OUTPUT_BYTES_MAX = 128 << 20  # the names of half a million files fit
NAMES_MAX = 10  # in one remark
_NAME_CHARS_MAX = 120
# What the first lines of a bundle are, by the length of an object's id.
_SIGNATURES = {40: b"# v2 git bundle\n", 64: b"# v3 git bundle\n@object-format=sha256\n"}
# Git, a manager of its hooks, a shell or an editor runs these, or what they name, unasked.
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
_RUN_UNASKED_PATH = re.compile("|".join(translate(f"*/{pattern}") for pattern in _RUN_UNASKED))


class GitFailed(Exception):
    """Git has failed, or a bundle is malformed; the message says why."""


class TooMuchOutput(GitFailed):
    """Git has written more than its caller takes."""


class Git:
    """Runs git in `folder`, with further variables, and `options` before each command.

    Attributes:
        warnings: what the last command has written to standard error.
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
        """Return the output of a command. Raises GitFailed, TooMuchOutput."""
        try:
            with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as errors:
                given.write(stdin)
                given.seek(0)
                with subprocess.Popen(
                    ["git", *self._options, *argv],  # noqa: S607 - the one that the user has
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
            raise GitFailed(f"git does not start: {failure.strerror}") from None
        if len(data) > bytes_max:
            raise TooMuchOutput(f"git {argv[0]}: it has over {bytes_max >> 20} MiB")
        if process.returncode:
            how = "it was killed, or took too long" if process.returncode < 0 else "it has failed"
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
        return os.fsdecode(self.run(*argv, stdin=stdin)).strip()

    def word_or_none(self, *argv: str) -> str | None:
        """Return the output of a command that answers no by its exit code."""
        try:
            return self.word(*argv)
        except GitFailed:
            return None

    def names(self, *argv: str, stdin: bytes = b"") -> list[str]:
        """Return the fields of a command with `-z`."""
        return [name for name in os.fsdecode(self.run(*argv, stdin=stdin)).split("\0") if name]

    def commit_of(self, name: str) -> str:
        """Return the id of the commit with this name, or an empty text."""
        return self.word_or_none("rev-parse", "-q", "--verify", f"{name}^{{commit}}") or ""

    def commits_among(self, ids: Iterable[object]) -> list[str]:
        """Return those of `ids` that are commits here."""
        asked = "".join(f"{one}\n" for one in ids if is_id(one)).encode()
        found = self.word("cat-file", "--batch-check=%(objectname) %(objecttype)", stdin=asked)
        return [line.split()[0] for line in found.split("\n") if line.endswith(" commit")]

    def is_ancestor(self, older: str, newer: str) -> bool:
        return self.word_or_none("merge-base", "--is-ancestor", older, newer) is not None

    def bundle(self, tip: str, known: Sequence[str]) -> bytes:
        """Return a bundle with the commits of `tip` that those in `known` lack; else nothing.

        Raises:
            TooMuchOutput: it would have more than `BUNDLE_BYTES_MAX`.
        """
        revisions = "".join(f"{one}\n" for one in (tip, *(f"^{one}" for one in known))).encode()
        commits = self.word("rev-list", "--boundary", "--stdin", stdin=revisions).split()
        if not commits:
            return b""
        lines = [*(one for one in commits if one.startswith("-")), f"{tip} {BUNDLE_REF}"]
        header = _SIGNATURES[len(tip)] + "\n".join((*lines, "\n")).encode()
        # Not thin: a partial clone may lack the files that the deltas would need.
        pack = ("pack-objects", "--quiet", "--revs", "--stdout", "--delta-base-offset")
        return header + self.run(*pack, stdin=revisions, bytes_max=BUNDLE_BYTES_MAX - len(header))


def pack_in(bundle: bytes, tip: str) -> bytes:
    """Return the pack of a bundle whose only ref is `BUNDLE_REF`, at `tip`. Raises GitFailed."""
    if len(bundle) > BUNDLE_BYTES_MAX:
        raise GitFailed(f"it has over {BUNDLE_BYTES_MAX >> 20} MiB")
    header, _, pack = bundle.partition(b"\n\n")
    signature = _SIGNATURES.get(len(tip))
    if not (signature and header.startswith(signature) and pack.startswith(b"PACK")):
        raise GitFailed("it is no git bundle")
    refs = [line for line in header[len(signature) :].split(b"\n") if not line.startswith(b"-")]
    if refs != [f"{tip} {BUNDLE_REF}".encode()]:
        raise GitFailed(f"it names other refs than {BUNDLE_REF} at {tip[:12]}")
    return pack


def is_fetch(message: Mapping[str, object]) -> bool:
    """Return whether an A2A Message asks for the commits of its conversation."""
    metadata = message.get("metadata")
    request = metadata.get(KEY) if isinstance(metadata, dict) else None
    return isinstance(request, dict) and list(request) == ["fetch"]


def is_id(value: object) -> bool:
    """Return whether `value` is the whole id of an object, and so no option or other name."""
    is_long = isinstance(value, str) and len(value) in _SIGNATURES
    return is_long and not str(value).strip("0123456789abcdef")


def is_run_unasked(path: str) -> bool:
    """Return whether git or an editor may run this file, or what it names, in any folder.

    >>> [is_run_unasked(path) for path in (".husky/pre-commit", "web/.VSCode/tasks.json", "a.py")]
    [True, True, False]
    """
    name = f"/{path.casefold()}"
    # With a trailing slash, this also matches a symlink in place of a directory such as .vscode.
    return bool(_RUN_UNASKED_PATH.match(name) or _RUN_UNASKED_PATH.match(f"{name}/"))


def listed(names: Sequence[str]) -> str:
    """Return the first names as a phrase.

    >>> listed([str(number) for number in range(12)])
    '0, 1, 2, 3, 4, 5, 6, 7, 8, 9, and 2 more'
    """
    texts = [os.fsencode(name).decode(errors="replace") for name in names[:NAMES_MAX]]
    shown = [one[:_NAME_CHARS_MAX] + "…" * (len(one) > _NAME_CHARS_MAX) for one in texts]
    rest = len(names) - len(shown)
    return ", ".join(shown + [f"and {rest:,} more"] * bool(rest))
