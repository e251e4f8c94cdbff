"""The user's options for reading an imported file."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from akshi_mesh.errors import UsageError

TYPES: Final = (
    "text",
    "integer",
    "number",
    "numeric",
    "decimal",
    "boolean",
    "date",
    "datetime",
    "array",
    "object",
    "json",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The options of `records update-many`, with those that `--tidy` implies.

    `is_tidy` means that the file is a table which a person or a spreadsheet may have edited.
    """

    file: Path
    file_format: str | None = None
    encoding: str | None = None
    keep_quotes: bool | None = None
    sheet: str | None = None
    header_line: int | None = None
    id_columns: Sequence[str] = ("id",)
    types: Mapping[str, str] = field(default_factory=dict)
    renames: Mapping[str, str] = field(default_factory=dict)
    skipped_columns: Sequence[str] = ()
    empty_texts: Sequence[str] = ()
    decimal_mark: str = ""
    date_order: str = ""
    unescape: bool = False
    clean_ids: bool = False
    match_fields: bool = False
    skip_totals: bool = False
    skip_files: bool = False
    skip_repeats: bool = False
    exact: bool = False
    is_tidy: bool = False
    overwrite: bool = False
    skip_deleted: bool = False
    stock_takes: Sequence[str] = ()
    force: bool = False
    by: str | None = None
    idempotency_key: str | None = None

    def for_table(self) -> Self:
        """Return the options with the defaults of CSV and workbooks. An export's IDs are exact."""
        if self.exact:
            return self
        clean_ids = self.clean_ids or not self.unescape
        return replace(self, is_tidy=True, match_fields=True, clean_ids=clean_ids)


def parse_types(words: Sequence[str]) -> dict[str, str]:
    types = dict(word.rpartition("=")[::2] for word in words)
    if not set(types.values()) <= set(TYPES):
        raise UsageError(f"--type takes COLUMN=TYPE, where TYPE is one of {', '.join(TYPES)}")
    return types


def parse_renames(words: Sequence[str]) -> dict[str, str]:
    for word in words:
        if "=" not in word or word.endswith("="):
            raise UsageError(f"invalid --rename {word[:60]!r}: expected COLUMN=NAME")
    return dict(word.rpartition("=")[::2] for word in words)
