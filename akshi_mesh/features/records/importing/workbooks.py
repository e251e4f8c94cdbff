"""Read a sheet of an xlsx workbook. The jailed document reader parses it, never this process."""

import json
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import IO, Any

import structlog
import trio

from akshi_mesh.errors import Error, UsageError
from akshi_mesh.features.records.importing.findings import quoted, quoted_all
from sandbox.agents.readers import Readers
from sandbox.capabilities.filesystem import FilePiece
from sandbox.capabilities.reader import DocumentSource
from sandbox.errors import ActFailed


def copy_sheet(
    file: IO[bytes], name: str, sheet: str | None, home: Path, add: Callable[[str], object]
) -> str:
    """Pass the JSON of each row of a sheet to `add`, and return the sheet's name.

    Raises UsageError if any part of the sheet cannot be read.
    """

    readers = Readers(hidden=[str(home.resolve())])

    async def copy() -> str | Error:
        async with trio.open_nursery() as nursery:
            await nursery.start(readers.run)
            try:
                sheets = [json.loads(text) async for text in _texts(readers, file, name, "sheets")]
                index, title = _chosen(name, sheets, sheet)
                async for text in _texts(readers, file, name, f"sheet {index}"):
                    add(text)
            except UsageError as failure:  # a nursery would wrap it in a group
                return failure
            except ActFailed as failure:
                return UsageError(f"could not read {name}: {failure}", hint="save it as CSV")
            finally:
                nursery.cancel_scope.cancel()
        return title

    before = structlog.get_config()
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # a command has no log
    try:
        outcome = trio.run(copy)
    finally:
        structlog.configure(**before)
    if isinstance(outcome, Error):
        raise outcome
    return outcome


async def _texts(readers: Readers, file: IO[bytes], name: str, form: str) -> AsyncIterator[str]:
    async def read(offset: int, size_bytes: int) -> FilePiece:
        status = os.fstat(file.fileno())
        data = os.pread(file.fileno(), size_bytes, offset)
        return FilePiece(data, status.st_size, 0, str(status.st_mtime_ns))

    source = DocumentSource("workbook.xlsx", "", read, table_form=form)
    after: str | None = "0"
    while after is not None:
        answer = json.loads(await readers.read(None, source, int(after)))
        for note in answer["notes"]:
            why = f"could not read {name}: {note['why']}; nothing was written"
            raise UsageError(why, hint="save it again as xlsx without a password, or as CSV")
        for section in answer["sections"]:
            yield section["text"]
        after = answer["next"]


def _chosen(name: str, sheets: list[Any], wanted: str | None) -> tuple[int, str]:
    if wanted is None:
        found = [(index, title) for index, title, is_hidden in sheets if not is_hidden]
        why = "has several sheets" if found else "has only hidden sheets"
    else:
        titles = {title.casefold().strip(): (index, title) for index, title, _ in sheets}
        found = [titles[key]] if (key := wanted.casefold().strip()) in titles else []
        why = f"has no cells in a sheet {quoted(wanted)}"
    if len(found) != 1:
        why = f"{name} {why}; its sheets are {quoted_all(title for _, title, _ in sheets)}"
        raise UsageError(why, hint="choose one with --sheet NAME")
    return found[0]
