"""Answer a question about one table: the sums, the rows in doubt, and the rows left out.

A model reads the answer. Wherever a heuristic may have misjudged a row, the answer quotes the row
and also gives the other total, so that the model can choose.
"""

import re
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from typing import NamedTuple

from akshi_assistant.files.tables import directions, matching, summaries
from akshi_assistant.files.tables.currencies import apply_currency_column
from akshi_assistant.files.tables.layout import column_in
from akshi_assistant.files.tables.quotes import shown
from akshi_assistant.files.tables.summaries import LEFT_OUT, Verdict
from akshi_assistant.files.tables.table import Entry, Table

GROUPS_MAX = 50
_SAMPLE_ROWS = 3  # quoted for each reason why rows are in doubt or not counted
_MARK_COLUMNS_MAX = 2  # each adds alternative totals to the answer; see directions.py
_NAME_CHARS = 80  # a group's name is truncated to this length
_DATE_PREFIX_CHARS = {"year": len("YYYY"), "month": len("YYYY-MM")}
_EMPTY = "(empty)"  # stands for an empty cell in the name of a sum


class Question(NamedTuple):
    """The arguments of the tool `total_table`. An empty string means that one was not given.

    Attributes:
        column: The name of the column to add up.
        match: The text that a row must have. See `matching.with_text`.
        period: The period in which a row's date must be. See `cells.period_of`.
        group_by: A column's name, "year" or "month", for which to give separate sums.
    """

    column: str
    match: str = ""
    period: str = ""
    group_by: str = ""


def report(table: Table, question: Question) -> list[str]:
    """Return the lines of the answer, and set the currencies of the table's entries.

    Raises:
        NotCalled: The question is invalid for this table, or a cell that it needs is ambiguous.
    """
    currency_column = apply_currency_column(table)
    by_verdict = _by_verdict(table)
    left_out = {entry for verdict in LEFT_OUT for entry in by_verdict[verdict]}
    entries = [entry for entry in table.entries if entry not in left_out]
    selection = _Selection(table, entries, question)
    counted = [entry for entry in selection.matched if entry.value is not None]
    table.check_amounts(counted)

    lines = [f"{len(selection.matched)} of {len(entries)} rows match."]
    if question.period.strip():
        lines += _describe_dates(table, selection.matched)
    if currency_column is not None and len({entry.currency for entry in counted}) > 1:
        lines.append(f"The currencies are from the column {table.header[currency_column]}.")
    sums = _Sums(table, entries)
    if counted:
        lines += sums.totals(counted, question.group_by)
    else:
        lines.append("There is no total.")

    doubts = {verdict.value: by_verdict[verdict] for verdict in Verdict if verdict not in LEFT_OUT}
    doubts["have the text in another column than the rest"] = selection.elsewhere
    lines += _describe_doubts(doubts, counted, sums)

    # Name the rows that were left out, and give the total with the uncertain ones among them.
    reasons = selection.left_out | {verdict.value: by_verdict[verdict] for verdict in LEFT_OUT}
    lines += _describe_reasons("Not counted", reasons)
    if by_verdict[Verdict.LIKELY_TOTAL]:
        uncertain = by_verdict[Verdict.LIKELY_TOTAL] + by_verdict[Verdict.FOOTER]
        with_uncertain = _Selection(table, entries + uncertain, question).matched
        if len(with_uncertain) > len(selection.matched):
            lines += sums.of("Only if those are ordinary rows", with_uncertain)
    return lines + _overview(table, counted)


def _by_verdict(table: Table) -> dict[Verdict, list[Entry]]:
    """Group the entries that are or may be summaries by their verdict, in the table's order."""
    verdicts = summaries.verdicts(table, directions.direction_column(table, table.entries))
    groups: dict[Verdict, list[Entry]] = {verdict: [] for verdict in Verdict}
    for entry in table.entries:
        if entry in verdicts:
            groups[verdicts[entry]].append(entry)
    return groups


class _Selection:
    """The entries that match a question.

    Attributes:
        matched: The matching entries, including any without a readable amount.
        elsewhere: The entries that matched in an unusual column.
        left_out: The entries that may be meant but are not counted, keyed by a phrase that
            completes "rows that".
    """

    def __init__(self, table: Table, entries: list[Entry], question: Question) -> None:
        aligned = [entry for entry in entries if entry not in table.shifted]
        unreadable = [entry for entry in entries if entry in table.shifted]
        matched, similar = matching.with_text(table, aligned, question.match)
        self.elsewhere, merged = matching.near_misses(table, aligned, matched, question.match)
        if question.period.strip():
            unreadable += [entry for entry in matched if table.date_of(entry) is None]
            matched = matching.within(table, matched, question.period)
        self.matched = matched
        column = table.amount_column
        valueless = [entry for entry in matched if entry.value is None]
        self.left_out = {
            "could not be read": unreadable + [entry for entry in valueless if entry.cells[column]],
            f"have no {table.header[column]}": [
                entry for entry in valueless if not entry.cells[column]
            ],
            "have the text only as part of a longer one": similar,
            "follow a match and leave its column empty, so they may belong to it": merged,
        }


