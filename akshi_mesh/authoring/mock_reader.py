"""Read a document for `akshi_testing`, in the test's process. The files are the tester's own.

Projects keep their own copies of `akshi_testing`, so the signature of `read_text` cannot change.
"""

import io
from collections.abc import Mapping
from contextlib import closing
from types import SimpleNamespace

from sandbox.reader.frames import ReadRequest
from sandbox.reader.serve import Reading


def read_text(data: bytes, asked: Mapping[str, str]) -> str:
    """Return the reader's JSON for the file `data`. `asked` is the body of the agent's request."""
    form = asked.get("as", "")
    request = ReadRequest(
        name=asked.get("filename", ""),
        media_type=asked.get("mediaType", ""),
        size=len(data),
        stamp="",
        start=int(asked.get("after") or 0),
        as_image=form == "image",
        page_url=asked.get("page_url", ""),
        table_form="" if form == "image" else form,
    )
    node = SimpleNamespace(begin_page=lambda _number: None)  # no limit applies to a page here
    with closing(Reading(io.BytesIO(data), request, node)) as reading:
        return reading.answer(request).decode(errors="replace")
