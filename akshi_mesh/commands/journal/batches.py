"""Split the lines of standard input into batches, and send them, for `journal append --lines`."""

import json
import os
import select
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import BinaryIO, Final

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.cli import output
from akshi_mesh.cli.lines import LineEnd, numbered_lines
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal.operations import APPENDED_MAX, AppendedEntries, append_batch

LINE_BYTES_MAX: Final = 16_000  # leaves room for the other fields of a 16 KiB entry
# One more line adds at most 96 KB of JSON (6 bytes per control character), so a full batch stays
# below the API's request limit of 256 KiB.
FULL_JSON_BYTES: Final = 128 * 1024
RESTART_S: Final = 60.0  # how long to wait for a node that has gone away
AGAIN_S: Final = 0.5
_TOO_LONG: Final = f"an entry holds at most {LINE_BYTES_MAX:,} bytes"


@dataclass(slots=True)
class LineBatch:
    """The texts for one `append_batch` call."""

    texts: list[str] = field(default_factory=list)
    last_line: int = 0  # the number of the input line that the last text came from
    json_bytes: int = 0  # the size of the texts as JSON strings


class BatchSender:
    """Appends each batch exactly once, even if the node restarts."""

    def __init__(self, session: Session, journal: str, tag: str) -> None:
        call: Callable[..., AppendedEntries] = session.call
        self._call = partial(call, append_batch, journal, tag=tag)
        self._has_run = session.home.is_held()  # a node that never ran is not worth waiting for
        self._finished_key: str | None = None  # so that a long pipe stores only one key
        self._notes = NotePrinter()

    def send(self, texts: list[str]) -> None:
        key = os.urandom(16).hex()
        written = self._send_with(key, texts)
        self._notes.print(written)
        self._finished_key = key
        self._has_run = True

    def _send_with(self, key: str, texts: list[str]) -> AppendedEntries:
        end_s = None
        while True:
            try:
                return self._call(texts, idempotency_key=key, finished_key=self._finished_key)
            except Unavailable:
                if not self._has_run or (end_s and time.monotonic() > end_s):
                    raise
                if end_s is None:
                    end_s = time.monotonic() + RESTART_S
                    output.note(f"the node does not answer; retrying for {RESTART_S:g} s")
                time.sleep(AGAIN_S)


def batches_of(stream: BinaryIO, line_end: LineEnd = "auto") -> Iterator[LineBatch]:
    """Yield the non-blank lines of `stream` in batches. A pause in the input also ends a batch.

    Raises:
        UsageError: a line is too long or is not text. All earlier lines have been yielded.
    """
    batch = LineBatch()
    lines = numbered_lines(
        stream, if_too_long=_TOO_LONG, line_end=line_end, on_mixed_ends=_note_mixed_ends
    )
    try:
        for number, line in lines:
            _check_line(number, line)
            batch.texts.append(line)
            batch.last_line = number
            batch.json_bytes += len(json.dumps(line))
            is_full = len(batch.texts) == APPENDED_MAX or batch.json_bytes >= FULL_JSON_BYTES
            if is_full or not _has_input(stream):
                yield batch
                batch = LineBatch()
    except UsageError:
        if batch.texts:
            yield batch
        raise
    if batch.texts:
        yield batch


def _note_mixed_ends() -> None:
    output.note(
        "the input has an LF after lines that ended with CR, and both end an entry; "
        "to keep a CR inside its entry, add --line-end lf"
    )


def _check_line(number: int, line: str) -> None:
    if "\0" in line:  # a binary file, or UTF-16 without a byte order mark
        raise UsageError(f"input line {number} is not text; save the input as utf-8")
    if len(line.encode()) > LINE_BYTES_MAX:
        raise UsageError(f"line {number} is too long; {_TOO_LONG}")


def _has_input(stream: BinaryIO) -> bool:
    """Return whether reading would not block. A seekable stream is a file, which never blocks."""
    if stream.seekable():
        return True
    readable, _, _ = select.select([stream], [], [], 0)
    return bool(readable)
