"""The user's options for reading an imported file."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from akshi_mesh.errors import UsageError

TYPES: Final = (
    "text",
    "integer",
    "number",
    "numeric",
    "boolean",
    "date",
    "datetime",
    "array",
    "object",
    "json",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportOptions:
    """The options of `records update-many`, with those that `--tidy` implies."""

    file: Path
    file_format: str | None = None
    encoding: str | None = None
    keep_quotes: bool = False
    sheet: str | None = None
    header_line: int | None = None
    id_column: str = "id"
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
    refuses_mixed_marks: bool = False
    skip_deleted: bool = False
    stock_takes: Sequence[str] = ()
    force: bool = False
    by: str | None = None
    idempotency_key: str | None = None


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
