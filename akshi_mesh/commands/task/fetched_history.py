"""Keep every commit that `task checkout` has fetched.

Usually the workspace's new tip descends from the last fetched one. It does not if the agent has
amended or reset its commits, or if the fetched commit was a temporary snapshot. Then a merge commit
joins the two, with exactly the files of the new tip.

A recreated workspace never had the earlier files, so such a merge would delete them. In that case,
and when the owner's own commits are involved, the histories stay separate.
"""

from collections.abc import Sequence

from akshi_mesh.commands.task.repository import AGENT_EMAIL, JOINED, Repository


def workspace_tip(repository: Repository, commit: str) -> str:
    """Return the commit in a coding agent's workspace that corresponds to the local `commit`.

    If `commit` is a merge that `task checkout` generated, return the agent's commit that it merged.
    Otherwise return `commit` itself.
    """
    if not commit:
        return ""
    # One checkout adds at most two merges: for the tracking ref and for the branch.
    for _ in range(2):
        if repository.commit(commit).is_join:
            commit = repository.git.commit_of(f"{commit}^2") or commit
    return commit


def extend(repository: Repository, earlier: str, tip: str, known: Sequence[str]) -> str:
    """Return a commit with the files of the agent's `tip`, descending from `earlier` if possible.

    `earlier` is a previously fetched commit. If the agent has since rewritten its own commits, this
    creates a merge of `earlier` and `tip`. If the two diverged in any other way, `tip` is returned
    unchanged. `known` lists local commits that the agent's workspace also has.
    """
    git = repository.git
    if not earlier or git.is_ancestor(earlier, tip):
        return tip
    sent = workspace_tip(repository, earlier)
    if sent == tip:
        return earlier
    if not _was_replaced(repository, sent, tip, known):
        return tip
    # A fixed identity and date give the same merge on each of the owner's devices.
    date = git.word("log", "-1", "--date=raw", "--format=@%cd", tip, "--")
    identity = {"NAME": "agent", "EMAIL": AGENT_EMAIL, "DATE": date}
    for role in ("AUTHOR", "COMMITTER"):
        git = git.with_variables(**{f"GIT_{role}_{key}": value for key, value in identity.items()})
    parents = ("-p", earlier, "-p", tip)
    return git.word("commit-tree", "--no-gpg-sign", *parents, "-m", JOINED, f"{tip}^{{tree}}")


def _was_replaced(repository: Repository, sent: str, tip: str, known: Sequence[str]) -> bool:
    """Return whether the agent itself rewrote the earlier fetched commit `sent` to get `tip`.

    The replaced commits must all be the agent's. `known` lists commits that its workspace has.
    """
    missing = repository.log(sent, tip)
    commits = [commit for commit in missing if not commit.is_snapshot]
    if commits:
        return all(commit.is_of_agent for commit in commits) and commits[0].id in known
    if not missing or sent in known:
        return True
    # Workspaces do not store temporary snapshots, so look for other signs that this is the same
    # workspace: it has the agent's previous commit, or has changed one of the same files.
    parent = repository.git.commit_of(f"{missing[-1].id}^")
    if not parent:
        return False
    if repository.commit(parent).is_of_agent:
        return True
    return bool(repository.differences(parent, sent) & repository.differences(parent, tip))


def move_tracking_ref(repository: Repository, ref: str, tip: str) -> str:
    """Point `ref` at `tip`, first saving any commits that this would orphan on a backup ref.

    Return the name of the backup ref, or "" if none was needed.
    """
    git = repository.git
    earlier = git.commit_of(ref)
    backup = ""
    if earlier and not git.is_ancestor(earlier, tip):
        holders = git.word("for-each-ref", "--format=%(refname)", "--contains", earlier).split()
        if holders == [ref]:
            backup = f"{ref}@{earlier[:12]}"
            repository.set_ref(backup, earlier)
    repository.set_ref(ref, tip)
    return backup
