"""Suggest the next command when the owner's branch and the agent's work differ."""

import shlex
from dataclasses import KW_ONLY, dataclass

from akshi_mesh.commands.task.repository import Repository


@dataclass(eq=False, repr=False)
class BranchHints:
    """Suggests git commands for reconciling the owner's `branch` with a coding agent's work.

    Attributes:
        tracking: the ref that points to the most recently fetched work.
        push: the command that pushes this branch.
        has_hooks: whether the work changes files that git may run. Hints then disable hooks.
    """

    repository: Repository
    _: KW_ONLY
    branch: str
    tracking: str
    push: str
    has_hooks: bool

    def __post_init__(self) -> None:
        self._git = self.repository.git
        self._name = shlex.quote(self.branch)
        self._ref = "HEAD" if self.branch == "HEAD" else f"refs/heads/{self.branch}"
        self._tip = self._git.commit_of(f"refs/remotes/{self.tracking}")

    def to_use(self) -> str:
        switch = f"{self._program()} switch {self._name}"
        return f"to read it: git diff ...{self._name}; to use it: {switch}"

    def to_move(self) -> str:
        """Suggest the git command that fast-forwards the checked-out branch to the agent's work."""
        merge = f"{self._program()} merge --ff-only {self.tracking}"
        return self._to_end_rebase() or f"to update it: {merge}"

    def to_join(self) -> str:
        """Suggest how to combine the agent's work with local commits that its workspace lacks."""
        if self._git.is_ancestor(self._tip, self._ref):
            return self.push
        if hint := self._to_end_rebase() or self.to_replace():
            return hint
        if fork := self._rewritten_commit():  # a rebase would undo the owner's rewrite
            pick = f"{self._program()} cherry-pick {fork[:12]}..{self.tracking}"
            return f"to combine both, on {self._name}: {pick} && {self.push} --force"
        if any(commit.is_of_agent for commit in self.repository.log(self._ref, self._tip)):
            # A rebase would rewrite fetched commits, which the owner may have published.
            return f"to combine both, on {self._name}: {self._program()} merge {self.tracking}"
        return f"to combine both: {self._program()} rebase {self.tracking} {self._name}"

    def to_merge_into(self, other: str) -> str:
        """Suggest how to merge a coding agent's work with the owner's branch, such as main.

        `other` is the branch that `task checkout` updates. If it contains the agent's latest work,
        suggest merging the owner's branch into `other`, so that the owner's branch gets no
        unreviewed commits. Otherwise, suggest reviewing the work and then merging it into the
        owner's branch.
        """
        program = self._program(is_here=True)
        name = shlex.quote(other)
        if not self._git.is_ancestor(self._tip, f"refs/heads/{other}") or self.branch == "HEAD":
            return (
                f"review the agent's work; then on {self._name}, run: {program} merge "
                f"{self.tracking}"
            )
        return f"on {name}, run: {program} merge {self._name}"

    def to_replace(self) -> str:
        """Suggest a force push if the owner rewrote or squashed all the fetched work, else ""."""
        if self._rewritten_commit() == self._tip:
            return f"you rewrote the agent's commits; to replace them: {self.push} --force"
        if self.repository.has_changes(self._ref, of=self._tip):
            return (
                f"{self._name} has all the agent's changes; to continue from it: {self.push} "
                "--force"
            )
        return ""

    def _rewritten_commit(self) -> str:
        """Return the agent's newest commit that the branch once had but no longer has, or "".

        This uses the reflog, so it finds commits that the owner has rebased, amended or squashed.
        """
        fork = self._git.word_or_none("merge-base", "--fork-point", self._ref, self._tip)
        is_lost = fork and self.branch != "HEAD" and not self._git.is_ancestor(fork, self._ref)
        return str(fork) if is_lost else ""

    def _to_end_rebase(self) -> str:
        if not self.repository.is_rebasing(self.branch):
            return ""
        return f"first finish rebasing {self._name}: {self._program()} rebase --continue"

    def _program(self, *, is_here: bool = False) -> str:
        """Return the start of a git command, with -C if the branch is in another worktree."""
        folder = "" if is_here else self.repository.work_tree_of(self.branch)
        words = ["git"]
        if folder and folder != self._git.word_or_none("rev-parse", "--show-toplevel"):
            words += ["-C", folder]
        if self.has_hooks:
            words += ["-c", "core.hooksPath=/dev/null"]
        return shlex.join(words)