class _Sums:
    """Describes sums of a table's `entries`, keeping currencies and directions apart."""

    def __init__(self, table: Table, entries: list[Entry]) -> None:
        self._table = table
        amounts = [entry for entry in entries if entry.value is not None]
        self._marks = directions.mark_columns(table, amounts)[:_MARK_COLUMNS_MAX]
        self._direction = next((marks.column for marks in self._marks if marks.is_direction), None)

    def totals(self, counted: list[Entry], group_by: str) -> list[str]:
        """Describe the total, its alternatives for each column of marks, and its groups."""
        lines = self.of(f"Total of {self._table.header[self._table.amount_column]}", counted)
        for column, _ in self._marks:
            if len({entry.cells[column] for entry in counted}) > 1:
                lines += self._alternatives(counted, column, group_by)
        if group_by.strip():
            group_of = self._grouping(group_by)
            lines += _describe_sums(counted, lambda entry: group_of(entry) + self._mark(entry))
        return lines

    def of(self, title: str, entries: list[Entry]) -> list[str]:
        """Describe the sum of `entries`, with a line for each direction and currency."""
        return _describe_sums(entries, lambda entry: title + self._mark(entry))

    def _alternatives(self, counted: list[Entry], column: int, group_by: str) -> list[str]:
        """Describe the totals in case we misjudged whether `column` gives the direction."""
        name = self._table.header[column] or "the unnamed column"
        if column == self._direction:
            title = f"Only if {name} does not tell money in from money out, together"
            return _describe_sums(counted, lambda _: title)
        is_grouped = bool(group_by) and column == column_in(self._table.header, group_by)
        if self._direction is not None or is_grouped:
            return []
        sums = _describe_sums(counted, lambda entry: entry.cells[column] or _EMPTY)
        return [f"If {name} tells money in from money out, use these instead:", *sums]

    def _mark(self, entry: Entry) -> str:
        """Return the suffix that adds an entry's direction to the name of its sum, or ""."""
        if self._direction is None:
            return ""
        return f" marked {entry.cells[self._direction] or _EMPTY}"

    def _grouping(self, group_by: str) -> Callable[[Entry], str]:
        """Return a function that gives the name of an entry's group."""
        unit = group_by.strip().lower()
        # A column such as "Tax year" takes precedence over the dates, but "Yearly fee" does not.
        named = column_in(self._table.header, group_by)
        words = [] if named is None else re.findall(r"[a-z]+", self._table.header[named].lower())
        if unit in _DATE_PREFIX_CHARS and unit not in words:
            return lambda entry: _period_name(self._table.date_of(entry), unit)
        column = self._table.column(group_by, "group_by")
        return lambda entry: entry.cells[column][:_NAME_CHARS] or _EMPTY


def _period_name(day: date | None, unit: str) -> str:
    return "(no date)" if day is None else day.isoformat()[: _DATE_PREFIX_CHARS[unit]]


def _describe_dates(table: Table, entries: list[Entry]) -> list[str]:
    days = [day for day in map(table.date_of, entries) if day is not None]
    if not days or table.date_column is None:
        return []
    return [f"Their {table.header[table.date_column]} is {min(days)} to {max(days)}."]


def _describe_sums(entries: list[Entry], name_of: Callable[[Entry], str]) -> list[str]:
    """Return a line with the sum for each name and currency."""
    currencies = {entry.currency for entry in entries} - {""}
    # If the entries name just one currency, it also applies to the entries that name none.
    default = currencies.pop() if len(currencies) == 1 else ""
    groups: dict[tuple[str, str], list[Decimal]] = {}
    for entry in entries:
        if entry.value is not None:
            groups.setdefault((name_of(entry), entry.currency or default), []).append(entry.value)
    lines = []
    for (name, currency), values in sorted(groups.items())[:GROUPS_MAX]:
        total = sum(values, Decimal(0))
        negative = sum((value for value in values if value < 0), Decimal(0))
        line = f"{name}: {total:f} {currency}".rstrip() + f" in {len(values)} rows"
        if negative and negative != total:
            line += f" (positive {total - negative:f}, negative {negative:f})"
        lines.append(line)
    if len(groups) > GROUPS_MAX:
        lines.append(f"{len(groups) - GROUPS_MAX} more groups are not shown.")
    return lines


def _describe_doubts(
    doubts: dict[str, list[Entry]], counted: list[Entry], sums: _Sums
) -> list[str]:
    """Name the counted rows that may not belong, and give the total without them."""
    counted_set = set(counted)
    reasons = {
        reason: [entry for entry in entries if entry in counted_set]
        for reason, entries in doubts.items()
    }
    lines = _describe_reasons("In doubt, but counted", reasons)
    if doubtful := {entry for entries in reasons.values() for entry in entries}:
        certain = [entry for entry in counted if entry not in doubtful]
        lines += sums.of("Without the rows in doubt", certain)
    return lines


def _describe_reasons(title: str, reasons: dict[str, list[Entry]]) -> list[str]:
    """Count and quote the entries for each reason, which is a phrase that completes "rows that"."""
    return [
        f"{title}: {len(entries)} rows that {reason}:\n"
        + shown(entry.cells for entry in entries[:_SAMPLE_ROWS])
        for reason, entries in reasons.items()
        if entries
    ]


def _overview(table: Table, counted: list[Entry]) -> list[str]:
    """Quote the first, last and largest rows, so that the model can spot a missed total."""
    entries = counted or table.entries
    ends = dict.fromkeys([*entries[:1], *entries[-2:]])
    title = f"The header, and the first and last {'counted rows' if counted else 'rows'}:"
    lines = [title, shown([table.header, *(entry.cells for entry in ends)])]
    if counted:
        largest = max(counted, key=lambda entry: abs(entry.value or Decimal(0)))
        lines.append(f"The largest amount: {shown([largest.cells])}")
    return lines
