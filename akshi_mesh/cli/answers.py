"""Send files with a task, and read its answer, for the commands that talk with agents."""

import json
import os
import re
import sys
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_file
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import CommandFailed, OperatorError, Refused, UsageError
from identity.blobs import BLOB_BYTES_MAX, SCHEME, kind_of
from sync.tasks.states import TaskState

_PLAIN_NAME = re.compile(r"\w[\w .-]{0,59}")  # no path, no hidden file, no option


def file_part(session: Session, path: Path) -> dict[str, Any]:
    """Give a file to the node, and return it as a part of a message."""
    import mimetypes

    data = given_file(path, bytes_max=BLOB_BYTES_MAX + 1)
    if len(data) > BLOB_BYTES_MAX:
        raise UsageError(f"{path} has more than {BLOB_BYTES_MAX >> 20} MiB: split it")
    media = mimetypes.guess_type(path)[0] or "application/octet-stream"
    return session.node().upload(data) | {"filename": path.name, "mediaType": media}


def shown_id(task: Mapping[str, Any]) -> str:
    """Return the id of a task for a message: its first digits for a person, all for a script."""
    return str(task["id"][:8] if sys.stdout.isatty() and sys.stderr.isatty() else task["id"])


def failure_of(task: Mapping[str, Any]) -> OperatorError:
    """Return the error for a task that has ended, and was not completed."""
    if task["state"] == TaskState.CANCELED:
        why = f": {task['why']}" if task["why"] else ""
        return CommandFailed(f"task {shown_id(task)} was cancelled{why}")
    why = task["why"] or task["text"] or "no reason given"
    if task["delivery"] == "refused" or task["state"] == TaskState.REJECTED:
        return Refused(f"task {shown_id(task)} refused: {why}", hint=task["hint"])
    how = "expired" if task["delivery"] == "expired" else TaskState(task["state"]).word
    return CommandFailed(f"task {shown_id(task)} {how}: {why}", hint=task["hint"])


def text_of(session: Session, task: Mapping[str, Any]) -> str:
    """Return the text of the answer, or of the open question."""
    is_elsewhere = task.get("question") or SCHEME in str(task["result"])
    return session.node().text_of(task) if is_elsewhere else str(task["text"])


def data_of(task: Mapping[str, Any]) -> str:
    """Return the data of an answer as JSON, one line for each part."""
    from akshi_mesh.client import parts_of

    data = (part["data"] for part in parts_of(task) if "data" in part)
    return "\n".join(json.dumps(one, ensure_ascii=False) for one in data)


def require_folder(folder: Path | None) -> None:
    """Raise UsageError if files cannot be saved in `folder`, which need not exist yet.

    A script is not refused: its answer may have no file.
    """
    if folder is None or not (sys.stdin.isatty() and sys.stdout.isatty()):
        return
    there = next(one for one in (folder, *folder.absolute().parents) if os.path.lexists(one))
    if not (there.is_dir() and os.access(there, os.W_OK | os.X_OK)):
        why = "cannot be written" if there.is_dir() else "is no directory"
        raise UsageError(f"--save {folder}: {there} {why}; nothing was sent")


def save_files(session: Session, task: Mapping[str, Any], folder: Path | None) -> None:
    """Write the files and data of an answer into `folder`, or say how to."""
    from akshi_mesh.client import parts_of

    parts = [part for part in parts_of(task) if kind_of(part) in {"raw", "data"}]
    if folder is None:
        has_files = any("data" not in part for part in parts)
        if not session.as_json and (has_files or (parts and text_of(session, task))):
            what = "files" if has_files else "data"
            output.hint(f"the answer has {what}: akshi-node task get {task['id'][:8]} --save DIR")
        return
    if not parts and task["state"] == TaskState.COMPLETED:
        output.note("the answer has no file to save")
    names = set[str]()
    failures = list[OperatorError]()
    for number, part in enumerate(parts, start=1):
        name = part.get("filename", "")  # the agent chooses it
        if name in names or not _PLAIN_NAME.fullmatch(name):
            name = f"part-{number}"
        names.add(name)
        try:
            _save(folder / name, session.node().download(task["id"], part), task)
        except (UsageError, CommandFailed) as failure:  # the other files are still saved
            failures.append(failure)
    for later in failures[1:]:
        output.error(str(later))
    if failures:
        raise failures[0]


def _save(path: Path, data: bytes, task: Mapping[str, Any]) -> None:
    """Write `data` to `path`; if that is another file, beside it with a number in its name."""
    wanted = path
    numbers = count(2)
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        while os.path.lexists(path) and not _has(path, data):
            stem, dot, suffixes = wanted.name.partition(".")
            path = wanted.with_name(f"{stem}-{next(numbers)}{dot}{suffixes}")
        if not os.path.lexists(path):
            with path.open("xb") as file:
                file.write(data)
    except OSError as failure:
        hint = f"akshi-node task get {task['id'][:8]} --save DIR"
        raise UsageError(f"cannot write {path}: {failure.strerror}", hint=hint) from failure
    output.note(f"saved {path}" + (f", since {wanted.name} exists" if path != wanted else ""))
    if path != wanted and wanted.name == "changes.patch":
        output.note("it has the earlier changes again; `task checkout` brings only what is new")


def _has(path: Path, data: bytes) -> bool:
    is_alike = path.is_file() and path.stat().st_size == len(data) and os.access(path, os.R_OK)
    return is_alike and path.read_bytes() == data


def ends_without_answer(turns: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return for each message how its task has ended behind it without an answer, or nothing."""
    last = {turn["task_id"]: turn for turn in turns}

    def end(turn: Mapping[str, Any]) -> str:
        state = TaskState(turn["state"] or TaskState.COMPLETED)
        if turn is not last[turn["task_id"]] or state is TaskState.COMPLETED or not state.is_final:
            return ""
        why = turn["why"].partition("\n")[0]
        return f"task {turn['task_id'][:8]}, {state.word}" + (f": {why}" if why else "")

    return list(map(end, turns))
