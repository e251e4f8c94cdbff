"""Total a column of a table exactly, and say which rows were left out or are in doubt.

Start with `total` in `totals.py`. The modules are:

    totals.py      answers a question about a file, table by table
    sheets.py      reads the rows of a file
    layout.py      finds the tables in those rows, and their headers
    quotes.py      quotes rows in results and refusals
    table.py       turns rows into entries, each with an amount and a date
    report.py      writes the answer for one table, using the modules below
    summaries.py   finds the entries that are totals or balances
    matching.py    selects the entries that the question asks for
    currencies.py  finds the column that gives each amount's currency
    directions.py  finds the column that says whether money came in or went out
"""

from akshi_assistant.files.tables.report import GROUPS_MAX, Question
from akshi_assistant.files.tables.sheets import CHARS_MAX, ROWS_MAX
from akshi_assistant.files.tables.totals import total

__all__ = ["CHARS_MAX", "GROUPS_MAX", "ROWS_MAX", "Question", "total"]
