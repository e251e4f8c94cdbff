"""Answer a question about a file, with one report for each of its tables."""

from decimal import localcontext

from akshi_assistant.errors import NotCalled
from akshi_assistant.files.tables import layout, quotes, sheets
from akshi_assistant.files.tables.report import Question, report
from akshi_assistant.files.tables.table import Table
from akshi_values import Json

_DIGITS = 300  # more than any sum of cells has, so that nothing is rounded
_SAMPLE_TABLES = 5
_SAMPLE_ROWS = 4  # including the header


def total(file: str | Json, question: Question) -> str:
    """Return the total of each table that has the question's column, as text for the model.

    `file` is a path or a file part. If the question names no column, the result has the first rows
    instead, so that the model can choose one.

    Raises:
        NotCalled: The file is too large or incomplete, or no table can answer the question.
        Fault: The file cannot be read.
    """
    rows_by_sheet, warnings = sheets.read(file)
    tables = layout.tables_in(rows_by_sheet)
    if not question.column.strip():
        return f"The columns and first rows:\n{_first_rows(tables)}"
    lines = []
    problems = []
    has_total = False
    for name, rows in tables.items():
        start = layout.header_in(rows, question.column)
        if start is None:
            continue
        if len(tables) > 1:
            lines.append(f"{name}:")
        try:
            with localcontext(prec=_DIGITS):
                table = Table(rows[start], rows[start + 1 :], question.column)
                lines += report(table, question)
            has_total = True
        except NotCalled as problem:  # one table may fail, such as a summary without dates
            problems.append(problem)
            lines.append(f"It has no total, because {problem}")
    if has_total:
        return "\n".join([*warnings, *lines])
    if problems:
        raise problems[0]
    raise quotes.problem("column must name exactly one of these columns", _first_rows(tables))


def _first_rows(tables: dict[str, list[layout.Row]]) -> str:
    """Quote the start of each table: from its header, or from the top if it has none."""
    samples = []
    for rows in list(tables.values())[:_SAMPLE_TABLES]:
        start = layout.header_in(rows) or 0
        samples.append(quotes.shown(row.cells for row in rows[start : start + _SAMPLE_ROWS]))
    return "\n\n".join(samples)
