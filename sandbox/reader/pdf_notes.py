"""Extract form field values and annotations from PDF pages."""

import ctypes
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from pypdfium2 import raw

from sandbox.reader.outline import Remark, one_line

_LABEL_POINTS: Final = 250  # how far a label may reach from its field
_SILENT: Final = (raw.FPDF_ANNOT_LINK, raw.FPDF_ANNOT_POPUP)  # a popup repeats its parent
_DRAWN: Final = (raw.FPDF_ANNOT_FREETEXT, raw.FPDF_ANNOT_STAMP, raw.FPDF_ANNOT_WATERMARK)
_TICKED: Final = (raw.FPDF_FORMFIELD_CHECKBOX, raw.FPDF_FORMFIELD_RADIOBUTTON)
Box = tuple[float, float, float, float]  # left, bottom, right, top


def notes_on(page: Any, letters: Any, form: Any) -> Iterator[str | Remark]:
    """Yield a PDF page's filled form fields and annotations as text, and warn of attachments."""
    with _annotations(page) as annotations:
        fields = [_box_of(annot) for kind, annot in annotations if kind == raw.FPDF_ANNOT_WIDGET]
        for kind, annot in annotations:
            if kind == raw.FPDF_ANNOT_WIDGET:
                yield from _field(annot, form, partial(_label, letters, _box_of(annot), fields))
            elif kind == raw.FPDF_ANNOT_FILEATTACHMENT:
                yield Remark("a file attached to it is not read", "save it as a file of its own")
            elif text := _entry(annot, b"Contents"):
                label = _label(letters, _box_of(annot), []) if kind in _DRAWN else ""
                yield f"{label or 'Note'}: {text}"


def has_drawn_notes(page: Any) -> bool:
    """Return whether a PDF page has an annotation whose text is drawn but cannot be extracted.

    This applies to stamps, watermarks and free-text annotations that have no `Contents` entry.
    """
    with _annotations(page) as annotations:
        return any(kind in _DRAWN and not _entry(annot, b"Contents") for kind, annot in annotations)


@contextmanager
def _annotations(page: Any) -> Iterator[list[tuple[int, Any]]]:
    handles = [raw.FPDFPage_GetAnnot(page, at) for at in range(raw.FPDFPage_GetAnnotCount(page))]
    try:
        found = [(raw.FPDFAnnot_GetSubtype(handle), handle) for handle in handles if handle]
        yield [(kind, handle) for kind, handle in found if kind not in _SILENT]
    finally:
        for handle in handles:
            raw.FPDFPage_CloseAnnot(handle)


def _field(field: Any, form: Any, label: Callable[..., str]) -> Iterator[str]:
    """Yield a PDF form field's label and value as a line of text, unless the field is empty.

    If PDFium's `form` handle is missing, only the annotation's own name and value are used.
    """
    kind = raw.FPDF_FORMFIELD_UNKNOWN
    name = _entry(field, b"T")
    value = _entry(field, b"V")
    if form:
        kind = raw.FPDFAnnot_GetFormFieldType(form, field)
        name = _text(raw.FPDFAnnot_GetFormFieldAlternateName, form, field) or name
        name = name or _text(raw.FPDFAnnot_GetFormFieldName, form, field)
        value = _text(raw.FPDFAnnot_GetFormFieldValue, form, field) or value
        options = range(raw.FPDFAnnot_GetOptionCount(form, field))
        chosen = [at for at in options if raw.FPDFAnnot_IsOptionSelected(form, field, at)]
        shown = (_text(raw.FPDFAnnot_GetOptionLabel, form, field, at) for at in chosen)
        value = ", ".join(shown) or value
    if kind in _TICKED:
        mark = "[x]" if raw.FPDFAnnot_IsChecked(form, field) else "[ ]"
        yield f"{mark} {_named(label(is_behind=True) or label(), name)}"
    elif value.strip():
        yield f"{_named(label(), name)}: {value}"


def _named(label: str, name: str) -> str:
    return f"{label} ({name})" if label and name.lower() not in label.lower() else label or name


def _label(letters: Any, box: Box, fields: list[Box], *, is_behind: bool = False) -> str:
    """Return the text that labels the PDF form field at `box`.

    This is the text to its left (to its right if `is_behind`), up to the nearest of `fields`.
    """
    left, bottom, right, top = box
    beside = [field for field in fields if field[1] < (bottom + top) / 2 < field[3]]
    if is_behind:
        end = min([right + _LABEL_POINTS, *(field[0] for field in beside if field[0] >= right)])
        left = right
        right = end
    else:
        start = max([left - _LABEL_POINTS, *(field[2] for field in beside if field[2] <= left)])
        left, right = start, left
    return one_line(letters.get_text_bounded(left, bottom, right, top)).rstrip(": ")[-100:]


def _box_of(annotation: Any) -> Box:
    box = raw.FS_RECTF()
    raw.FPDFAnnot_GetRect(annotation, box)
    left, right = sorted((box.left, box.right))
    bottom, top = sorted((box.bottom, box.top))
    return left, bottom, right, top


def _entry(annotation: Any, key: bytes) -> str:
    return _text(raw.FPDFAnnot_GetStringValue, annotation, key)


def _text(function: Callable[..., int], *arguments: Any) -> str:
    """Call a PDFium function that fills a UTF-16 buffer, and return the string."""
    size = function(*arguments, None, 0)
    buffer = ctypes.create_string_buffer(max(size, 2))
    function(*arguments, ctypes.cast(buffer, ctypes.POINTER(raw.FPDF_WCHAR)), size)
    return buffer.raw[:-2].decode("utf-16-le", "replace")
