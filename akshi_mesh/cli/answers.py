"""Attach files to tasks, and print or save task results. Shared by `task` and `chat`."""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Literal

from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_file
from akshi_mesh.cli.preview import print_answer
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import CommandFailed, OperatorError, Refused, UsageError
from akshi_mesh.presentation import diagnostics
from identity.blobs import BLOB_BYTES_MAX, NAMED_BYTES_MAX, NAMED_MAX, SCHEME, kind_of
from sandbox.formats.file_names import for_saving
from sync.tasks.states import TaskState

_PLAIN_NAME = re.compile(r"\w.{0,59}")  # excludes hidden files and options


IfExists = Literal["rename", "replace", "fail"]


@dataclass(frozen=True, slots=True)
class SaveOptions:
    """Where to save a task's files (`--save`), and how to handle name conflicts (`--if-exists`)."""

    folder: Path
    if_exists: IfExists = "rename"


def save_options(folder: Path | None, if_exists: IfExists) -> SaveOptions | None:
    """Combine the `--save` and `--if-exists` options, or return None without `--save`.

    Raises UsageError if only `--if-exists` was set.
    """
    if folder is None and if_exists != "rename":
        raise UsageError("--if-exists has no effect without --save", hint="add --save DIR")
    return None if folder is None else SaveOptions(folder, if_exists)


def file_parts(session: Session, paths: Sequence[Path]) -> list[dict[str, Any]]:
    """Upload files to the node, and return the message parts that refer to them.

    Raises UsageError before any upload if the files do not fit into one message.
    """
    if len(paths) >= NAMED_MAX:  # the text is a part too
        raise UsageError(
            f"a message can have at most {NAMED_MAX - 1} files, not {len(paths)}",
            hint="send them in several tasks, or as one archive",
        )
    total_bytes = 0
    for path in paths:
        with suppress(OSError):  # reading the file reports the error
            total_bytes += _checked_size(path, path.stat().st_size)
    if total_bytes > NAMED_BYTES_MAX:
        raise UsageError(
            f"the files have {-(-total_bytes >> 20)} MiB, but one message can carry at most "
            f"{NAMED_BYTES_MAX >> 20} MiB",
            hint="send them in several tasks; unfinished tasks share a quota of 256 MiB, unless "
            "you raise quota_mb in [blobs]",
        )
    return [_file_part(session, path) for path in paths]


def _checked_size(path: Path, size_bytes: int) -> int:
    if size_bytes > BLOB_BYTES_MAX:
        raise UsageError(
            f"{path} exceeds the limit of {BLOB_BYTES_MAX >> 20} MiB; split it into smaller files"
        )
    return size_bytes


def _file_part(session: Session, path: Path) -> dict[str, Any]:
    import mimetypes

    data = given_file(path, bytes_max=BLOB_BYTES_MAX + 1)
    _checked_size(path, len(data))  # a pipe has no size until it is read
    media = mimetypes.guess_type(path)[0] or "application/octet-stream"
    return session.node().upload(data) | {"filename": path.name, "mediaType": media}


def shown_id(task: Mapping[str, Any]) -> str:
    """Return a task's id for display: shortened on a terminal, complete for scripts."""
    return str(task["id"][:8] if sys.stdout.isatty() and sys.stderr.isatty() else task["id"])


def failure_of(task: Mapping[str, Any]) -> OperatorError:
    """Return the error to report for a task that ended without completing."""
    from akshi_mesh.client.errors import describe_outcome

    if task["state"] == TaskState.CANCELED and task.get("outcome") != "unknown":
        why = f": {task['why']}" if task["why"] else ""
        return CommandFailed(f"task {shown_id(task)} was cancelled{why}")
    why = task["why"] or task["text"] or "no reason given"
    if task["delivery"] == "refused" or task["state"] == TaskState.REJECTED:
        return Refused(f"task {shown_id(task)} refused: {why}", hint=task["hint"])
    if described := describe_outcome(task, why):
        return CommandFailed(f"task {shown_id(task)} {described}", hint=task["hint"])
    how = "expired" if task["delivery"] == "expired" else TaskState(task["state"]).word
    return CommandFailed(f"task {shown_id(task)} {how}: {why}", hint=task["hint"])


def text_of(session: Session, task: Mapping[str, Any]) -> str:
    """Return the text of a task's result, or of its pending question."""
    needs_lookup = task.get("question") or SCHEME in str(task["result"])
    return session.node().text_of(task) if needs_lookup else str(task["text"])


def data_of(session: Session, task: Mapping[str, Any]) -> str:
    """Return the data parts of a task's result as JSON, one per line."""
    from akshi_mesh.client import parts_of

    return session.node().json_of(task) if "data" in map(kind_of, parts_of(task)) else ""


def print_text_or_data(session: Session, task: Mapping[str, Any]) -> None:
    """Print a task's result or question. Only text is rendered as Markdown."""
    if text := text_of(session, task):
        print_answer(text)
    elif data := data_of(session, task):
        output.print_quoted(data, is_alone=True)


