"""Total a column of a table exactly, and say which rows were left out or are in doubt.

`sheets` reads a file and finds its tables, and `table` turns rows into entries. Among those,
`summaries` finds the totals and balances, `matching` finds the rows that were asked for, and
`splits` finds what must not be added together. Start with `report`, which combines these steps.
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


def total(file: str | Json, question: Question) -> str:
    """Return the total of each table that has the column. Raises NotCalled if there is none.

    If the column is empty, return the first rows instead.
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
        except NotCalled as problem:  # a summary beside the data has no dates, for example
            problems.append(problem)
            lines.append(f"It has no total, because {problem}")
    if has_total:
        return "\n".join([*warnings, *lines])
    why = "column must name exactly one of these columns"
    raise problems[0] if problems else sheets.problem(why, _first_rows(tables))


def _first_rows(tables: dict[str, list[sheets.Row]]) -> str:
    samples = []
    for rows in list(tables.values())[:5]:
        start = sheets.header_in(rows, "") or 0
        samples.append(sheets.shown(row.cells for row in rows[start : start + 4]))
    return "\n\n".join(samples)
