"""Total a column of a table exactly, and say which rows were left out or are in doubt.

Start with `total` in `totals.py`. The modules are:

    totals.py     answers a question about a file, table by table
    sheets.py     reads the rows of a file
    layout.py     finds the tables in those rows, and their headers
    quotes.py     quotes rows in results and refusals
    table.py      turns rows into entries, each with an amount and a date
    report.py     writes the answer for one table, using the three modules below
    summaries.py  finds the entries that are totals or balances
    matching.py   selects the entries that the question asks for
    splits.py     finds the currencies and directions that must not be added together

The attribute `report` of this package is the function, which shadows the module of the same name.
Both names are public, so neither can change. To use the module's other names, write
`from akshi_assistant.files.tables.report import ...`.
"""

from decimal import localcontext

from akshi_assistant.files import cells
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables import matching, sheets, splits, summaries, table
from akshi_assistant.files.tables.report import GROUPS_MAX, Question, report
from akshi_assistant.files.tables.sheets import CHARS_MAX, ROWS_MAX
from akshi_assistant.files.tables.table import Table
from akshi_assistant.files.tables.totals import total
from akshi_assistant.tools.base import NotCalled
from akshi_attachments import marked
from akshi_values import Json

__all__ = ["Question", "matching", "sheets", "splits", "summaries", "table", "total"]

# The SDK does not use these names here, but agents written for earlier releases may import them.
Rows = list[list[str]]
__all__ += [
    "CHARS_MAX",
    "GROUPS_MAX",
    "ROWS_MAX",
    "Json",
    "NotCalled",
    "Rows",
    "Table",
    "cells",
    "folded",
    "localcontext",
    "marked",
    "report",
]
