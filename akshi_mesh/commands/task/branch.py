"""`task checkout` and `task push`: exchange commits with a coding agent's workspace.

Each command sends a task in the conversation, which the ACP client in the jail handles without
involving the agent (`akshi_branch.py`). The task's scope only grants filesystem access, so it
cannot call a model. Spec: docs/spec/acp.md.
"""

import hashlib
import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from akshi_mesh.cli import answers, output
from akshi_mesh.cli.session import Session
from akshi_mesh.client import parts_of
from akshi_mesh.commands.task.branch_hints import BranchHints
from akshi_mesh.commands.task.fetched_history import extend, move_tracking_ref, workspace_tip
from akshi_mesh.commands.task.follow import POLL_S, wait_ended
from akshi_mesh.commands.task.repository import GitCommit, Repository
from akshi_mesh.config.time_text import span_s
from akshi_mesh.errors import CommandFailed, OperatorError, Refused, Unreachable, UsageError
from akshi_mesh.features.task import operations
from akshi_mesh.presentation import human
from identity.trust import Capability
from sandbox.runtimes.native.in_jail.acp.akshi_git import (
    BUNDLE_BYTES_MAX,
    BUNDLE_PART,
    KEY,
    GitFailed,
    TooMuchOutput,
    is_id,
)
from sync.tasks.states import TaskState

SHOWN_MAX: Final = 20  # limit on printed commits, and on remarks from the workspace
_NAME_CHARS_MAX: Final = 60  # per component of a ref name
_EARLIER: Final = "any turn that is still running in this conversation has to finish first"
Facts = dict[str, Any]


class Remote:
    """A coding agent's workspace for one conversation, which is used like a git remote.

    `device` is the owner's node that started the conversation, or None for this node.
    """

    def __init__(
        self, session: Session, target: str, conversation: str, timeout: str, device: str | None
    ) -> None:
        self._session = session
        self._target = target
        self._conversation = conversation
        self._context_id = conversation
        self._timeout = timeout
        self.is_own = device is None
        node, _, agent = target.partition("/")
        self.branch = f"{_ref_part(agent)}/{_ref_part(conversation)}"
        self.tracking = f"akshi/{_ref_part(node)}/{self.branch}"  # under refs/remotes
        target = shlex.quote(target)
        conversation = shlex.quote(conversation)
        self.to_checkout = f"akshi-node task checkout {target} --conversation {conversation}"
        self.to_push = f"akshi-node task push {target} --conversation {conversation}"
        if device is not None:
            self._context_id = session.call(operations.context_of, device, self._conversation)
            self.tracking += f"@{_ref_part(device)}"
            self.to_checkout += f" --device {shlex.quote(device)}"
            self.to_push += f" --device {shlex.quote(device)}"
        # If another device started it with a remote agent, this node may have no record of it.
        self.is_recorded_here = node == "self" or self._context_id == self._conversation

    def is_known(self) -> bool:
        """Return whether the conversation exists. If not, sending a request would create it."""
        return bool(self._session.call(operations.turns, self._target, self._context_id, limit=1))

    def require_known(self) -> None:
        if not self.is_known():
            why = f"no conversation {self._conversation[:40]!r} with {self._target}"
            raise UsageError(why, hint="akshi-node task conversations --all")

    def ask(self, text: str, request: Facts, bundle: bytes = b"") -> tuple[Facts, bytes]:
        """Send a git request as a task, and return the response's metadata and bundle."""
        session = self._session
        wait_s = span_s(self._timeout)
        files = [session.node().upload(bundle) | BUNDLE_PART] if bundle else []
        task = session.call(
            operations.send,
            self._target,
            parts=[{"text": text}, *files],
            context_id=self._context_id,
            metadata={KEY: request},
            scope=[Capability.FILESYSTEM.value],
        )
        try:
            task = wait_ended(session, task, wait_s=min(wait_s, POLL_S))
            if not (task["final"] or task["why"]) and wait_s > POLL_S:
                output.note(f"waiting up to {self._timeout}: {_EARLIER}")
            task = wait_ended(session, task, wait_s=wait_s - POLL_S)
        finally:
            if not task["final"]:  # a push must not take effect after the command has given up
                with suppress(OperatorError):
                    session.call(operations.cancel, task["id"])
        if not task["final"]:
            why = f"`{text}` got no response within {self._timeout} and was cancelled"
            raise Unreachable(f"{why}: {task['why'] or _EARLIER}")
        if task["state"] != TaskState.COMPLETED:
            raise answers.failure_of(task)
        first, *rest = parts_of(task) or [{}]
        facts = (first.get("metadata") or {}).get(KEY)
        if not isinstance(facts, dict):
            raise CommandFailed(f"{self._target} is not a coding agent")
        return facts, session.node().download(task["id"], rest[0]) if rest else b""


