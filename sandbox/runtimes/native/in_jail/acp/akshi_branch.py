"""Answer the tasks of `task checkout` and `task push`, which the agent never sees.

    fetch {have}             ──▶ the tip, remarks, and a bundle with what the sender lacks
    push {commit, on} bundle ──▶ if the clone is at `on`, it moves to `commit`; else its tip

This runs in the jail; see `akshi_acp.py`. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, Dict  # noqa: UP035 - of Python 3.8, too

from akshi_git import BASE, BUNDLE_BYTES_MAX, Git, GitFailed, TooMuchOutput, is_id, listed, pack_in
from akshi_snapshot import Snapshot, snapshot_of

Json = Dict[str, Any]  # noqa: UP006 - likewise

REPLACED = "refs/akshi/replaced"  # the tip before the last push by force
_NEWS = ".git/akshi-pushed"  # what the agent is told with its next prompt


def answer_request(project: Path, request: object, bundle: bytes) -> tuple[str, Json, bytes]:
    """Return the text of the answer, its facts, and its bundle. Raises GitFailed."""
    if isinstance(request, dict) and len(request) == 1:
        if isinstance(fetch := request.get("fetch"), dict) and isinstance(fetch.get("have"), list):
            with snapshot_of(project) as snapshot:
                return _fetch(snapshot, fetch["have"])
        if isinstance(push := request.get("push"), dict) and is_id(push.get("commit")):
            with snapshot_of(project, keeps_objects=True) as snapshot:
                return (*_push(snapshot, push["commit"], push.get("on"), bundle), b"")
    raise GitFailed("expected a request to fetch or to push")


def take_news(project: Path) -> str:
    """Return what the agent must be told of pushes since its last prompt, once."""
    news = ""
    with suppress(OSError):
        news = (project / _NEWS).read_text("utf-8", "replace")
        (project / _NEWS).unlink()
    return news


def _fetch(snapshot: Snapshot, have: list[object]) -> tuple[str, Json, bytes]:
    git = snapshot.git
    known = git.commits_among(have)
    if have and not known:  # the whole history would be the wrong answer to a wrong folder
        return "No commit is in common.", {"base": snapshot.base}, b""
    start = git.word_or_none("merge-base", snapshot.head, *known) or snapshot.base
    remarks = snapshot.remarks()
    for tip, lacks in snapshot.versions(start, BUNDLE_BYTES_MAX):
        with suppress(TooMuchOutput):
            bundle = git.bundle(tip, [*known, *(one for one in have if one == tip)])
            facts = {"tip": tip, "known": known, "remarks": [*lacks, *remarks]}
            return f"The work is at commit {tip[:12]}.", facts, bundle
    raise GitFailed(
        f"the commits that you lack have over {BUNDLE_BYTES_MAX >> 20} MiB;"
        f" first get commit {snapshot.base[:12]} from the agent's repository, as with git fetch"
    )


def _push(snapshot: Snapshot, commit: str, on: object, bundle: bytes) -> tuple[str, Json]:
    """Move the clone to `commit`, if the sender has seen all its work, which is at `on`."""
    git, project = snapshot.git, snapshot.git.folder
    tips = [tip for tip, _ in islice(snapshot.versions(snapshot.head, BUNDLE_BYTES_MAX), 2)]
    facts = {"tip": tips[0], "base": snapshot.base}
    if on not in tips:
        return f"Nothing is pushed yet: the work is at commit {tips[0][:12]}.", facts
    if on == commit:
        return "Nothing is new.", {**facts, "tip": commit}
    if bundle:
        git.run("index-pack", "--stdin", stdin=pack_in(bundle, commit))
    git.run("rev-list", "--quiet", "--objects", commit, f"^{on}")  # all objects are here
    subjects = git.word("log", "--no-show-signature", "--format=%s", f"{on}..{commit}", "--")
    paths = [path for path, _, _ in snapshot.changes(on, commit)]
    git.run("read-tree", "--reset", on)
    git.word_or_none("update-index", "-q", "--refresh")
    git.run("read-tree", "-m", "-u", on, commit)  # it changes all files, or none
    own = Git(project)  # with the agent's index
    if not own.is_ancestor(on, commit):
        own.run("update-ref", REPLACED, on)
    own.run("reset", "--quiet", commit, "--")
    own.run("update-ref", BASE, commit)
    said = f"The branch is at commit {commit[:12]}"
    said += f", with: {listed(subjects.splitlines())}." if subjects else "."
    with (project / _NEWS).open("a", encoding="utf-8") as news:
        news.write(f"The user has pushed commits. {said} Changed files: {listed(paths)}.\n")
    return said, {**facts, "tip": commit}
