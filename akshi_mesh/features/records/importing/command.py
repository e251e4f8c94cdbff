"""The command `records update-many`."""

import warnings
from contextlib import closing
from pathlib import Path
from typing import Annotated, Final, Literal

from akshi_mesh.cli import output
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records.importing.options import (
    TYPES,
    ImportOptions,
    parse_renames,
    parse_types,
)
from akshi_mesh.features.records.inputs import parse_by

_MARKS: Final = {None: "", "point": ".", "comma": ","}
Table = Annotated[
    Path, Argument("FILE", help="A .csv, .xlsx, .json or .jsonl file, or - for standard input.")
]
IdColumn = Annotated[str, Option("--id", metavar="NAME", help="The column with the IDs.")]
Types = Annotated[
    list[str] | None, Option("--type", metavar="COLUMN=TYPE", help=f"{', '.join(TYPES)}.")
]
Renames = Annotated[
    list[str] | None,
    Option("--rename", metavar="COLUMN=NAME", help="Store a column in another field. Repeatable."),
]
Skipped = Annotated[
    list[str] | None, Option("--skip-column", metavar="COLUMN", help="Leave it out. Repeatable.")
]
EmptyTexts = Annotated[
    list[str] | None,
    Option("--empty", metavar="TEXT", help="A text that means empty, such as n/a. Repeatable."),
]
StockTakes = Annotated[
    list[str] | None,
    Option("--stock-take", metavar="FIELD", help="Overwrite this counter or set. Repeatable."),
]
FileFormat = Annotated[
    Literal["jsonl", "csv", "xlsx"] | None, Option("--format", help="Default: by its extension.")
]
HeaderLine = Annotated[int | None, Option(min=1, help="The line or row with the column names.")]
DecimalMark = Annotated[
    Literal["point", "comma"] | None, Option(help="Default: as the cells show.")
]
DateOrder = Annotated[
    Literal["dmy", "mdy", "ymd"] | None, Option(help="Default: as the cells show.")
]
Tidy = Annotated[
    bool, Option(help="Turn on the next four options, and refuse mixed decimal marks.")
]


def update_many(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    file: Table,
    *,
    id_field: IdColumn = "id",
    tidy: Tidy = False,
    clean_ids: Annotated[bool, Option(help="Ignore stray spaces and a final .0 in IDs.")] = False,
    match_fields: Annotated[bool, Option(help="Use the journal's field names and types.")] = False,
    skip_totals: Annotated[bool, Option(help="Leave out total rows and footnotes.")] = False,
    skip_files: Annotated[bool, Option(help="Leave out the descriptions of files.")] = False,
    types: Types = None,
    renames: Renames = None,
    skipped: Skipped = None,
    empty_texts: EmptyTexts = None,
    decimal_mark: DecimalMark = None,
    date_order: DateOrder = None,
    file_format: FileFormat = None,
    sheet: Annotated[str | None, Option(metavar="NAME", help="The sheet of a workbook.")] = None,
    header_line: HeaderLine = None,
    encoding: Annotated[str | None, Option(metavar="NAME", help="Such as cp1252.")] = None,
    keep_quotes: Annotated[bool, Option(help="Treat double quotes in cells as text.")] = False,
    unescape: Annotated[bool, Option(help="Remove the apostrophes that `export` adds.")] = False,
    skip_deleted: Annotated[bool, Option(help="Leave out the rows of deleted records.")] = False,
    stock_takes: StockTakes = None,
    force: Annotated[
        bool, Option(help="Write every field, to resolve a conflict or undo a delete.")
    ] = False,
    by: Annotated[str | None, Option(metavar="NAME", help="The user to show in histories.")] = None,
    idempotency_key: Annotated[
        str | None, Option(metavar="KEY", help="Write only once, if this is repeated.")
    ] = None,
) -> None:
    """Write one record for each row of a spreadsheet or JSON file.

    CSV cells are text unless --type names their column, and an empty cell clears its field. The
    whole file is checked first, and then written in order, up to 500 records per transaction.
    Importing again overwrites newer edits, except in counters and sets.

    Example: akshi-node records update-many orders orders.csv --tidy --type hours=number
    """
    options = ImportOptions(
        file=file,
        file_format=file_format,
        encoding=encoding,
        keep_quotes=keep_quotes,
        sheet=sheet,
        header_line=header_line,
        id_column=id_field,
        types=parse_types(types or ()),
        renames=parse_renames(renames or ()),
        skipped_columns=skipped or (),
        empty_texts=[text.strip() for text in empty_texts or ()],
        decimal_mark=_MARKS[decimal_mark],
        date_order=date_order or "",
        unescape=unescape,
        clean_ids=tidy or clean_ids,
        match_fields=tidy or match_fields,
        skip_totals=tidy or skip_totals,
        skip_files=tidy or skip_files,
        refuses_mixed_marks=tidy,
        skip_deleted=skip_deleted,
        stock_takes=stock_takes or (),
        force=force,
        by=parse_by(by).get("by"),
        idempotency_key=idempotency_key,
    )
    _import(session, journal, options)


def _import(session: Session, journal: str, options: ImportOptions) -> None:
    import apsw

    from akshi_mesh.features.records.importing.checking import check_file
    from akshi_mesh.features.records.importing.staging import Staging
    from akshi_mesh.features.records.importing.writing import ImportWriter

    with (
        closing(Staging()) as staging,
        warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as warned,
        NotePrinter().printing_logged(),
    ):
        try:
            checked = check_file(session, journal, options, staging)
        except (apsw.FullError, apsw.IOError, apsw.CantOpenError, OSError) as failure:
            why = f"could not copy the input to a temporary file: {failure}; nothing was written"
            raise UsageError(why, hint="set TMPDIR to a directory with more space") from failure
        writer = ImportWriter(session.node(), journal, options, staging, checked)
        writer.check()
        writer.write()
    written = output.plural(writer.written, "record")
    counts = {"journal": journal, "written": writer.written, "unchanged": writer.unchanged}
    session.answer(counts, text=f"{journal}: {written} written, {writer.unchanged} unchanged")
    node_notes = dict.fromkeys(str(warning.message) for warning in warned)
    for note in (*node_notes, *checked.findings.notes(), *checked.type_notes):
        output.note(note)
