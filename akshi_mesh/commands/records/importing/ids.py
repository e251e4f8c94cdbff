"""Find the record that a row's ID means, and refuse duplicates."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from akshi_mesh.commands.records.importing.findings import ImportFindings, quoted, quoted_all
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.saved_forms import SCIENTIFIC
from akshi_mesh.commands.records.importing.staging import Staging
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.clean_ids import clean_id
from sync.records.changes import check_id

_FRACTION: Final = re.compile(r"-?[0-9]+\.[0-9]+")
_EXACT_MAX: Final = 2**53
_ID_HINT: Final = "give each row an ID, or name another column with --id"


def _joined(parts: Iterable[str]) -> str:
    """Join the parts of an ID. The escapes keep "a/b" and "c" apart from "a" and "b/c"."""
    return "/".join(part.replace("%", "%25").replace("/", "%2F") for part in parts)


class IdReader:
    """Pass all IDs to `observe`, and then each one to `read`, `choose` and `claim`.

    An ID has one part for each `--id`. `padded_widths` are the lengths of the journal's IDs that
    are numbers with leading zeros.
    """

    def __init__(
        self,
        staging: Staging,
        options: ImportOptions,
        findings: ImportFindings,
        padded_widths: Sequence[int],
    ) -> None:
        self._staging = staging
        self._options = options
        self._findings = findings
        self._padded_widths = padded_widths if options.is_tidy else ()
        self._has_fractions = False  # then 1.0 is a section or a version, like 1.1

    def observe(self, parts: Sequence[object]) -> None:
        for part in parts:
            text = part.strip() if isinstance(part, str) else ""
            if "." in text and _FRACTION.fullmatch(text):
                self._has_fractions |= not text.endswith(".0")
            elif text[:1] == "0" and text[1:].isdigit():
                self._padded_widths = ()  # the file has kept its zeros

    def read(self, parts: Sequence[object]) -> str:
        """Return the ID that a row names. Raises UsageError or JournalError."""
        texts = list(map(self._text, parts, self._options.id_columns, strict=False))
        text = texts[0]
        if len(texts) > 1:
            text = _joined(map(self._key, texts) if self._options.clean_ids else texts)
        if not self._options.clean_ids:
            return check_id(text)
        stored = self._stored_ids(text, check_id(self._key(text)))
        if len(stored) > 1:
            why = f"the ID {quoted(text)} could be any of the records {quoted_all(stored)}"
            raise UsageError(why, hint="delete all but one of them")
        return stored[0]

    def as_written(self, parts: Sequence[object]) -> str:
        """Return an ID of several parts without cleaning them, or "" if it has only one."""
        return (
            _joined(map(self._text, parts, self._options.id_columns, strict=False))
            if len(parts) > 1
            else ""
        )

    def _text(self, part: object, column: str) -> str:
        if type(part) is float and part.is_integer() and abs(part) < _EXACT_MAX:
            part = int(part)
        if part is None or part == "":
            raise UsageError(f"the ID in {column!r} is empty", hint=_ID_HINT)
        if type(part) not in {str, int}:
            raise UsageError(f"expected text or an integer in {column!r}", hint=_ID_HINT)
        return str(part)

    def _key(self, text: str) -> str:
        return clean_id(text, keeps_fraction=self._has_fractions)

    def with_zeros(self, record_id: str) -> list[str]:
        """Return the IDs that a spreadsheet would have saved as this one."""
        widths = self._padded_widths if record_id.isdigit() else ()
        return [record_id.zfill(width) for width in widths if width > len(record_id)]

    def choose(self, line: int, record_id: str, bare: str, known: Mapping[str, object]) -> str:
        """Return the record to write, given those that exist. Raises UsageError.

        `bare` is the number behind a workbook's code such as INV-0042, or empty.
        """
        if record_id in known:
            return record_id
        if bare in known:
            note = f"the ID {quoted(record_id)} updates the record {quoted(bare)}"
            self._findings.add_note(line, "bare ID", note)
            return bare
        if "+" in record_id and any(map(SCIENTIFIC.fullmatch, record_id.strip().split("/"))):
            why = f"a spreadsheet may have rounded the ID {quoted(record_id)}"
            if self._options.is_tidy:
                hint = "format its column as text, and enter it again; if it is right, add --exact"
                raise UsageError(why, hint=hint)
            self._findings.add_note(line, "rounded ID", f"{why}; format its column as text")
        return record_id

    def claim(self, number: int, line: int, record_id: str) -> bool:
        """Return whether to write the staged row `number`. Raises UsageError for a duplicate."""
        key = record_id if self._options.clean_ids else self._key(record_id)
        if (earlier := self._staging.see_id(key, record_id, number)) is not None:
            first_line, is_repeat = self._staging.compare_rows(earlier, number)
            first = self._findings.place(first_line)
            if is_repeat and self._options.skip_repeats:
                self._findings.add_note(line, "repeat", f"skipped a repetition of {first}")
                return False
            hint = "correct one of the rows, or name further columns of the ID with --id"
            if is_repeat:
                hint = "if a repeated row is not a second record, add --skip-repeats"
            elif self._options.is_tidy:
                hint += "; --exact tells apart IDs that differ only in spaces or a final .0"
            raise UsageError(f"the ID {record_id!r} occurs a second time, after {first}", hint=hint)
        if not self._options.clean_ids:
            self._note_alike(line, record_id, key)
        return True

    def _note_alike(self, line: int, text: str, key: str) -> None:
        others = (self._staging.seen_alike(key, text), self._stored_ids(text, key)[0])
        if alike := next((other for other in others if other not in {None, text}), None):
            note = f"the ID {quoted(text)} is a different record than {quoted(alike)}"
            self._findings.add_note(line, "unclean ID", f"{note}; --clean-ids makes them one")

    def _stored_ids(self, text: str, key: str) -> list[str]:
        """Return the records of the journal that an ID may mean, or else the ID of a new one."""
        unclean = self._staging.unclean(key, text)
        if self._has_fractions:
            unclean = {
                stored: has_twin
                for stored, has_twin in (
                    unclean | self._staging.unclean(clean_id(key), text)
                ).items()
                if clean_id(stored, keeps_fraction=True) == key
            }
        if text in unclean:
            return [text]
        return [key] if not unclean or any(unclean.values()) else list(unclean)
