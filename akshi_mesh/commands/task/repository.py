"""The owner's git repository, as `task checkout` and `task push` use it.

No command here changes the working tree, runs a hook or contacts a remote.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from akshi_mesh.commands.task.quarantine import checked_pack, quarantine
from akshi_mesh.errors import CommandFailed, UsageError
from sandbox.runtimes.native.in_jail.acp.akshi_git import (
    ALL_CHANGES,
    UNCOMMITTED,
    Git,
    GitFailed,
    is_run_unasked,
)

AGENT_EMAIL: Final = "agent@akshi.internal"  # the committer inside the jail
JOINED: Final = "Merge the agent's current work"  # the subject of merges in `fetched_history.py`
TIMEOUT_S: Final = 300.0  # per git command
LINKS_MAX: Final = 100  # symlinks such as .vscode whose targets are looked up
LATEST: Final = 12  # `offered` lists this many recent commits, then doubles the distance
BRANCHES_MAX: Final = 20  # `offered` also lists the tips of this many branches
_SETTINGS: Final = (
    *("core.hooksPath=/dev/null", "core.fsmonitor=false", "log.showSignature=false"),
    *("gc.auto=0", "maintenance.auto=false"),
)
_OPTIONS: Final = tuple(word for setting in _SETTINGS for word in ("-c", setting))


@dataclass(frozen=True, slots=True)
class GitCommit:
    """A commit's id, committer email and subject."""

    id: str
    email: str
    subject: str

    @property
    def is_of_agent(self) -> bool:
        return self.email == AGENT_EMAIL

    @property
    def is_snapshot(self) -> bool:
        """Whether this commit was generated while fetching an agent's work.

        Such a commit may not exist in the agent's workspace.
        """
        return self.is_of_agent and self.subject in {UNCOMMITTED, ALL_CHANGES, JOINED}

    @property
    def is_join(self) -> bool:
        return self.is_of_agent and self.subject == JOINED