def require_folder(folder: Path | None) -> None:
    """Raise UsageError if the `--save` directory `folder` cannot be created or written to.

    The check only runs in an interactive terminal. In a script, the task should be sent regardless,
    because its result may contain no files to save.
    """
    if folder is None or not (sys.stdin.isatty() and sys.stdout.isatty()):
        return
    nearest = next(path for path in (folder, *folder.absolute().parents) if os.path.lexists(path))
    if not (nearest.is_dir() and os.access(nearest, os.W_OK | os.X_OK)):
        why = "is not writable" if nearest.is_dir() else "is not a directory"
        raise UsageError(f"--save {folder}: {nearest} {why}; nothing was sent")


def save_and_report(session: Session, task: Mapping[str, Any], save: SaveOptions | None) -> None:
    """Save a task's files. With --json, print the task and the saved paths, even on failure."""
    saved: list[str] = []
    try:
        if save is None:
            save_files(session, task, None)
        else:
            save_files(session, task, save.folder, if_exists=save.if_exists, saved=saved)
    finally:
        if session.as_json:
            output.print_json(task if save is None else {**task, "saved": saved})


def save_files(
    session: Session,
    task: Mapping[str, Any],
    folder: Path | None,
    *,
    if_exists: IfExists = "rename",
    saved: list[str] | None = None,
) -> None:
    """Write the files and data in a task's result to `folder`, and append their paths to `saved`.

    If `folder` is None, only print a hint on how to save them.
    """
    from akshi_mesh.client import parts_of

    parts = [part for part in parts_of(task) if kind_of(part) in {"raw", "data"}]
    if folder is None:
        has_files = any("data" not in part for part in parts)
        if not session.as_json and (has_files or (parts and text_of(session, task))):
            what = "files" if has_files else "data"
            output.hint(
                f"to save the answer's {what}: akshi-node task get {task['id'][:8]} --save DIR"
            )
        return
    if not parts and task["state"] == TaskState.COMPLETED:
        output.note("the answer has no file to save")
    names = set[str]()
    failures = list[OperatorError]()
    for number, part in enumerate(parts, start=1):
        name = part.get("filename", "")  # untrusted: chosen by the agent
        if name in names or not _PLAIN_NAME.fullmatch(name) or for_saving(name, " .-") != name:
            name = f"part-{number}"
        while name in names:  # the agent may have named an earlier file "part-N"
            name += "_"
        names.add(name)
        try:
            path = _save(folder / name, session.node().download(task["id"], part), task, if_exists)
            if saved is not None:
                saved.append(str(path))
        except (UsageError, CommandFailed) as failure:  # the other files are still saved
            failures.append(failure)
    for later in failures[1:]:
        diagnostics.error(str(later))
    if failures:
        raise failures[0]


def _save(wanted: Path, data: bytes, task: Mapping[str, Any], if_exists: IfExists) -> Path:
    """Save a file from a task's result at the path `wanted`, and return the path used.

    If that path exists, `if_exists` decides whether to fail, replace it or use a numbered name.
    With "rename", a file that already has the same content is reused.
    """
    from identity.files import replace_file

    path = wanted
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        if if_exists == "rename":
            path = _unused_or_identical(wanted, data)
        elif if_exists == "replace" and path.is_symlink():
            path.unlink()  # the agent chooses the name, so never write through a link
        if if_exists == "fail" or not os.path.lexists(path):
            with path.open("xb") as file:
                file.write(data)
        elif if_exists == "replace":
            replace_file(path, data, mode=path.stat().st_mode & 0o666)
    except OSError as failure:
        hint = f"to save it elsewhere: akshi-node task get {task['id'][:8]} --save DIR"
        raise UsageError(f"cannot write {path}: {failure.strerror}", hint=hint) from failure
    output.note(f"saved {path}" + (f", since {wanted.name} exists" if path != wanted else ""))
    if path != wanted and wanted.name == "changes.patch":
        output.note("this patch repeats the earlier changes; `task checkout` fetches only new ones")
    return path


def _unused_or_identical(wanted: Path, data: bytes) -> Path:
    """Return the first of a.txt, a-2.txt, ... that does not exist or already contains `data`."""
    stem, dot, suffixes = wanted.name.partition(".")
    numbers = count(2)
    path = wanted
    while os.path.lexists(path) and not _has(path, data):
        path = wanted.with_name(f"{stem}-{next(numbers)}{dot}{suffixes}")
    return path


def _has(path: Path, data: bytes) -> bool:
    is_alike = path.is_file() and path.stat().st_size == len(data) and os.access(path, os.R_OK)
    return is_alike and path.read_bytes() == data


def describe_failed_turns(turns: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return one string per conversation message in `turns`, describing its task's failure.

    For the last message of a task that ended without completing, the string gives the task's ID,
    state and reason. For every other message, it is empty.
    """
    last = {turn["task_id"]: turn for turn in turns}

    def end(turn: Mapping[str, Any]) -> str:
        state = TaskState(turn["state"] or TaskState.COMPLETED)
        if turn is not last[turn["task_id"]] or state is TaskState.COMPLETED or not state.is_final:
            return ""
        why = turn["why"].partition("\n")[0]
        return f"task {turn['task_id'][:8]}, {state.word}" + (f": {why}" if why else "")

    return list(map(end, turns))
