"""Attach and save files, with a progress line, for the journal and records commands."""

import math
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Any, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import human

if TYPE_CHECKING:
    from akshi_mesh.client import File, OnProgress, TransferProgress

REDRAW_S: Final = 0.1
Destination = Annotated[
    str, Option("--output", metavar="FILE", help="File to create or replace, or - for a pipe.")
]


def file_at(path: str) -> File:
    """Return the file at `path`, or standard input for "-"."""
    from akshi_mesh.client import File

    return File(sys.stdin.buffer, name="file") if path == "-" else File(path)


def describe_file(file: Mapping[str, Any]) -> str:
    return f"{file['name']} ({human.size(file['size_bytes'])})"


@contextmanager
def transfer_progress() -> Iterator[OnProgress]:
    """Yield an `on_progress` callback that updates one line on a terminal."""
    drawn_s = -math.inf

    def show(progress: TransferProgress) -> None:
        nonlocal drawn_s
        if time.monotonic() - drawn_s >= REDRAW_S:
            drawn_s = time.monotonic()
            total = f" of {human.size(progress.size_bytes)}" if progress.size_bytes else ""
            advance(f"{progress.stage}ed {human.size(progress.done_bytes)}{total}, {progress.name}")

    with output.progress("file") as advance:
        yield show


def write_with_files[ResultT](
    session: Session, journal: str, paths: Mapping[str, str], write: Callable[..., ResultT]
) -> ResultT:
    """Upload the file for each field, and pass the uploads to `write` as `files`."""
    from akshi_mesh.client.requests import run_blocking
    from akshi_mesh.client.uploads import uploaded

    async def upload_and_write() -> ResultT:
        files = list(map(file_at, paths.values()))
        async with uploaded(session.node()._requests, journal, files, show) as sources:
            return write(files=dict(zip(paths, sources, strict=True)))

    with transfer_progress() as show:
        return run_blocking(upload_and_write())


def save_file(session: Session, entry: Any, index: int, destination: str) -> None:
    """Save what `Client.open` opens. The user always chooses the path, and never the writer."""
    if destination == "-" and (sys.stdout.isatty() or session.as_json):
        raise UsageError("--output - needs a pipe, and cannot be combined with --json")
    with transfer_progress() as show, session.node().open(entry, index, on_progress=show) as file:
        if destination == "-":
            sys.stdout.buffer.writelines(file.chunks())
            return
        file.save(destination)
    saved = {"file": destination, "size_bytes": file.size_bytes, "sha256": file.sha256}
    session.answer(saved, text=f"saved {destination} ({human.size(file.size_bytes)})")
