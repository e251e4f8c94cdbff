"""Detect a file's type, preferring its content over its name, and dispatch to its parser."""

import io
import re
import zipfile
from collections.abc import Iterator
from functools import partial
from typing import IO, Final

from sandbox.reader.outline import (
    Block,
    Finding,
    NotReadable,
    Remark,
    findings_of,
    guarded,
    rows_of,
)
from sandbox.reader.text import csv_blocks, decoded, is_card, is_text, text_blocks

TEXT_BYTES_MAX: Final = 64 << 20  # per file; the text is held in memory several times
DEPTH_MAX: Final = 3  # nesting of emails within emails
_START_BYTES: Final = 4_096
_OLE: Final = b"\xd0\xcf\x11\xe0"  # pre-2007 Office files, and encrypted newer ones
_FOLDERS: Final = {"word": "docx", "xl": "xlsx", "ppt": "pptx"}
_OPEN_DOCUMENTS: Final = {b"text": "odt", b"spreadsheet": "ods", b"presentation": "odp"}
_ZIPPED: Final = frozenset({*_FOLDERS.values(), *_OPEN_DOCUMENTS.values()})
_UNSUPPORTED: Final = frozenset(
    {"doc", "ppt", "rtf", "pages", "numbers", "key", "msg", "epub", "mobi", "djvu", "xps", "wpd"}
    | {"odg", "one", "ps", "tif", "tiff", "xls"}
)
_TEXTS: Final = {  # by suffix, or by media type
    **dict.fromkeys(("html", "htm", "xhtml", "text/html"), "html"),
    **dict.fromkeys(("eml", "mbox", "mht", "mhtml", "message/rfc822"), "mail"),
    **dict.fromkeys(("csv", "tsv", "text/csv", "text/tab-separated-values"), "csv"),
    **dict.fromkeys(("txt", "text", "md", "markdown", "rst", "org", "adoc", "tex"), "text"),
}
_MARKDOWN: Final = frozenset({"", "txt", "text", "md", "markdown", "mdx"})
_HTML: Final = re.compile(rb"<!doctype html|<html", re.IGNORECASE)
_MAIL: Final = re.compile(rb"\n(?:Received|Message-ID|MIME-Version): ", re.IGNORECASE)


def kind_of(file: IO[bytes], name: str, media_type: str) -> str:
    """Detect a file's type. docs/spec/reader.md lists the possible values."""
    start = file.read(_START_BYTES)
    suffix = _suffix(name)
    if start.startswith(b"%PDF-") or (suffix == "pdf" and (b"%PDF-" in start or not start)):
        return "pdf"
    if start.startswith(b"PK\3\4") and (kind := _zipped_kind(file)):
        return kind
    if start.startswith(_OLE) and suffix in ("xls", *_ZIPPED):
        return suffix
    named = _TEXTS.get(suffix) or _TEXTS.get(media_type.partition(";")[0])
    if start.startswith(b"{\\rtf") or not is_text(start) or start.startswith(b"%!PS"):
        if suffix in ("pdf", *_ZIPPED):
            return suffix  # its parser will report it as corrupt
        is_document = named or suffix in _UNSUPPORTED or start.startswith(b"{\\rtf")
        return "unsupported" if is_document else "other"
    if suffix in ("pdf", *_ZIPPED):  # most often the error page of a failed download
        return suffix
    if named:
        return named
    if _HTML.match(start.lstrip(b"\xef\xbb\xbf \t\r\n")):
        return "html"
    return "mail" if not suffix.isalpha() and _MAIL.search(start) else "text"


def _suffix(name: str) -> str:
    stem, _, suffix = name.rpartition("/")[2].rpartition(".")
    return suffix.lower() if stem else ""


def _zipped_kind(file: IO[bytes]) -> str:
    try:
        archive = zipfile.ZipFile(file)
        names = archive.namelist()
        if "mimetype" in names:
            with archive.open("mimetype") as part:
                kind = part.read(100).strip().rpartition(b".")[2].removesuffix(b"-template")
            return _OPEN_DOCUMENTS.get(kind, "")
    except Exception:  # a corrupt archive can raise anything
        return ""
    folders = {name.partition("/")[0] for name in names}
    found = (kind for folder, kind in _FOLDERS.items() if folder in folders)
    return next(found, "") if "[Content_Types].xml" in names else ""