@output.ignoring_closed_pipes()
def checkout(session: Session, remote: Remote, branch: str | None) -> None:
    """Fetch the agent's work, fast-forward the branch if possible, and print the new commits."""
    with _repository(branch) as repository:
        git = repository.git
        branch = branch or remote.branch
        tracking = f"refs/remotes/{remote.tracking}"
        ref = f"refs/heads/{branch}"
        if remote.is_recorded_here:  # otherwise the agent's node reports a missing workspace
            remote.require_known()
        seen = git.commit_of(tracking)
        old = git.commit_of(ref)
        sent = [workspace_tip(repository, commit) for commit in (seen, old) if commit]
        facts = _fetch(repository, remote, repository.offered([tracking, ref, *sent]))
        tip = facts["tip"]
        for earlier in dict.fromkeys((seen, old)):
            tip = extend(repository, earlier, tip, _texts(facts.get("known")))
        run = repository.run_unasked(tip)
        _track(repository, tracking, tip)
        new = repository.log(tip, seen, old, git.commit_of("HEAD"))
        lost = repository.log(old, tip) if old else []
        is_moved = old == tip or (not lost and not repository.is_checked_out(branch))
        if is_moved and old != tip:
            _move(repository, remote, branch, tip=tip, old=old)
        remarks = _texts(facts.get("remarks"))[:SHOWN_MAX]
        result = {"branch": branch, "tracking": remote.tracking, "commit": tip}
        result |= {"is_on_branch": is_moved, "new": [commit.id for commit in new]}
        session.answer(
            result | {"run_unasked": run, "remarks": remarks},
            text=_lines(f"{branch if is_moved else remote.tracking}:", new, "new commit"),
        )
        if session.as_json:
            return
        for remark in remarks:
            output.print_quoted(remark)
        for path in run:
            output.note(f"git or an editor may run this, so read it first: {path!r}")
        hints = _hints(repository, remote, branch, has_hooks=bool(run))
        is_joined = tip not in (facts["tip"], seen, old)
        if is_joined and not git.is_ancestor(sent[0], facts["tip"]):
            earlier = (seen or old)[:12]
            output.note(f"the agent replaced work that you fetched; it remains in commit {earlier}")
        if not is_moved and not lost:
            output.note(f"{branch} is checked out, so it was not updated")
            output.hint(hints.to_move())
        elif not is_moved:
            count = human.plural(len(lost), "commit")
            output.note(
                f"{branch} was not updated: it has {count} that the agent's workspace is missing"
            )
            output.hint(hints.to_join())
        elif old != tip:
            if seen and not old:
                output.note(f"{branch} is a new branch, with the commits of all turns")
            if not git.is_ancestor(tip, "HEAD"):
                output.hint(hints.to_use())


def push(session: Session, remote: Remote, branch: str | None, *, is_forced: bool) -> None:
    """Send the commits that the agent's workspace is missing, and print them."""
    with _repository(branch) as repository:
        git = repository.git
        tracking = f"refs/remotes/{remote.tracking}"
        on = git.commit_of(tracking)
        branch, commit = _pushed(repository, remote, branch, on)
        is_new = remote.is_own and not remote.is_known()
        is_behind = False
        known = [on] if on and git.is_ancestor(on, commit) else []
        on = on if known else ""
        for _ in range(2):  # the second attempt uses the tip that the first response reported
            bundle = _bundle(repository, commit, known) if on else b""
            request = {"push": {"commit": commit, "on": on}}
            facts = remote.ask(f"task push {branch}", request, bundle)[0]
            if (tip := _id_in(facts, "tip")) == commit:
                break
            on = tip
            known = repository.commits_among([tip, facts.get("base")])
            if tip in known and git.is_ancestor(commit, tip) and not is_forced:
                commit = tip
                is_behind = True
                break
            if not (is_forced or (tip in known and git.is_ancestor(tip, commit))):
                seen = git.commit_of(tracking)
                is_fetched = tip in (seen, workspace_tip(repository, seen))
                raise _behind(repository, remote, branch, is_fetched=is_fetched)
        else:
            raise _behind(repository, remote, branch, is_fetched=False)
        if is_forced:
            repository.set_ref(tracking, commit)
        else:
            _track(repository, tracking, commit)
        sent = repository.log(commit, *known) if known else []
        result = {"branch": branch, "commit": commit, "new": [pushed.id for pushed in sent]}
        session.answer(result, text=_lines(f"pushed {branch}:", sent, "commit"))
        if session.as_json:
            return
        if is_new:
            output.note("the conversation did not exist, so this push started it")
        if is_behind:
            output.note(f"the workspace keeps its work that is not on {branch}; --force drops it")
        if repository.has_uncommitted():
            output.note("your uncommitted changes are not pushed")


@contextmanager
def _repository(branch: str | None) -> Iterator[Repository]:
    """Yield the repository in the current directory, converting GitFailed to CommandFailed."""
    repository = Repository(Path())
    if branch is not None and (
        branch.startswith("-")
        or repository.git.word_or_none("check-ref-format", f"refs/heads/{branch}") is None
    ):
        raise UsageError(f"--branch {branch!r} is not a valid branch name")
    try:
        yield repository
    except GitFailed as failure:
        raise CommandFailed(str(failure)) from failure


