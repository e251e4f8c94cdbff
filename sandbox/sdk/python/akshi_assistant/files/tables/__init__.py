"""Total a column of a table exactly, and say which rows were left out or are in doubt.

Start with `report.py`, which combines the other modules:

    sheets.py     reads a file, and finds its tables and headers
    table.py      turns rows into entries, each with an amount and a date
    summaries.py  finds the entries that are totals or balances
    matching.py   selects the entries that the question asks for
    splits.py     finds the currencies and directions that must not be added together
"""

# ruff: noqa: F401  # some names are imported only because earlier releases had them here
from decimal import localcontext

from akshi_assistant.files import cells
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables import sheets
from akshi_assistant.files.tables.report import GROUPS_MAX, Question, report
from akshi_assistant.files.tables.sheets import CHARS_MAX, ROWS_MAX
from akshi_assistant.files.tables.table import Table
from akshi_assistant.tools.base import NotCalled
from akshi_attachments import marked
from akshi_values import Json

Rows = list[list[str]]
_DIGITS = 300  # more than any sum of cells has, so that nothing is rounded
_SAMPLE_TABLES = 5
_SAMPLE_ROWS = 4  # including the header


def total(file: str | Json, question: Question) -> str:
    """Return the total of each table that has the column. Raises NotCalled if there is none.

    If the question names no column, return the first rows instead, so that the model can choose.
    """
    tables, warnings = sheets.read(file)
    if not question.column.strip():
        return f"The columns and first rows:\n{_first_rows(tables)}"
    lines = []
    problems = []
    has_total = False
    for name, rows in tables.items():
        if (start := sheets.header_in(rows, question.column)) is None:
            continue
        lines += [f"{name}:"] if len(tables) > 1 else []
        try:
            with localcontext(prec=_DIGITS):
                lines += report(Table(rows[start], rows[start + 1 :], question.column), question)
            has_total = True
        except NotCalled as problem:  # one table may fail, such as a summary without dates
            problems.append(problem)
            lines.append(f"It has no total, because {problem}")
    if has_total:
        return "\n".join([*warnings, *lines])
    why = "column must name exactly one of these columns"
    raise problems[0] if problems else sheets.problem(why, _first_rows(tables))


def _first_rows(tables: dict[str, list[sheets.Row]]) -> str:
    samples = []
    for rows in list(tables.values())[:_SAMPLE_TABLES]:
        start = sheets.header_in(rows, "") or 0
        samples.append(sheets.shown(row.cells for row in rows[start : start + _SAMPLE_ROWS]))
    return "\n\n".join(samples)
