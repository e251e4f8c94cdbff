"""The reader process, which handles requests one at a time and keeps the last file open.

It has no access to documents or the network. It fetches blocks from the node on demand, so a large
scan needs no more memory than a small one. A result depends only on the file and `start`, which
keeps replay deterministic.
"""

import io
import json
import os
import signal
import sys
from collections.abc import Iterator
from itertools import islice
from typing import IO, TYPE_CHECKING, Any, Final, NoReturn

from sandbox.reader import kinds
from sandbox.reader.frames import (
    BLOCK_BYTES,
    BROKEN_PAGES_MAX,
    HEAD,
    ReaderFrame,
    ReadRequest,
    framed,
)
from sandbox.reader.outline import SAVE_AGAIN, Finding, NotReadable, Remark, TextSection, guarded

if TYPE_CHECKING:
    from sandbox.reader.pdf import PdfFile

STEP_CPU_S: Final = 30.0  # per file open or page; these normally take milliseconds
ANSWER_BYTES: Final = 192 << 10  # no new page or section starts past this size
PAGES_MAX: Final = 200  # per result
RECOGNISED_MAX: Final = 2  # OCR pages per result
_BLOCKS_KEPT: Final = 64
_SKIPPED_AT_ONCE: Final = 200  # sections before `start`, for each STEP_CPU_S
_NO_TEXT: Final = Remark("no text is found in it", SAVE_AGAIN)


def main() -> NoReturn:
    """Extract text from documents on request, until the node closes the pipe.

    With the command-line argument `shut`, the process sandboxes itself first.
    """
    node = _Node(sys.stdin.buffer, os.fdopen(os.dup(1), "wb", buffering=0))
    if "shut" in sys.argv:
        from sandbox.reader.confinement import confine_reader

        confine_reader()
    node.send(HEAD.pack(ReaderFrame.READY, 0))
    for descriptor in (1, 2):  # libraries may print, and nothing reads that output
        os.close(descriptor)
    sys.stdout = sys.stderr = io.StringIO()
    reading = None
    while True:
        request = ReadRequest(*json.loads(node.receive()))
        first = node.receive()
        signal.setitimer(signal.ITIMER_PROF, STEP_CPU_S)  # SIGPROF kills the process
        if reading is None or not reading.continues_with(request):
            if reading is not None:
                reading.close()
            reading = Reading(io.BufferedReader(_Blocks(node, request.size, first)), request, node)
        node.send(framed(ReaderFrame.ANSWER, reading.answer(request)))


class _Node:
    """The reader's pipes to the node. The process exits on EOF."""

    def __init__(self, incoming: IO[bytes], outgoing: IO[bytes]) -> None:
        self._incoming = incoming
        self._outgoing = outgoing

    def send(self, frame: bytes) -> None:
        left = memoryview(frame)
        while left:
            left = left[self._outgoing.write(left) :]

    def receive(self) -> bytes:
        head = self._incoming.read(HEAD.size)
        if len(head) < HEAD.size:
            os._exit(0)
        return self._incoming.read(HEAD.unpack(head)[1])

    def begin_page(self, number: int) -> None:
        self.send(HEAD.pack(ReaderFrame.PAGE, number))
        signal.setitimer(signal.ITIMER_PROF, STEP_CPU_S)


class _Blocks(io.RawIOBase):
    """A read-only file whose blocks are fetched from the node on demand, with an LRU cache."""

    def __init__(self, node: _Node, size: int, first: bytes) -> None:
        self._node = node
        self._size = size
        self._at = 0
        self._blocks = {0: first}  # the most recently used last

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        if (at := offset + (0, self._at, self._size)[whence]) < 0:
            raise OSError("seek before the start of the file")
        self._at = at
        return at

    def readinto(self, buffer: Any) -> int:
        if self._at >= self._size:
            return 0
        number, start = divmod(self._at, BLOCK_BYTES)
        if (block := self._blocks.pop(number, None)) is None:
            self._node.send(HEAD.pack(ReaderFrame.WANT, number))
            block = self._node.receive()
        self._blocks[number] = block
        if len(self._blocks) > _BLOCKS_KEPT:
            del self._blocks[next(iter(self._blocks))]
        data = memoryview(block)[start : start + len(buffer)]
        buffer[: len(data)] = data
        self._at += len(data)
        return len(data)


