"""Select the table entries that match a search string or fall within a period."""

import re
from collections import Counter
from itertools import pairwise
from typing import NamedTuple

from akshi_assistant.errors import NotCalled
from akshi_assistant.files.cells import NO_YEAR, period_of
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.layout import column_in
from akshi_assistant.files.tables.table import Entry, Table

_NOT_IN_NUMBER = r"(?!(?<=\d)\d)"  # any position except between two digits


def with_text(table: Table, entries: list[Entry], match: str) -> tuple[list[Entry], list[Entry]]:
    """Return the entries that match all terms in `match`, and the entries that almost do.

    Terms are separated by "," or "and". Each is TEXT or COLUMN=TEXT, and TEXT may have alternatives
    joined by "or". An empty `match` matches every entry.

    A term matches whole cells if any cell equals it, so that "food" leaves out "pet food". Failing
    that, it matches whole words and numbers, so that "rent" leaves out "current". Failing that too,
    it matches any substring. The second list has the entries that were left out in this way.

    Raises:
        NotCalled: COLUMN does not name exactly one column.
    """
    rows = [entry.cells for entry in entries]
    terms = re.split(r"(?i),| and ", match)
    if len(terms) > 1 and any(_searchable([match]) in _searchable(row) for row in rows):
        terms = [match]  # the separator is part of a name, as in "Smith and Sons"
    strict = set(range(len(rows)))  # the indexes of the rows that match all terms so far
    loose = set(strict)  # the same, but any substring counts as a match
    for term in filter(str.strip, terms):
        column, wanted = _parse_term(table, term)
        texts = [_searchable(row if column is None else [row[column]]) for row in rows]
        results = [_search(texts, alternative) for alternative in folded(wanted).split(" or ")]
        strict &= {at for hits in results for at in hits.strict}
        loose &= {at for hits in results for at in hits.loose}
    return [entries[at] for at in sorted(strict)], [entries[at] for at in sorted(loose - strict)]


def _parse_term(table: Table, term: str) -> tuple[int | None, str]:
    """Return the column to search, or None for all columns, and the text to search for."""
    name, *value = re.split(r"==?|:", term, maxsplit=1)
    if "=" in term:
        return table.column(name, "the name before = in match"), value[0]
    # A colon may also be part of the text, so it is a separator only after a column's name.
    if value and (column := column_in(table.header, name)) is not None:
        return column, value[0]
    return None, term


class _Hits(NamedTuple):
    """The indexes of the texts that match one search string."""

    strict: set[int]  # under the strictest rule that has any match
    loose: set[int]  # as a substring


def _search(texts: list[str], wanted: str) -> _Hits:
    """Search `texts`, which are from `_searchable`. A word also matches its plural with "s"."""
    cell = _searchable([wanted.strip(" \"'")])  # its tabs match only a whole cell
    substring = cell.strip()
    whole = f"{_NOT_IN_NUMBER}{re.escape(substring)}{_NOT_IN_NUMBER}"
    word = re.compile(rf"(?<![a-z]){whole}s?(?![a-z])")
    found = {at for at, text in enumerate(texts) if substring in text}
    as_cell = {at for at in found if cell in texts[at]}
    strictest = as_cell or {at for at in found if word.search(texts[at])} or found
    return _Hits(strict=strictest, loose=found)


def near_misses(
    table: Table, entries: list[Entry], matched: list[Entry], match: str
) -> tuple[list[Entry], list[Entry]]:
    """Return the entries that may have matched wrongly, and the entries that may have been missed.

    A wrong match has the search string in a different column than most matches, for example in a
    summary beside the data. A missed entry follows a match and is empty in that column, which is
    what a merged cell looks like in CSV. Only matches of a whole cell are considered.
    """
    text = re.split("[=:]", match)[-1].strip(" \"'")  # without any column name
    if not text:
        return [], []
    columns = {}  # the first column in which each matched entry has the search string
    for entry in matched:
        before, found, _ = _searchable(entry.cells).partition(_searchable([text]))
        if found:
            columns[entry] = before.count("\t")
    if not columns:
        return [], []
    counts = Counter(columns.values())
    usual = max(sorted(counts), key=counts.__getitem__)  # the leftmost column wins a tie
    if usual >= len(table.header):  # only overlong rows have this column
        return [], []
    elsewhere = [entry for entry, column in columns.items() if column != usual]
    merged = _merged_with(entries, columns.keys() - elsewhere, usual)
    return elsewhere, [entry for entry in merged if entry not in columns]


def _merged_with(entries: list[Entry], matched: set[Entry], column: int) -> list[Entry]:
    """Return the runs of entries that follow one of `matched`, and are empty in `column`."""
    merged: dict[Entry, None] = {}  # an ordered set
    for previous, entry in pairwise(entries):
        cell = entry.cells[column]
        if cell and cell == previous.cells[column]:
            return []  # this table repeats its values, so an empty cell is not a merged cell
        if not cell and (previous in matched or previous in merged):
            merged[entry] = None
    return list(merged)


def within(table: Table, entries: list[Entry], text: str) -> list[Entry]:
    """Return the entries whose date is in the period `text`.

    Raises:
        NotCalled: The period is malformed or needs a year, or the table's dates are missing or
            ambiguous.
    """
    if (period := period_of(text.strip())) is None:
        raise NotCalled(
            "period must be YYYY, YYYY-MM, YYYY-MM-DD, Q1 YYYY, or two of these joined by 'to'"
        )
    first, last = period
    days = {entry: day for entry in entries if (day := table.date_of(entry)) is not None}
    if first.startswith(NO_YEAR):
        # The period names only months, which is enough if they occur in just one year.
        matched = [entry for entry in days if first <= f"{NO_YEAR}-{days[entry].month:02}" <= last]
        years = sorted({f"{days[entry].year:04}" for entry in matched})
        if len(years) > 1:
            raise NotCalled(f"period needs a year, because the table has {', '.join(years)}")
        return matched
    # `last` may be a whole month or year, so compare only as much of each ISO date.
    return [
        entry for entry, day in days.items() if first <= str(day) and str(day)[: len(last)] <= last
    ]


def _searchable(row: list[str]) -> str:
    """Fold a row into one string, with tabs around each cell and without final periods.

    Cells never contain tabs, so a single substring search can then look for a whole cell.
    """
    return folded("\t".join(["", *row, ""])).replace(".\t", "\t")
