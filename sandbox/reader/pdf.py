"""Extract a PDF's text page by page with PDFium, including scans, forms and annotations.

A page can yield some text and still be mostly unread. Each page is therefore checked for large
images and for fonts without a Unicode mapping. Such pages go through OCR, or get a warning.
"""

import ctypes
import math
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from typing import IO, Any, Final

import pypdfium2
from pypdfium2 import raw

from sandbox.reader import ocr
from sandbox.reader.outline import Finding, NotReadable, Remark, TextSection, clean, pieces_of
from sandbox.reader.pdf_letters import is_garbled, text_of, unknown_in, widen_empty_boxes
from sandbox.reader.pdf_notes import has_drawn_notes, notes_on

PAGE_CHARS_MAX: Final = 100_000  # a page of a newspaper has 30,000
BROKEN_PAGE: Final = Remark("it is broken, or too complex", "print the file as a new PDF")
_FEW_CHARS: Final = 400  # with more text than a stamp or footer, images are illustrations
_PICTURE_SHARE: Final = 0.15  # fraction of the page
_DRAWN_PATHS_MIN: Final = 200  # suggests text that was converted to outlines
_DOTS_PER_INCH: Final = 300
_PIXELS_MAX: Final = 16_000_000  # A3 at nearly that resolution
_PICTURE: Final = "the text in a picture or a scan is not read"
_GARBLED: Final = "a font does not say which letters it draws, so the text may be wrong"
_SIGNS: Final = Remark("some signs, as in formulas, may be wrong", "check them in the file itself")
_SIGNS_MIN: Final = 3  # on one page
_SEEN_SHARE_MIN: Final = 0.9  # of a page's glyphs; OCR merges or drops a few even in clean text
_LOADER_FAILED: Final = 127  # the exit code of a program whose libraries are missing
_WORD: Final = re.compile(r"\w+")


class PdfFile:
    """An open PDF. The constructor raises `NotReadable` if it is corrupt or encrypted.

    Attributes:
        recognised: The number of pages sent to OCR, which takes seconds per page.
    """

    def __init__(self, file: IO[bytes], *, has_ocr: bool = True) -> None:
        try:
            self._pdf = pypdfium2.PdfDocument(file)
        except pypdfium2.PdfiumError as failure:
            if failure.err_code in (raw.FPDF_ERR_PASSWORD, raw.FPDF_ERR_SECURITY):
                raise NotReadable("it is encrypted", "save a copy without a password") from None
            raise NotReadable("it is corrupt or not a PDF", "get the file again") from None
        self._pdf.init_forms()
        self._has_ocr = has_ocr
        self.pages = len(self._pdf)
        self.recognised = 0

    def close(self) -> None:
        self._pdf.close()

    def read(self, number: int) -> list[Finding]:
        """Return the text and warnings of a 1-based page. Page 1 includes file-level warnings."""
        found: list[Finding] = list(self._remarks()) if number == 1 else []
        try:
            text, remarks = self._page(number)
        except pypdfium2.PdfiumError, MemoryError:
            text = ""
            remarks = [BROKEN_PAGE]
        if len(text) > PAGE_CHARS_MAX:
            why = f"only {PAGE_CHARS_MAX} characters are read"
            remarks.append(Remark(why, "print it on more pages"))
        found += [TextSection(piece, number) for piece in pieces_of(clean(text[:PAGE_CHARS_MAX]))]
        # A math book has unmapped symbols on most pages, so report that for the whole file.
        return found + [note if note is _SIGNS else note._replace(page=number) for note in remarks]

    def _remarks(self) -> Iterator[Remark]:
        if self._pdf.get_formtype() == raw.FORMTYPE_XFA_FULL:
            yield Remark("it is an XFA form, whose fields are not read", "print it as a new PDF")
        if count := self._pdf.count_attachments():
            names = ", ".join(
                self._pdf.get_attachment(at).get_name() for at in range(min(count, 5))
            )
            why = f"the files attached to it are not read ({clean(names)[:200]})"
            yield Remark(why, "save them as files of their own")

    def _page(self, number: int) -> tuple[str, list[Remark]]:
        page = self._pdf[number - 1]
        try:
            letters = page.get_textpage()
            notes = list(notes_on(page, letters, self._pdf.formenv))
            if has_drawn_notes(page) and raw.FPDFPage_Flatten(page, raw.FLAT_NORMALDISPLAY):
                page.close()
                page = self._pdf[number - 1]
                letters = page.get_textpage()
            if widen_empty_boxes(page):  # usually these are spaces, and nothing changes
                letters = max(letters, page.get_textpage(), key=_signs_in)
            text = text_of(letters)
            unknown = unknown_in(letters, text)
            doubt = _GARBLED if is_garbled(text, unknown) else ""
            remark = _SIGNS if unknown >= _SIGNS_MIN else None
            if doubt or (len(text) < _FEW_CHARS and _is_picture(page, has_text=bool(text.strip()))):
                text, remark = self._recognise(page, text, doubt)
            lines = [text, *(note for note in notes if isinstance(note, str))]
            return "\n".join(lines), [note for note in (remark, *notes) if isinstance(note, Remark)]
        finally:
            page.close()

    def _recognise(self, page: Any, text: str, doubt: str) -> tuple[str, Remark | None]:
        """Run OCR on a page, and return the result merged with its `text`, and any warning.

        `doubt` is the reason why the page's embedded text is unreliable, or empty.
        """
        why = doubt or _PICTURE
        if not ocr.has_tesseract():
            return text, Remark(why, "install tesseract on the node, or use a copy with text")
        if not self._has_ocr:
            return text, Remark(why, "save it as a file of its own")
        self.recognised += 1
        try:
            seen = ocr.recognise(*_picture_of(page))
        except (OSError, subprocess.SubprocessError) as failure:
            code = getattr(failure, "returncode", 0)
            if code == -signal.SIGKILL:
                # The machine ran out of memory. A remark would be final, but the node reports a
                # killed reader as an error that passes.
                os._exit(128 + signal.SIGKILL)
            if isinstance(failure, OSError) or code == _LOADER_FAILED:
                remedy = "tesseract cannot start in the reader's jail; use your system's package"
                return text, Remark(why, remedy)
            return text, Remark(why, "see that tesseract works and has a language installed")
        remedy = "scan it again, or install its language for tesseract"
        if not seen.is_sure and (doubt or not seen.text):
            return text, Remark(doubt or "no text was recognised in a picture", remedy)
        # Embedded text is exact, so keep any line that has a word that OCR missed.
        known = set(_WORD.findall(seen.text))
        kept = [line for line in text.splitlines() if not known.issuperset(_WORD.findall(line))]
        # OCR may skip a script that it does not know. Unmapped glyphs can at least be counted.
        has_skipped = bool(doubt) and _glyphs_in(seen.text) < _SEEN_SHARE_MIN * _glyphs_in(text)
        remark = None
        if not seen.is_sure:
            remark = Remark("a picture is hard to read, so words may be wrong or missing", remedy)
        elif seen.has_unread_line or has_skipped:
            remark = Remark("some lines could not be read, so they are wrong or missing", remedy)
        return "\n".join([seen.text, *kept]), remark