class Reading:
    """An open document whose text is extracted in batches, and the position of the next batch."""

    def __init__(self, file: IO[bytes], request: ReadRequest, node: Any) -> None:
        self._node = node
        self._stamp = _stamp_of(request)
        self._at = request.start
        self._kind = kinds.kind_of(file, request.name, request.media_type)
        self._pdf: PdfFile | None = None
        findings: Iterator[Finding] = iter(())
        if request.as_image:
            from sandbox.reader.photo import scaled_photo

            self._kind = "image"
            findings = guarded(scaled_photo(file))
        elif request.table_form.startswith("sheet"):
            from sandbox.reader.cell_values import values_in

            findings = guarded(values_in(file, self._kind, request.table_form))
        elif request.table_form:
            is_typed = request.table_form == "cells"
            findings = kinds.rows_in(file, self._kind, request.name, is_typed=is_typed)
        elif self._kind != "pdf":
            findings = kinds.findings_in(file, self._kind, request.name, page_url=request.page_url)
        else:
            from sandbox.reader import pdf

            try:
                self._pdf = pdf.PdfFile(file)
            except NotReadable as unreadable:
                findings = iter([unreadable.remark])
        for number, _ in enumerate(islice(findings, request.start), 1):
            if number % _SKIPPED_AT_ONCE == 0:  # restart the CPU timer while skipping
                node.begin_page(0)
        self._findings = findings
        self._ahead = next(self._findings, None)

    def continues_with(self, request: ReadRequest) -> bool:
        return _stamp_of(request) == self._stamp and request.start == self._at > 0

    def close(self) -> None:
        if self._pdf is not None:
            self._pdf.close()

    def answer(self, request: ReadRequest) -> bytes:
        """Return the document's next batch of text sections and warnings, as JSON."""
        sections = list[bytes]()
        remarks = list[Remark]()
        size = 0
        pdf = self._pdf
        for step in self._steps() if pdf is None else self._pages(pdf, request):
            for found in step:
                data = _json(found)
                size += len(data)
                if isinstance(found, TextSection):
                    sections.append(data)
                else:
                    _add(remarks, found)
            if size >= ANSWER_BYTES:
                break
        has_more = self._ahead is not None if pdf is None else self._at < pdf.pages
        if request.size and not (request.start or has_more or size):
            remarks.append(_NO_TEXT)
        about = {"kind": self._kind, "pages": pdf.pages if pdf else 0}
        head = json.dumps(about | {"next": str(self._at) if has_more else None})[:-1].encode()
        notes = b",".join(map(_json, remarks))
        return b'%s,"notes":[%s],"sections":[%s]}' % (head, notes, b",".join(sections))

    def _steps(self) -> Iterator[list[Finding]]:
        while (found := self._ahead) is not None:
            self._ahead = next(self._findings, None)
            self._at += 1
            yield [found]

    def _pages(self, pdf: PdfFile, request: ReadRequest) -> Iterator[list[Finding]]:
        from sandbox.reader.pdf import BROKEN_PAGE

        recognised_max = pdf.recognised + RECOGNISED_MAX
        last = min(pdf.pages, self._at + PAGES_MAX)
        while self._at < last and pdf.recognised < recognised_max:
            number = self._at = self._at + 1
            if number not in request.broken:
                self._node.begin_page(number)
                yield pdf.read(number)
            elif number in request.broken[BROKEN_PAGES_MAX - 1 :]:
                self._at = pdf.pages
                yield [BROKEN_PAGE._replace(page=number, last_page=pdf.pages)]
            else:
                yield [BROKEN_PAGE._replace(page=number)]


def _stamp_of(request: ReadRequest) -> ReadRequest:
    """Return what all requests for one result have in common."""
    return request._replace(start=0, broken=())


def _add(remarks: list[Remark], new: Remark) -> None:
    """Add a warning, merging it into an identical one for the previous page."""
    new = new._replace(last_page=new.last_page or new.page)
    if remarks and remarks[-1][:2] == new[:2] and 0 <= new.page - remarks[-1].last_page <= 1:
        remarks[-1] = remarks[-1]._replace(last_page=new.last_page)
    elif new not in remarks:
        remarks.append(new)


def _json(found: Finding) -> bytes:
    fields = {key: value for key, value in found._asdict().items() if value}
    return json.dumps(fields, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")
