"""Find the record that a row's ID means, and refuse duplicates."""

import re
from typing import Final

from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.clean_ids import clean_id
from akshi_mesh.features.records.importing.findings import ImportFindings, quoted, quoted_all
from akshi_mesh.features.records.importing.options import ImportOptions
from akshi_mesh.features.records.importing.staging import Staging
from sync.records.changes import check_id

_FRACTION: Final = re.compile(r"-?[0-9]+\.[0-9]+")
_ROUNDED: Final = re.compile(r"[0-9](?:[.,][0-9]+)?[eE]\+[0-9]{2}")
_EXACT_MAX: Final = 2**53


class IdReader:
    """Pass all IDs to `observe`, and then each one to `read`."""

    def __init__(self, staging: Staging, options: ImportOptions, findings: ImportFindings) -> None:
        self._staging = staging
        self._options = options
        self._findings = findings
        self._has_fractions = False  # then 1.0 is a section or a version, like 1.1

    def observe(self, given: object) -> None:
        if isinstance(given, str) and _FRACTION.fullmatch(given.strip()):
            self._has_fractions |= not given.strip().endswith(".0")

    def read(self, line: int, given: object) -> str:
        """Return the ID to write. Raises UsageError or JournalError."""
        if type(given) is float and given.is_integer() and abs(given) < _EXACT_MAX:
            given = int(given)
        if type(given) not in {str, int}:
            why = f"expected text or an integer in {self._options.id_column!r}"
            raise UsageError(why, hint="give each row an ID, or name another column with --id")
        text = str(given)
        key = clean_id(text, keeps_fraction=self._has_fractions)
        is_cleaned = self._options.clean_ids
        check_id(key if is_cleaned else text)
        earlier = self._staging.see_id(key, text, line)
        if earlier and (is_cleaned or text in earlier):
            first = self._findings.place(earlier.get(text, min(earlier.values())))
            raise UsageError(f"the ID {text!r} occurs a second time, after {first}")
        if _ROUNDED.fullmatch(key):
            note = (
                f"a spreadsheet may have rounded the ID {quoted(text)}; format its column as text"
            )
            self._findings.add_note(line, "rounded ID", note)
        stored = self._stored_ids(text, key)
        if is_cleaned:
            if len(stored) > 1:
                why = f"the ID {quoted(text)} could be any of the records {quoted_all(stored)}"
                raise UsageError(why, hint="delete all but one of them")
            return stored[0]
        if alike := next(iter(earlier), None) or (stored[0] if stored[0] != text else None):
            note = f"the ID {quoted(text)} is a different record than {quoted(alike)}"
            self._findings.add_note(line, "unclean ID", f"{note}; --clean-ids makes them one")
        return text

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