def _glyphs_in(text: str) -> int:
    """Count the characters other than spaces. An unmapped space is usually a control character."""
    return sum(character > " " for character in text)


def _signs_in(letters: Any) -> int:
    return sum(map(len, clean(letters.get_text_range(errors="replace")).split()))


def _is_picture(page: Any, *, has_text: bool) -> bool:
    """Return whether a page with little or no text has enough graphics to need OCR."""
    covered = 0.0
    paths = 0
    for item in page.get_objects(max_depth=8):
        if item.type == raw.FPDF_PAGEOBJ_TEXT:
            if raw.FPDFTextObj_GetTextRenderMode(item) == raw.FPDF_TEXTRENDERMODE_INVISIBLE:
                return not has_text  # a scan that already has an OCR layer
        elif item.type == raw.FPDF_PAGEOBJ_IMAGE:
            covered += _area_of(item)
        elif item.type == raw.FPDF_PAGEOBJ_PATH:
            paths += raw.FPDFPath_CountSegments(item) if not has_text else 0
    is_large = covered >= _PICTURE_SHARE * math.prod(page.get_size())
    return is_large or (not has_text and (covered > 0 or paths >= _DRAWN_PATHS_MIN))


def _area_of(image: Any) -> float:
    """Return an image's area on the page, including scaling by enclosing form XObjects."""
    area = 1.0
    item = image
    while item is not None:
        matrix = item.get_matrix()
        area = area * abs(matrix.a * matrix.d - matrix.b * matrix.c)
        item = item.container
    return area


def _picture_of(page: Any) -> tuple[bytes, int]:
    """Render a page as a PGM image, and return it with its DPI."""
    scale = min(_DOTS_PER_INCH / 72, math.sqrt(_PIXELS_MAX / max(1, math.prod(page.get_size()))))
    bitmap = page.render(scale=scale, grayscale=True, draw_annots=False, may_draw_forms=False)
    data = ctypes.string_at(bitmap.buffer, bitmap.stride * bitmap.height)
    rows = (data[at : at + bitmap.width] for at in range(0, len(data), bitmap.stride))
    head = b"P5 %d %d 255\n" % (bitmap.width, bitmap.height)
    return b"".join([head, *rows]), max(70, round(72 * scale))