def findings_in(
    file: IO[bytes], kind: str, name: str, depth: int = 0, *, page_url: str = ""
) -> Iterator[Finding]:
    """Yield a file's text sections and warnings. Parse errors become warnings."""
    return guarded(findings_of(_blocks(file, kind, name, depth, page_url)))


def rows_in(file: IO[bytes], kind: str, name: str, *, is_typed: bool) -> Iterator[Finding]:
    """Yield the rows of a spreadsheet or of delimited text, and warnings."""
    if kind in ("csv", "text"):
        blocks = _blocks(file, "csv", name, 0, "")
    elif kind in ("xls", "xlsx", "ods"):
        blocks = _office_blocks(file, kind, is_typed=is_typed)
    else:
        return iter([Remark("it is not a table", "save it as CSV or xlsx")])
    return guarded(rows_of(blocks, is_typed=is_typed))


def _blocks(file: IO[bytes], kind: str, name: str, depth: int, page_url: str) -> Iterator[Block]:
    """Yield a file's paragraphs, headings and tables, importing each parser on first use."""
    file.seek(0)
    if kind in ("other", "unsupported"):
        raise NotReadable("this kind of file is not read", "save it as PDF, docx or text")
    if kind == "pdf":  # only reached for email attachments
        from sandbox.reader.pdf import PdfFile

        pdf = PdfFile(file, has_ocr=False)
        yield from (finding for number in range(pdf.pages) for finding in pdf.read(number + 1))
    elif kind in ("xls", *_ZIPPED):
        yield from _office_blocks(file, kind)
    else:
        data = file.read(TEXT_BYTES_MAX)
        if file.read(1):
            data = data[: data.rfind(b"\n") // 2 * 2 + 2] if b"\n" in data else data
            why = f"only its first {TEXT_BYTES_MAX >> 20} MiB are read"
            yield Remark(why, "split it into smaller files")
        yield from _text_blocks(data, kind, name, depth, page_url)


def _office_blocks(file: IO[bytes], kind: str, *, is_typed: bool = False) -> Iterator[Block]:
    from sandbox.reader import excel, office, open_document, sheets

    file.seek(0)
    if kind == "xls":
        yield from sheets.binary_blocks(file, is_typed=is_typed)
        return
    if file.read(len(_OLE)) == _OLE:
        why = "it is encrypted, or older than its name"
        raise NotReadable(why, "save it again without a password")
    archive = office.Archive(file)
    readers = {"docx": office.docx_blocks, "pptx": office.pptx_blocks}
    if kind == "xlsx" and "xl/workbook.bin" in archive:
        archive.check_size()
        yield from sheets.binary_blocks(file, is_typed=is_typed)
    elif kind == "xlsx":
        yield from excel.xlsx_blocks(archive, is_typed=is_typed)
    elif kind in readers:
        yield from readers[kind](archive)
    else:
        yield from open_document.OpenDocument(archive, is_typed=is_typed).blocks(kind)
    yield from archive.remarks()


def _text_blocks(data: bytes, kind: str, name: str, depth: int, page_url: str) -> Iterator[Block]:
    if kind == "html":
        from sandbox.reader.webpage import html_blocks

        yield from html_blocks(data, page_url=page_url)
    elif kind == "mail":
        from sandbox.reader.mail import mail_blocks

        yield from mail_blocks(data, partial(_attached, depth + 1))
    else:
        text, doubts = decoded(data)
        yield from doubts
        if kind == "csv":
            yield from csv_blocks(text)
        elif _suffix(name) in _MARKDOWN and not is_card(text):
            from sandbox.reader.markdown import markdown_blocks

            yield from markdown_blocks(text)
        else:
            yield from text_blocks(text, _suffix(name))


def _attached(depth: int, data: bytes, name: str, media_type: str) -> Iterator[Finding]:
    if depth > DEPTH_MAX:
        return iter([Remark("it lies within too many mails", "save it as a file of its own")])
    file = io.BytesIO(data)
    return findings_in(file, kind_of(file, name, media_type), name, depth)