class Repository:
    """The git repository that contains `folder`.

    The constructor raises UsageError if there is none. Methods raise GitFailed.
    """

    def __init__(self, folder: Path) -> None:
        # A partial clone would send unknown ids, which the agent can choose, to its remote. Older
        # versions of git ignore the first variable, so the second one forbids every transport.
        variables = {"GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": ""}
        self.git = Git(folder, variables, options=_OPTIONS, timeout_s=TIMEOUT_S)
        try:
            self._common = folder / self.git.word("rev-parse", "--git-common-dir")
        except GitFailed as failure:
            raise UsageError(f"run this in your git repository; {failure}") from failure

    def offered(self, names: Sequence[str]) -> list[str]:
        """Return a sample of this repository's commit IDs, like the "have" list in `git fetch`.

        A coding agent's workspace omits these commits from the bundle that it sends. They are taken
        from the history of HEAD and of the refs in `names`, and from the tips of recent branches.
        """
        found = []
        for tip in dict.fromkeys(filter(None, map(self.git.commit_of, (*names, "HEAD")))):
            line = self.git.word("rev-list", "--first-parent", "-100000", tip, "--").split()
            older = (line[at] for power in range(4, 17) if (at := 1 << power) < len(line))
            found += [*line[:LATEST], *older, line[-1]]
        latest = ("--sort=-committerdate", f"--count={BRANCHES_MAX}", "--format=%(objectname)")
        found += self.git.word("for-each-ref", *latest, "refs/heads", "refs/remotes").split()
        found = list(dict.fromkeys(found))
        if not self._is_partial():
            return found
        # A treeless clone has commits without their trees. The agent must send those again.
        with quarantine(self.git, self._common) as inner:
            trees = "".join(f"{commit}^{{tree}} {commit}\n" for commit in found).encode()
            present = inner.word("cat-file", "--batch-check=%(rest)", stdin=trees).split("\n")
        return [commit for commit in found if commit in present]

    def commits_among(self, ids: Sequence[object]) -> list[str]:
        """Filter the untrusted `ids` to commits in this repository, even in a partial clone."""
        with quarantine(self.git, self._common) as inner:
            return inner.commits_among(ids)

    def _is_partial(self) -> bool:
        return any(self._common.glob("objects/pack/*.promisor"))

    def commit(self, commit_id: str) -> GitCommit:
        return self.log(f"{commit_id}^!")[0]

    def log(self, tip: str, *without: str) -> list[GitCommit]:
        """Return the commits reachable from `tip` but not from `without`, newest first."""
        revisions = (tip, *(f"^{commit}" for commit in without if commit), "--")
        lines = self.git.names("log", "-z", "--topo-order", "--format=%H%n%ce%n%s", *revisions)
        return [GitCommit(*_text(line).split("\n", 2)) for line in lines]

    def is_checked_out(self, branch: str) -> bool:
        return bool(self.work_tree_of(branch)) or self.is_rebasing(branch)

    def work_tree_of(self, branch: str) -> str:
        """Return the directory in which `branch` is checked out, or an empty string."""
        for entry in self.git.word("worktree", "list", "--porcelain").split("\n\n"):
            first, *lines = entry.split("\n")
            if f"branch refs/heads/{branch}" in lines:
                return first.removeprefix("worktree ")
        return ""

    def is_rebasing(self, branch: str) -> bool:
        """Return whether `branch` is being rebased. Moving it would break the rebase."""
        folders = (self._common, *self._common.glob("worktrees/*"))
        files = (file for folder in folders for file in folder.glob("rebase-*/head-name"))
        return os.fsencode(f"refs/heads/{branch}\n") in map(Path.read_bytes, files)

    def has_uncommitted(self) -> bool:
        """Return True if tracked files of this work tree differ from the last commit."""
        status = ("status", "--porcelain", "--untracked-files=no", "--ignore-submodules")
        return bool(self.git.word_or_none("--no-optional-locks", *status))

    def has_changes(self, commit: str, *, of: str) -> bool:
        """Return whether `commit` contains every change made by `of`, as after a squash merge."""
        if not (base := self.git.word_or_none("merge-base", commit, of)):
            return False
        return self.differences(base, of).isdisjoint(self.differences(commit, of))

    def differences(self, old: str, new: str) -> set[str]:
        """Return the paths that differ between two commits."""
        return set(self.git.names("diff-tree", "-r", "-z", "--name-only", "--no-renames", old, new))

    def set_ref(self, ref: str, commit: str, old: str | None = None) -> None:
        """Point `ref` at `commit`. If given, `old` must be its current value ("" for a new ref)."""
        expected = () if old is None else (old,)
        self.git.run("update-ref", "--create-reflog", "-m", "akshi-node", ref, commit, *expected)

    def receive(self, bundle: bytes, tip: str, have: Sequence[str]) -> None:
        """Check `bundle` and import commit `tip` from it. It may omit the commits in `have`.

        Raises:
            CommandFailed: the bundle was rejected, and the repository is unchanged.
        """
        head = self.git.commit_of("HEAD")
        is_partial = self._is_partial()
        with quarantine(self.git, self._common) as inner:
            try:
                pack = checked_pack(inner, bundle, tip, have=have, head=head, is_partial=is_partial)
            except GitFailed as failure:
                why = f"rejected the agent's bundle, so your repository is unchanged: {failure}"
                hint = "if this partial clone is missing older objects, use a full clone"
                raise CommandFailed(why, hint=hint if is_partial else "") from failure
        if bundle:
            self.git.run("index-pack", "--threads=1", "--stdin", stdin=pack)

    def run_unasked(self, tip: str) -> list[str]:
        """Return the changed files that could make git or an editor run code automatically.

        This covers the commits that `tip` has and HEAD lacks. Examples of such files are git hooks
        and VS Code tasks.
        """
        paths = _changed_paths(self.git, tip, self.git.commit_of("HEAD"))
        links = self._risky_links(tip)
        if len(links) > LINKS_MAX:  # too many to follow, so any file may be the target of one
            return list(map(_text, paths))
        targets = self._link_targets(links)
        own = [f"{name.casefold()}/" for name in (*self._files_of_git(), *targets)]

        def is_own(path: str) -> bool:  # also matches a symlink that replaces a parent directory
            name = f"{path.casefold()}/"
            return any(name.startswith(prefix) or prefix.startswith(name) for prefix in own)

        return [_text(path) for path in paths if is_run_unasked(path) or is_own(path)]

    def _files_of_git(self) -> Iterator[str]:
        """Yield this repository's hooks and included config files that are in the working tree."""
        top = self.git.word_or_none("rev-parse", "--show-toplevel")
        if not top:
            return
        plain = Git(Path(top))  # without our override of core.hooksPath
        hooks = Path(top, plain.word("rev-parse", "--git-path", "hooks"))
        found = [hooks, *hooks.glob("*")]
        with suppress(GitFailed):
            included = plain.names("config", "-z", "--local", "--get-regexp", "^include.*path$")
            found += (self._common / line.partition("\n")[2] for line in included)
        for path in map(Path, map(os.path.realpath, found)):
            if path.is_relative_to(top):
                yield str(path.relative_to(top))

    def _risky_links(self, tip: str) -> list[tuple[str, str]]:
        """Return the blob and path of each symlink such as .vscode or .envrc in commit `tip`."""
        entries = self.git.names("ls-tree", "-r", "-z", "--full-tree", tip)
        links = (entry.split("\t", 1) for entry in entries if entry.startswith("120000"))
        return [(fields.split()[2], path) for fields, path in links if is_run_unasked(path)]

    def _link_targets(self, links: list[tuple[str, str]]) -> Iterator[str]:
        """Yield the paths that `links` point to."""
        for blob, path in links:
            with suppress(GitFailed):  # a partial clone may not have the blob
                target = os.fsdecode(self.git.run("cat-file", "blob", blob, bytes_max=4_096))
                yield os.path.normpath(Path(path).parent / target)


def _changed_paths(git: Git, tip: str, head: str) -> list[str]:
    """Return the paths changed by any commit that is reachable from `tip` but not from `head`."""
    names = ("-z", "--name-only", "--no-renames", "--no-ext-diff")
    revisions = [tip, f"^{head}"] if head else [tip]
    paths = git.names("log", *names, "--format=", "-c", "--root", *revisions)
    if head and (base := git.word_or_none("merge-base", tip, head)):
        paths += git.names("diff-tree", "-r", *names, base, tip)  # a merge can restore a file
    return sorted(set(paths))


def _text(name: str) -> str:
    return os.fsencode(name).decode(errors="replace")
