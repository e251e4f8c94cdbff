"""The command `records update-many`."""

from contextlib import closing
from pathlib import Path
from typing import Annotated, Final, Literal

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.records.importing.options import (
    TYPES,
    ImportOptions,
    parse_renames,
    parse_types,
)
from akshi_mesh.commands.records.inputs import parse_by
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import human

_MARKS: Final = {None: "", "point": ".", "comma": ","}
Table = Annotated[
    Path, Argument("FILE", help="A .csv, .xlsx, .json or .jsonl file, or - for standard input.")
]
IdColumns = Annotated[
    list[str] | None,
    Option("--id", metavar="NAME", help="The column with the IDs. Repeatable. Default: id."),
]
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
    bool | None,
    Option(
        "--tidy/--exact",
        help="Turn on the next four options, or store a table as it is written. Default: tidy a "
        "table, but refuse a doubtful total.",
    ),
]
Overwrite = Annotated[
    bool, Option(help="Write a changed or doubtful cell over an edit of its field.")
]
KeepQuotes = Annotated[
    bool | None,
    Option("--keep-quotes/--no-keep-quotes", help="Treat double quotes in cells as text."),
]
Sheet = Annotated[str | None, Option(metavar="NAME", help="The sheet of a workbook.")]
Force = Annotated[bool, Option(help="Write every field, to resolve a conflict or undo a delete.")]
Key = Annotated[str | None, Option(metavar="KEY", help="Write only once, if this is repeated.")]


def update_many(
    session: Session,
    journal: Annotated[str, Argument("JOURNAL")],
    file: Table,
    *,
    id_fields: IdColumns = None,
    overwrite: Overwrite = False,
    tidy: Tidy = None,
    clean_ids: Annotated[bool, Option(help="Ignore stray spaces and a final .0 in IDs.")] = False,
    match_fields: Annotated[bool, Option(help="Use the journal's field names and types.")] = False,
    skip_totals: Annotated[bool, Option(help="Leave out all rows called Total.")] = False,
    skip_files: Annotated[bool, Option(help="Leave out the descriptions of files.")] = False,
    skip_repeats: Annotated[bool, Option(help="Leave out exact repetitions of a row.")] = False,
    types: Types = None,
    renames: Renames = None,
    skipped: Skipped = None,
    empty_texts: EmptyTexts = None,
    decimal_mark: DecimalMark = None,
    date_order: DateOrder = None,
    file_format: FileFormat = None,
    sheet: Sheet = None,
    header_line: HeaderLine = None,
    encoding: Annotated[str | None, Option(metavar="NAME", help="Such as cp1252.")] = None,
    keep_quotes: KeepQuotes = None,
    unescape: Annotated[bool, Option(help="The file is from `export`; keep its IDs.")] = False,
    skip_deleted: Annotated[bool, Option(help="Leave out the rows of deleted records.")] = False,
    stock_takes: StockTakes = None,
    force: Force = False,
    by: Annotated[str | None, Option(metavar="NAME", help="The user to show in histories.")] = None,
    idempotency_key: Key = None,
) -> None:
    """Write one record for each row of a spreadsheet or JSON file.

    A CSV cell gets the type that --type names, or else that of its field, or else is text. An empty
    cell clears its field. The whole file is checked first, and then written in order, up to 500
    records per transaction. Importing again keeps the edits that were made since. Of an export,
    only the cells that were edited in the file are written.

    Example: akshi-node records update-many orders orders.csv --type hours=number
    """
    options = ImportOptions(
        file=file,
        file_format=file_format,
        encoding=encoding,
        keep_quotes=keep_quotes,
        sheet=sheet,
        header_line=header_line,
        id_columns=id_fields or ("id",),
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
        skip_repeats=skip_repeats,
        exact=tidy is False,
        overwrite=overwrite,
        skip_deleted=skip_deleted,
        stock_takes=stock_takes or (),
        force=force,
        by=parse_by(by),
        idempotency_key=idempotency_key,
    )
    _import(session, journal, options)


def _import(session: Session, journal: str, options: ImportOptions) -> None:
    import apsw

    from akshi_mesh.commands.records.importing.checking import check_file
    from akshi_mesh.commands.records.importing.staging import Staging
    from akshi_mesh.commands.records.importing.writing import ImportWriter

    with closing(Staging()) as staging:
        try:
            checked = check_file(session, journal, options, staging)
        except (apsw.FullError, apsw.IOError, apsw.CantOpenError, OSError) as failure:
            why = f"could not copy the input to a temporary file: {failure}; nothing was written"
            raise UsageError(why, hint="set TMPDIR to a directory with more space") from failure
        writer = ImportWriter(session.node(), journal, options, staging, checked)
        writer.check()
        writer.write()
    written = human.plural(writer.written, "record")
    counts = {"journal": journal, "written": writer.written, "unchanged": writer.unchanged}
    session.answer(counts, text=f"{journal}: {written} written, {writer.unchanged} unchanged")
    for note in (*checked.findings.notes(), *checked.type_notes):
        output.note(note)
