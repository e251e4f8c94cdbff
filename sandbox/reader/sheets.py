"""The cells of spreadsheets, as calamine reads them."""

import datetime
import re
from collections.abc import Iterator
from typing import IO, Final

from python_calamine import CalamineWorkbook, PasswordError

from sandbox.reader.markup import attribute
from sandbox.reader.office import Archive
from sandbox.reader.outline import Block, Grid, Heading, NotReadable, Remark

# Only a spreadsheet program stores the results of formulas; libraries that write files do not.
_NO_RESULT: Final = re.compile(rb"</f>(?:</c>|<v ?/>|<v></v>)")
_EMPTY_TEXT: Final = b't="str"'


def sheet_blocks(file: IO[bytes], archive: Archive | None) -> Iterator[Block]:
    """Yield each sheet as a table below its name, and then the comments of Excel."""
    file.seek(0)
    try:
        book = CalamineWorkbook.from_filelike(file)
    except PasswordError:
        raise NotReadable("it is encrypted", "save a copy without a password") from None
    for name in book.sheet_names:
        if rows := book.get_sheet_by_name(name).to_python():
            yield Heading(1, name)
            yield Grid([list(map(_shown, row)) for row in rows])
    if archive is None:
        return
    for name in sorted(one for one in archive.names if re.fullmatch(r"xl/comments.*\.xml", one)):
        yield Heading(1, "Comments")
        for comment in archive.tree(name).iterfind(".//{*}comment"):
            yield f"{attribute(comment, 'ref')}: {''.join(comment.itertext())}"
    sheets = (one for one in archive.names if re.fullmatch(r"xl/worksheets/[^/]*\.xml", one))
    if any(_lacks_results(archive.read(name)) for name in sheets):
        why = "some of its formulas have no stored result, so their cells are empty"
        yield Remark(why, "open it in a spreadsheet program, and save it")


def _lacks_results(sheet: bytes) -> bool:
    cells = (
        sheet[sheet.rfind(b"<c ", 0, one.start()) : one.start()]
        for one in _NO_RESULT.finditer(sheet)
    )
    return any(_EMPTY_TEXT not in cell for cell in cells)


def _shown(value: object) -> str:
    """Return the value of a cell as people write it."""
    if isinstance(value, float):
        return f"{value:.15g}"  # the digits that a spreadsheet keeps
    if isinstance(value, datetime.datetime):
        return str(value).removesuffix(" 00:00:00")
    return str(value)
