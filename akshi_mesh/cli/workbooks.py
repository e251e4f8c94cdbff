"""Read a sheet of an xlsx workbook. The jailed document reader parses it, never this process."""

import json
import os
import tempfile
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import ExitStack, aclosing
from pathlib import Path
from typing import IO, Any, Final

import structlog
import trio

from akshi_mesh.cli import output
from akshi_mesh.client.batch.inputs import InputFile
from akshi_mesh.client.batch.tables import SAMPLE_LINES, TableRow, has_name
from akshi_mesh.errors import Error, UsageError
from sandbox.agents.readers import Readers
from sandbox.capabilities.filesystem import FilePiece
from sandbox.capabilities.reader import DocumentSource
from sandbox.errors import ActFailed

_SEARCHED_MAX: Final = 20  # sheets; opening each one reads all the workbook's strings
_TITLES_CHARS_MAX: Final = 600  # in a message


def read_sheet(
    stack: ExitStack,
    file: InputFile,
    sheet: str | None,
    home: Path,
    *,
    id_names: Sequence[str] = (),
    on_row: Callable[[int], object] = lambda _: None,
) -> None:
    """Make a sheet the content of `file`. `on_row` gets the number of rows so far."""
    spool = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - on `stack`
    count = 0

    def add(row: str) -> None:
        nonlocal count
        spool.write(f"{row}\n".encode())
        count += 1
        on_row(count)

    def is_header(row: str) -> bool:
        return has_name(TableRow(*json.loads(row)).cells, id_names)

    title = _copy_sheet(file.file, file.name, sheet, home, add=add, is_header=is_header)
    spool.seek(0)
    file.name = f"{file.name}, sheet {title[:60]!r}"
    file.format = "xlsx"
    file.sheet_rows = (TableRow(*json.loads(line)) for line in spool)


def _copy_sheet(
    file: IO[bytes],
    name: str,
    sheet: str | None,
    home: Path,
    *,
    add: Callable[[str], object],
    is_header: Callable[[str], bool],
) -> str:
    """Pass the JSON of each row of a sheet to `add`, and return the sheet's name.

    Without a `sheet`, this is the only visible one, or else the only one that has a header among
    its first rows. Raises UsageError if any part of the sheet cannot be read.
    """
    readers = Readers(hidden=[str(home.resolve())])

    async def has_header(index: int) -> bool:
        async with aclosing(_texts(readers, file, name, f"sheet {index}")) as rows:
            for _ in range(SAMPLE_LINES):
                row = await anext(rows, None)
                if row is None or is_header(row):
                    return row is not None
        return False

    async def copy() -> str | Error:
        async with trio.open_nursery() as nursery:
            await nursery.start(readers.run)
            try:
                sheets = [json.loads(text) async for text in _texts(readers, file, name, "sheets")]
                found = _candidates(sheets, sheet)
                if sheet is None and 1 < len(found) <= _SEARCHED_MAX:
                    found = [(index, title) for index, title in found if await has_header(index)]
                index, title = _only(name, found, sheets, sheet)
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


async def _texts(readers: Readers, file: IO[bytes], name: str, form: str) -> AsyncGenerator[str]:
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


def _candidates(sheets: list[Any], wanted: str | None) -> list[tuple[int, str]]:
    if wanted is None:
        return [(index, title) for index, title, is_hidden in sheets if not is_hidden]
    key = wanted.casefold().strip()
    return [(index, title) for index, title, _ in sheets if title.casefold().strip() == key]


def _only(
    name: str, found: list[tuple[int, str]], sheets: list[Any], wanted: str | None
) -> tuple[int, str]:
    titles = ", ".join(repr(title) for _, title, _ in sheets)[:_TITLES_CHARS_MAX]
    if len(found) != 1:
        why = "could not tell which sheet has the table"
        if wanted is not None:
            why = f"there is no sheet {wanted[:60]!r} with cells"
        hint = "choose one with --sheet NAME"
        raise UsageError(f"{name}: {why}; its sheets are {titles}", hint=hint)
    if wanted is None and len(sheets) > 1:
        output.note(
            f"{name}: reading only {found[0][1][:60]!r} of {titles}; --sheet overrides this"
        )
    return found[0]
