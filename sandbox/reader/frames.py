"""The wire protocol between the node and a document reader process.

    reader                          node
      READY ───────────────────────▶         once, after entering the jail
            ◀─────────────────────── REQUEST JSON, then a BLOCK with the start of the file
      PAGE ────────────────────────▶         before each page, so a crash can be traced to it
      WANT ────────────────────────▶         requests a block by number
            ◀─────────────────────── BLOCK   always the next frame
      ANSWER ──────────────────────▶         JSON for the agent; then the next REQUEST

Each frame is a type byte and a number. In frames with a payload, the number is its length.
"""

import struct
from enum import IntEnum
from typing import Final, NamedTuple

HEAD: Final = struct.Struct("<BI")
BLOCK_BYTES: Final = 240 << 10  # five blob chunks
BROKEN_PAGES_MAX: Final = 3  # page crashes per call, before the rest of the file is skipped
MEMORY_BYTES: Final = 1 << 30  # tesseract takes 300 MB for a page


class ReaderFrame(IntEnum):
    """The frame types of the document reader protocol."""

    READY = 1
    REQUEST = 2
    BLOCK = 3
    PAGE = 4
    WANT = 5
    ANSWER = 6


class ReadRequest(NamedTuple):
    """A request to extract text from a file.

    Attributes:
        name: The file's name, which may be empty.
        media_type: The file's declared MIME type, which may be empty.
        stamp: An opaque ID of the file and its version.
        start: The number of pages or sections to skip, because earlier calls returned them.
        broken: The numbers of the pages that crashed an earlier reader process.
        as_image: Return a smaller copy of a photo instead of text.
        page_url: The address of a web page, to get its content first and its links.
        table_form: "rows" to return only the rows of tables, or "cells" to add their types.
            An import of records uses "sheets" and "sheet INDEX".
    """

    name: str
    media_type: str
    size: int  # in bytes
    stamp: str
    start: int
    broken: tuple[int, ...] = ()
    as_image: bool = False
    page_url: str = ""
    table_form: str = ""


def framed(kind: ReaderFrame, data: bytes) -> bytes:
    """Encode a frame with the payload `data`."""
    return HEAD.pack(kind, len(data)) + data
