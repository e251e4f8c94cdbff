"""Record each turn as a commit, and serve `task checkout` and `task push` without the agent.

    fetch {have}             ──▶ the tip, remarks, and a bundle of the commits the sender needs
    push {commit, on} bundle ──▶ moves the clone to `commit` if it is at `on`; returns the tip

This runs in the jail; see `akshi_acp.py`. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import time
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, Dict

from akshi_git import (
    BASE,
    BUNDLE_BYTES_MAX,
    UNCOMMITTED,
    Git,
    GitFailed,
    TooMuchOutput,
    is_id,
    listed,
    pack_in,
)
from akshi_snapshot import Snapshot, snapshot_of

Json = Dict[str, Any]

TURNS = "refs/akshi/turns"  # the last commit that `record_turn` made
TURN_BYTES_MAX = 20 << 20  # new file contents in one such commit; this much fits in a bundle
SUBJECT_CHARS_MAX = 72
REPLACED = "refs/akshi/replaced"  # the tip before the last force push
_NEWS = ".git/akshi-pushed"  # a summary of pushes, for the agent's next prompt


def answer_request(project: Path, request: object, bundle: bytes) -> tuple[str, Json, bytes]:
    """Handle the user's git fetch from, or push to, the agent's clone in `project`.

    Return the response's text, metadata and git bundle. Raises GitFailed.
    """
    if isinstance(request, dict) and len(request) == 1:
        if isinstance(fetch := request.get("fetch"), dict) and isinstance(fetch.get("have"), list):
            with snapshot_of(project) as snapshot:
                return _fetch(snapshot, fetch["have"])
        if isinstance(push := request.get("push"), dict) and is_id(push.get("commit")):
            with snapshot_of(project, keeps_objects=True) as snapshot:
                return (*_push(snapshot, push["commit"], push.get("on"), bundle), b"")
    raise GitFailed("invalid git request: expected a fetch or a push")


def record_turn(project: Path, message: str | None, bytes_max: int = TURN_BYTES_MAX) -> None:
    """Commit the working tree to `refs/akshi/turns`, leaving the agent's branch and index alone.

    The commit's subject is the first line of the user's `message`. Pass None to record leftover
    changes instead: the commit then has a fixed subject and date, so it has the same ID as the one
    that `task checkout` creates for the same files, and later commits descend from what the user
    fetched.

    If the changes exceed `bytes_max`, the largest files are left out. Raises GitFailed.
    """
    with snapshot_of(project) as snapshot:
        parents = _parents(snapshot)
        tree, _ = snapshot.without_large_files(parents[-1], min(bytes_max, TURN_BYTES_MAX))
        if message is None:
            tip = snapshot.commit(tree, parents, UNCOMMITTED)
        else:
            tip = snapshot.commit(tree, parents, _subject(message), f"@{int(time.time())} +0000")
        if tip in parents:
            return
        # This raises if the agent's own commits are too large to send. Recording them would keep
        # them in the history even after the agent has removed them.
        snapshot.git.bundle(snapshot.head, [snapshot.git.commit_of(TURNS) or snapshot.base])
        pack = pack_in(snapshot.git.bundle(tip, parents), tip)
    git = Git(project, options=("-c", "core.fsync=reference"))
    git.run("index-pack", "--stdin", stdin=pack)  # git fsyncs packs, but not loose objects
    git.run("update-ref", TURNS, tip)


def _subject(message: str) -> str:
    first_line = message.strip().partition("\n")[0][:1_000]
    printable = "".join(char if char.isprintable() else " " for char in first_line)
    subject = " ".join(printable.split()) or "Changes by the agent"
    return subject if len(subject) <= SUBJECT_CHARS_MAX else f"{subject[: SUBJECT_CHARS_MAX - 1]}…"


def _parents(snapshot: Snapshot) -> list[str]:
    """Return the parents for the next automatic commit of the agent's working tree.

    They are the previous automatic commit, the agent's HEAD, or both.
    """
    git = snapshot.git
    recorded = git.commit_of(TURNS)
    if not recorded or git.is_ancestor(recorded, snapshot.head):
        return [snapshot.head]
    return [recorded] if git.is_ancestor(snapshot.head, recorded) else [recorded, snapshot.head]


def take_news(project: Path) -> str:
    """Return and delete the stored note that tells the agent about the user's recent git pushes.

    Return "" if there is none.
    """
    news = ""
    with suppress(OSError):
        news = (project / _NEWS).read_text("utf-8", "replace")
        (project / _NEWS).unlink()
    return news


def _fetch(snapshot: Snapshot, have: list[object]) -> tuple[str, Json, bytes]:
    git = snapshot.git
    known = git.commits_among(have)
    if have and not known:  # probably the wrong repository, so do not send the whole history
        return "The repositories have no commit in common.", {"base": snapshot.base}, b""
    parents = _parents(snapshot)
    start = git.word_or_none("merge-base", parents[0], *known) or snapshot.base
    remarks = snapshot.remarks()
    for tip, omissions in snapshot.versions(parents, start, BUNDLE_BYTES_MAX):
        with suppress(TooMuchOutput):
            bundle = git.bundle(tip, [*known, *(commit for commit in have if commit == tip)])
            facts = {"tip": tip, "known": known, "remarks": [*omissions, *remarks]}
            return f"The work is at commit {tip[:12]}.", facts, bundle
    raise GitFailed(
        f"the commits that you are missing exceed {BUNDLE_BYTES_MAX >> 20} MiB; first get "
        f"commit {snapshot.base[:12]} from the agent's repository with git fetch"
    )


def _push(snapshot: Snapshot, commit: str, on: object, bundle: bytes) -> tuple[str, Json]:
    """Check out the pushed `commit` in the agent's clone. Return a message and metadata.

    `on` is the latest commit of the agent's work that the sender knows of. If the agent has made
    changes since then, the clone is left alone.
    """
    git = snapshot.git
    project = snapshot.git.folder
    parents = _parents(snapshot)
    tips = [tip for tip, _ in islice(snapshot.versions(parents, parents[0], BUNDLE_BYTES_MAX), 2)]
    facts = {"tip": tips[0], "base": snapshot.base}
    if on not in tips:
        return f"Nothing is pushed yet: the work is at commit {tips[0][:12]}.", facts
    if on == commit:
        return "Nothing is new.", {**facts, "tip": commit}
    if bundle:
        git.run("index-pack", "--stdin", stdin=pack_in(bundle, commit))
    git.run("rev-list", "--quiet", "--objects", commit, f"^{on}")  # fails if an object is missing
    subjects = git.word("log", "--no-show-signature", "--format=%s", f"{on}..{commit}", "--")
    paths = [path for path, _, _ in snapshot.changes(on, commit)]
    git.run("read-tree", "--reset", on)
    git.word_or_none("update-index", "-q", "--refresh")
    git.run("read-tree", "-m", "-u", on, commit)  # changes either all files or none
    own = Git(project)  # uses the agent's real index
    if not own.is_ancestor(on, commit):
        own.run("update-ref", REPLACED, on)
    own.run("reset", "--quiet", commit, "--")
    own.run("update-ref", BASE, commit)
    own.run("update-ref", "-d", TURNS)  # the pushed commit contains those turns, or replaces them
    summary = f"The branch is at commit {commit[:12]}"
    summary += f", with: {listed(subjects.splitlines())}." if subjects else "."
    with (project / _NEWS).open("a", encoding="utf-8") as news:
        news.write(f"The user has pushed commits. {summary} Changed files: {listed(paths)}.\n")
    return summary, {**facts, "tip": commit}