def _fetch(repository: Repository, remote: Remote, have: list[str]) -> Facts:
    """Import a coding agent's commits into `repository`, without updating any ref.

    `have` lists local commits that the agent can leave out. Return the metadata of the agent's
    response, in which `tip` is its latest commit.
    """
    facts, bundle = remote.ask("task checkout", {"fetch": {"have": have}})
    if "tip" not in facts:
        base = _id_in(facts, "base")
        if not repository.commits_among([base]):
            why = (
                f"this repository does not contain commit {base[:12]}, which the agent started from"
            )
            raise UsageError(f"{why}; run this in a clone of its repository, after git fetch")
        have = [base]
        facts, bundle = remote.ask("task checkout", {"fetch": {"have": have}})
    repository.receive(bundle, _id_in(facts, "tip"), have)
    return facts


def _track(repository: Repository, tracking: str, tip: str) -> None:
    if backup := move_tracking_ref(repository, tracking, tip):
        output.note(f"the workspace no longer has the work that you fetched; saved it as {backup}")


def _move(repository: Repository, remote: Remote, branch: str, *, tip: str, old: str) -> None:
    try:
        repository.set_ref(f"refs/heads/{branch}", tip, old)
    except GitFailed as failure:  # for example, a branch "coder" prevents "coder/fix"
        raise CommandFailed(str(failure), hint=f"{remote.to_checkout} --branch NAME") from failure


def _hints(repository: Repository, remote: Remote, branch: str, *, has_hooks: bool) -> BranchHints:
    command = remote.to_push
    if branch != remote.branch:
        command += f" --branch {shlex.quote(branch)}"
    return BranchHints(
        repository, branch=branch, tracking=remote.tracking, push=command, has_hooks=has_hooks
    )


def _pushed(repository: Repository, remote: Remote, branch: str | None, on: str) -> tuple[str, str]:
    """Return the name and head commit of the branch to push to a coding agent's workspace.

    If `branch` is None, use the conversation's branch if it has commits that are not in `on`, the
    most recently fetched commit. Otherwise use the current branch.
    """
    git = repository.git
    if branch is None:
        own = git.commit_of(f"refs/heads/{remote.branch}")
        if own and any(not new.is_snapshot for new in repository.log(own, on)):
            return remote.branch, own
        branch = git.word_or_none("symbolic-ref", "--short", "HEAD") or "HEAD"
    if commit := git.commit_of("HEAD" if branch == "HEAD" else f"refs/heads/{branch}"):
        return branch, commit
    raise UsageError(f"branch {branch!r} does not exist or has no commits", hint="git branch")


def _bundle(repository: Repository, commit: str, known: Sequence[str]) -> bytes:
    try:
        return repository.git.bundle(commit, known)
    except TooMuchOutput as failure:
        why = f"the commits exceed {BUNDLE_BYTES_MAX >> 20} MiB; push fewer at a time, or add"
        raise UsageError(
            f"{why} them to the agent's repository and start a new conversation"
        ) from failure


def _behind(repository: Repository, remote: Remote, branch: str, *, is_fetched: bool) -> Refused:
    why = f"push rejected: the workspace has work that is not on {branch}; --force discards it"
    if not is_fetched:
        return Refused(why, hint=remote.to_checkout)
    paths = repository.run_unasked(f"refs/remotes/{remote.tracking}")
    hints = _hints(repository, remote, branch, has_hooks=bool(paths))
    if branch == remote.branch:
        return Refused(why, hint=hints.to_join())
    return Refused(why, hint=hints.to_replace() or hints.to_merge_into(remote.branch))


def _lines(title: str, commits: Sequence[GitCommit], noun: str) -> list[str]:
    if not commits:
        return [f"{title} nothing new"]
    lines = [f"  {commit.id[:12]} {commit.subject[:200]}" for commit in commits[:SHOWN_MAX]]
    if len(commits) > SHOWN_MAX:
        lines.append(f"  and {len(commits) - SHOWN_MAX:,} more")
    return [f"{title} {human.plural(len(commits), noun)}", *lines]


def _id_in(facts: Facts, key: str) -> str:
    if not is_id(facts.get(key)):
        raise CommandFailed(f"invalid response from the agent: expected a commit id as its {key}")
    return str(facts[key])


def _texts(value: object) -> list[str]:
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []


def _ref_part(name: str) -> str:
    """Convert `name` to a valid ref component, adding a hash if it had to be changed.

    >>> _ref_part("v1.2"), _ref_part("../a b")
    ('v1.2', 'a-b-2c2c79')
    """
    plain = "".join(char if char.isalnum() or char in "_." else "-" for char in name).strip(".-")
    is_refused = ".." in name or name.endswith(".lock")
    if plain == name and 0 < len(name) <= _NAME_CHARS_MAX and not is_refused:
        return name
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:6]
    return f"{plain.replace('.', '-')[:_NAME_CHARS_MAX]}-{digest}".lstrip("-")
