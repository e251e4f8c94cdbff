"""Select the table entries that match a search string or fall within a period."""

import re
from collections import Counter
from itertools import pairwise

from akshi_assistant.files.cells import period_of
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.sheets import column_in
from akshi_assistant.files.tables.table import Entry, Table
from akshi_assistant.tools.base import NotCalled


def with_text(table: Table, entries: list[Entry], match: str) -> tuple[list[Entry], list[Entry]]:
    """Return the entries that match all terms in `match`, and the entries that almost do.

    A term matches whole cells if any cell equals it, so that "food" leaves out "pet food". Failing
    that, it matches whole words, so that "rent" leaves out "current". The second list has the
    entries that were left out in this way.
    """
    rows = [entry.cells for entry in entries]
    terms = re.split(r"(?i),| and ", match)
    if len(terms) > 1 and any(_searchable([match]) in _searchable(row) for row in rows):
        terms = [match]  # the separator is part of a name, as in "Smith and Sons"
    strict = set(range(len(rows)))  # the indexes of the rows that match all terms so far
    loose = set(strict)  # the same, but any substring counts as a match
    for term in filter(str.strip, terms):
        # A term is TEXT or COLUMN=TEXT, and TEXT may have alternatives joined by "or".
        name, *value = re.split(r"==?|:", term, maxsplit=1)
        column = column_in(table.header, name) if value else None
        if column is None and "=" in term:
            column = table.column(name, "the name before = in match")
        texts = [_searchable(row if column is None else [row[column]]) for row in rows]
        equal: set[int] = set()
        containing: set[int] = set()
        for option in folded(term if column is None else value[0]).split(" or "):
            whole = _searchable([option.strip(" \"'")])  # its tabs match only a whole cell
            found = {at for at, text in enumerate(texts) if whole.strip() in text}
            containing |= found
            word = re.compile(rf"(?<![a-z]){re.escape(whole.strip())}s?(?![a-z])")
            as_cell = {at for at in found if whole in texts[at]}
            # Use the strictest kind of match that finds any row.
            equal |= as_cell or {at for at in found if word.search(texts[at])} or found
        strict &= equal
        loose &= containing
    return [entries[at] for at in sorted(strict)], [entries[at] for at in sorted(loose - strict)]


def near_misses(
    table: Table, entries: list[Entry], matched: list[Entry], match: str
) -> tuple[list[Entry], list[Entry]]:
    """Return the entries that may have matched wrongly, and the entries that may have been missed.

    A wrong match has the search string in a different column than most matches, for example in a
    summary beside the data. A missed entry follows a match and is empty in that column, which is
    what a merged cell looks like in CSV.
    """
    text = re.split("[=:]", match)[-1].strip(" \"'")
    columns = {}  # the column in which each matched entry has the search string
    for entry in matched if text else ():
        before, found, _ = _searchable(entry.cells).partition(_searchable([text]))
        if found:
            columns[entry] = before.count("\t")  # the column of the first equal cell
    counts = Counter(columns.values())
    usual = max(sorted(counts), key=counts.__getitem__, default=len(table.header))
    if usual >= len(table.header):
        return [], []
    below: dict[Entry, None] = {}  # an ordered set
    for above, entry in pairwise(entries):
        if entry.cells[usual] and entry.cells[usual] == above.cells[usual]:
            below = {}  # this table repeats its values, so an empty cell is not a merged cell
            break
        if not entry.cells[usual] and (above in below or columns.get(above) == usual):
            below[entry] = None
    elsewhere = [entry for entry, column in columns.items() if column != usual]
    return elsewhere, [entry for entry in below if entry not in columns]


def within(table: Table, entries: list[Entry], text: str) -> list[Entry]:
    """Return the entries whose date is in the period `text`. Raises NotCalled."""
    if (period := period_of(text.strip())) is None:
        raise NotCalled(
            "period must be YYYY, YYYY-MM, YYYY-MM-DD, Q1 YYYY, or two of these joined by 'to'"
        )
    first, last = period
    days = list(map(table.day, entries))
    if first.startswith("????"):  # the period has no year, so take it from the table
        years = sorted({day[:4] for day in days if day and first[4:] <= day[4:7] <= last[4:]})
        if len(years) > 1:
            raise NotCalled(f"period needs a year, because the table has {', '.join(years)}")
        first, last = (end.replace("????", "".join(years)) for end in period)
    return [
        entry
        for entry, day in zip(entries, days, strict=True)
        if first <= day and day[: len(last)] <= last
    ]


def _searchable(row: list[str]) -> str:
    """Fold a row into one string, with tabs around each cell and without final periods."""
    return folded("\t".join(["", *row, ""])).replace(".\t", "\t")
