"""The sender's repository, for `task checkout` and `task push`.

A bundle is the agent's word. It is unpacked and checked in a temporary repository that borrows the
owner's objects, and only then fetched from there: a fetch from a bundle would skip git's checks,
and bring tags. No command here changes a file of the work tree, or runs a hook.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed, UsageError
from sandbox.runtimes.native.in_jail.acp.akshi_git import (
    ALL_CHANGES,
    BUNDLE_REF,
    UNCOMMITTED,
    Git,
    GitFailed,
    is_run_unasked,
    pack_in,
)

AGENT_EMAIL: Final = "agent@akshi.internal"  # of the committer in the jail
UNPACKED_BYTES_MAX: Final = 1 << 30  # of the objects of one bundle
OBJECT_BYTES_MAX: Final = 512 << 20  # that git takes into memory at once
TIMEOUT_S: Final = 300.0  # of one git; a crafted tree can have endless paths
LATEST: Final = 12  # commits of a branch that are all offered; then ever fewer
BRANCHES_MAX: Final = 20  # whose tips are offered
_SETTINGS: Final = (
    *("core.hooksPath=/dev/null", "core.fsmonitor=false", "log.showSignature=false"),
    *("fetch.fsckObjects=true", "fetch.writeCommitGraph=false", "protocol.file.allow=always"),
    *("gc.auto=0", "maintenance.auto=false"),
)
_OPTIONS: Final = tuple(word for setting in _SETTINGS for word in ("-c", setting))
_FETCH: Final = (
    "fetch",
    "--quiet",
    "--no-tags",
    "--no-recurse-submodules",
    "--no-write-fetch-head",
)


@dataclass(frozen=True, slots=True)
class GitCommit:
    """A commit, as one line of a log has it."""

    id: str
    email: str  # of its committer
    subject: str

    @property
    def is_of_agent(self) -> bool:
        return self.email == AGENT_EMAIL

    @property
    def is_snapshot(self) -> bool:
        """True if it only holds files that the agent had; the next one replaces it."""
        return self.is_of_agent and self.subject in {UNCOMMITTED, ALL_CHANGES}


class Repository:
    """The repository around `folder`. Raises UsageError if there is none; methods, GitFailed."""

    def __init__(self, folder: Path) -> None:
        variables = {"GIT_NO_LAZY_FETCH": "1"}  # the agent's ids must not reach a remote
        self.git = Git(folder, variables, options=_OPTIONS, timeout_s=TIMEOUT_S)
        try:
            self._common = folder / self.git.word("rev-parse", "--git-common-dir")
        except GitFailed as failure:
            raise UsageError(f"run this in your git repository; {failure}") from failure

    def offered(self, names: Sequence[str]) -> list[str]:
        """Return commits by which the other side finds what it need not send."""
        found = []
        for tip in dict.fromkeys(filter(None, map(self.git.commit_of, (*names, "HEAD")))):
            line = self.git.word("rev-list", "--first-parent", "-100000", tip, "--").split()
            older = (line[at] for power in range(4, 17) if (at := 1 << power) < len(line))
            found += [*line[:LATEST], *older, line[-1]]
        latest = ("--sort=-committerdate", f"--count={BRANCHES_MAX}", "--format=%(objectname)")
        found += self.git.word("for-each-ref", *latest, "refs/heads", "refs/remotes").split()
        return list(dict.fromkeys(found))

    def log(self, tip: str, *without: str) -> list[GitCommit]:
        """Return the commits of `tip` that none of `without` has, the newest first."""
        revisions = (tip, *(f"^{one}" for one in without if one), "--")
        lines = self.git.names("log", "-z", "--topo-order", "--format=%H%n%ce%n%s", *revisions)
        return [GitCommit(*_text(line).split("\n", 2)) for line in lines]

    def is_checked_out(self, branch: str) -> bool:
        return bool(self.work_tree_of(branch)) or self.is_rebasing(branch)

    def work_tree_of(self, branch: str) -> str:
        """Return the folder in which `branch` is checked out, or an empty text."""
        for entry in self.git.word("worktree", "list", "--porcelain").split("\n\n"):
            first, *lines = entry.split("\n")
            if f"branch refs/heads/{branch}" in lines:
                return first.removeprefix("worktree ")
        return ""

    def is_rebasing(self, branch: str) -> bool:
        """Return True if a rebase of `branch` has stopped; it cannot end if the branch moves."""
        folders = (self._common, *self._common.glob("worktrees/*"))
        files = (file for folder in folders for file in folder.glob("rebase-*/head-name"))
        return os.fsencode(f"refs/heads/{branch}\n") in map(Path.read_bytes, files)

    def has_uncommitted(self) -> bool:
        """Return True if tracked files of this work tree differ from the last commit."""
        status = ("status", "--porcelain", "--untracked-files=no", "--ignore-submodules")
        return bool(self.git.word_or_none("--no-optional-locks", *status))

    def has_changes(self, commit: str, *, of: str) -> bool:
        """Return True if each file that `of` changes is the same in `commit`, as after a squash."""
        if not (base := self.git.word_or_none("merge-base", commit, of)):
            return False
        paths = ("diff-tree", "-r", "-z", "--name-only", "--no-renames")
        changed = set(self.git.names(*paths, base, of))
        return changed.isdisjoint(self.git.names(*paths, commit, of))

    def changed_paths(self, tip: str) -> list[str]:
        """Return the paths that `receive` does, for a commit that is here."""
        return _changed_paths(self.git, tip, self.git.commit_of("HEAD"))

    def set_ref(self, ref: str, commit: str, old: str | None = None) -> None:
        """Move `ref`; with `old`, only from that commit, or from nothing if it is empty."""
        expected = () if old is None else (old,)
        self.git.run("update-ref", "--create-reflog", "-m", "akshi-node", ref, commit, *expected)

    def receive(self, bundle: bytes, tip: str, ref: str) -> list[str]:
        """Check `bundle`, and point `ref` at its `tip`. Return the paths that it changes.

        Those are all in which `tip`, or a commit on the way to it, differs from the current branch.

        Raises:
            CommandFailed: the bundle is refused, and the repository is unchanged.
        """
        head = self.git.commit_of("HEAD")
        with self._quarantine(tip) as inner:
            try:
                if bundle:
                    _unpack(inner, pack_in(bundle, tip))
                if inner.commits_among([tip]) != [tip]:
                    raise GitFailed(f"it lacks the commit {tip[:12]}")
                paths = _changed_paths(inner, tip, head)
                inner.run("update-ref", BUNDLE_REF, tip)
            except GitFailed as failure:
                why = f"the agent's bundle is refused, and nothing has changed: {failure}"
                raise CommandFailed(why) from failure
            self.git.run(*_FETCH, "--", str(inner.folder), BUNDLE_REF)
        self.set_ref(ref, tip)
        return paths

    def run_unasked(self, paths: Sequence[str]) -> list[str]:
        """Return the `paths` that git or an editor may run, also by this repository's settings."""
        own = [f"{name.casefold()}/" for name in self._files_of_git()]

        def is_own(path: str) -> bool:  # or a link in place of a folder on the way to it
            name = f"{path.casefold()}/"
            return any(name.startswith(one) or one.startswith(name) for one in own)

        return [_text(path) for path in paths if is_run_unasked(path) or is_own(path)]

    def _files_of_git(self) -> Iterator[str]:
        """Yield the hooks and settings of this repository that lie in its work tree."""
        top = self.git.word_or_none("rev-parse", "--show-toplevel")
        if not top:
            return
        plain = Git(Path(top))  # with the owner's own hooksPath
        hooks = Path(top, plain.word("rev-parse", "--git-path", "hooks"))
        found = [hooks, *hooks.glob("*")]
        with suppress(GitFailed):
            included = plain.names("config", "-z", "--local", "--get-regexp", "^include.*path$")
            found += (self._common / line.partition("\n")[2] for line in included)
        for path in map(Path, map(os.path.realpath, found)):
            if path.is_relative_to(top):
                yield str(path.relative_to(top))

    @contextmanager
    def _quarantine(self, tip: str) -> Iterator[Git]:
        """Yield a new bare repository that reads the objects of this one."""
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            variables = self.git.variables | {
                **dict.fromkeys(("GIT_DIR", "GIT_COMMON_DIR"), name),
                "GIT_OBJECT_DIRECTORY": f"{name}/objects",
                "GIT_ALLOC_LIMIT": str(OBJECT_BYTES_MAX),
            }
            inner = Git(folder, variables, options=_OPTIONS, timeout_s=TIMEOUT_S)
            hashes = ("--object-format=sha256",) * (len(tip) == 64)
            inner.run("init", "--quiet", "--bare", "--template=", *hashes)
            borrowed = os.fsencode((self._common / "objects").resolve())
            (folder / "objects/info/alternates").write_bytes(borrowed + b"\n")
            with suppress(FileNotFoundError):
                shutil.copy(self._common / "shallow", folder)
            yield inner


def _unpack(inner: Git, pack: bytes) -> None:
    """Store `pack` if it is whole, its objects are well-formed, and they are not too large."""
    name = inner.word("index-pack", "--strict", "--stdin", stdin=pack).split()[1]
    index = (inner.folder / f"objects/pack/pack-{name}.idx").read_bytes()
    ids = [line.split()[1] for line in inner.word("show-index", stdin=index).splitlines()]
    sizes = inner.word("cat-file", "--batch-check=%(objectsize)", stdin="\n".join(ids).encode())
    if sum(map(int, sizes.split())) > UNPACKED_BYTES_MAX:
        raise GitFailed(f"its files have over {UNPACKED_BYTES_MAX >> 20:,} MiB")


def _changed_paths(git: Git, tip: str, head: str) -> list[str]:
    names = ("-z", "--name-only", "--no-renames", "--no-ext-diff")
    paths = git.names("log", *names, "--format=", "-c", "--root", tip, *[f"^{head}"] * bool(head))
    if head and (base := git.word_or_none("merge-base", tip, head)):
        paths += git.names("diff-tree", "-r", *names, base, tip)  # a merge can bring back a file
    return sorted(set(paths))


def _text(name: str) -> str:
    return os.fsencode(name).decode(errors="replace")
