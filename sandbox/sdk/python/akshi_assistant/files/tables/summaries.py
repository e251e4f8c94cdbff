"""Find the rows that summarize others: totals, subtotals, balances, and the lines below a total.

A row that equals the sum of the rows above it may be a total, or an expense that happens to have
that amount. So each such row gets points as evidence:

    +1  it has no date
    +1  it is missing a cell that most rows have
    +1  its label says "total"
    -1  it merely repeats the amount of a single row

A row with two points is a total. With fewer, it is a total only if the table then adds up to its
last row. Otherwise the row is counted, and reported as doubtful.

Start with `verdicts`. `_Evidence` awards the points, `_scan` finds the sums, and `_best_scan`
decides how many points to require.
"""

import re
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from itertools import dropwhile

from akshi_assistant.files.cells import is_value
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.table import Entry, Table

_TOTAL_POINTS = 2  # the points that make a row a total
_FOOTER_ROWS_MAX = 8  # rows below the total, such as a budget, its remainder and an average
_CHANCE_REPEATS_MAX = 2  # if more amounts occur twice in a row, they may be one-row subtotals
_UNDATED_ROWS_MAX = 2  # even a short table may have this many undated summaries among its rows
# Arithmetic finds totals in any language. These words are for what it cannot find: a total that is
# out of date, and a balance.
_LABEL = re.compile(
    r"(?P<balance>(?:(?:opening|closing) balance|(?:anfangs|end)saldo|kontostand)\b)"
    r"|(?:grand |sub-?)?totals?\b|sum\b|(?:zwischen|gesamt)?summe\b|gesamt|ergebnis\b"
    r"|итого|合计|合計"
)


class Verdict(Enum):
    """Why a row is left out or in doubt. The value completes "rows that"."""

    TOTAL = "are totals"
    LIKELY_TOTAL = "seem to be totals"
    BALANCE = "are balances"
    FOOTER = "are below the total"
    EQUALS_SUM = "equal the sum of the rows next to them"
    AFTER_TOTAL = "follow a total"
    UNDATED = "have no date, like a balance or a total"
    INCOMPLETE = "lack cells that the others have, like a balance"


LEFT_OUT = (Verdict.TOTAL, Verdict.LIKELY_TOTAL, Verdict.BALANCE, Verdict.FOOTER)


def verdicts(table: Table, direction: int | None) -> dict[Entry, Verdict]:
    """Return a verdict for each entry that is, or may be, a summary of other entries.

    Totals are searched for separately in each currency, and for each mark in the column
    `direction` (see `directions.py`).
    """
    evidence = _Evidence(table)
    found = dict.fromkeys(evidence.balances, Verdict.BALANCE)
    entries = [
        entry
        for entry in table.entries
        if entry not in found and (_has_amount(entry) or entry in evidence.headings)
    ]
    has_currencies = len({entry.currency for entry in entries} - {""}) > 1
    groups: dict[tuple[str, str], list[Entry]] = {}
    for entry in entries:
        currency = entry.currency if has_currencies else ""
        mark = "" if direction is None else entry.cells[direction]
        groups.setdefault((currency, mark), []).append(entry)
    for group in groups.values():
        found |= _totals(group, evidence)
    rest = [entry for entry in entries if entry.value and found.get(entry) not in LEFT_OUT]
    return _unusual(rest, evidence) | found


class _Evidence:
    """The signs, other than amounts, that an entry is not an ordinary row of its table.

    Attributes:
        has_dates: The table has a column of dates.
        incomplete: The entries with an empty cell in a column that most rows fill.
        headings: The entries with a single cell and no amount, which start a section.
        balances: The entries labeled as an opening or closing balance.
        labeled: The entries that contain a word such as "total".
        declared: The entries that are totals whatever their amount, such as sum formulas.
    """

    def __init__(self, table: Table) -> None:
        self.has_dates = table.date_column is not None
        ordinary = [
            entry for entry in table.entries if entry.value and entry.has_date == self.has_dates
        ]
        self.incomplete: set[Entry] = set()
        for column in set(range(len(table.header))) - {table.date_column}:
            empty = {entry for entry in table.entries if not entry.cells[column]}
            if 2 * len(empty.intersection(ordinary)) < len(ordinary):
                self.incomplete |= empty
        self.headings: set[Entry] = set()
        self.balances: set[Entry] = set()
        self.labeled: set[Entry] = set()
        self.declared: set[Entry] = set()
        for entry in table.entries:
            if entry.is_formula:
                self.declared.add(entry)
            elif entry.value is None and sum(map(bool, entry.cells)) == 1:
                self.headings.add(entry)
            elif _LABEL.search(folded(" ".join(entry.cells))):  # a cheap test that most rows fail
                self._read_label(entry)

    def _read_label(self, entry: Entry) -> None:
        """Add an entry to `balances`, `labeled` and `declared`, according to its text cells."""
        labels = [folded(cell) for cell in entry.cells if cell and not is_value(cell)]
        label = _LABEL.match(labels[0]) if labels else None
        if label and label["balance"]:
            self.balances.add(entry)
        elif any(_LABEL.match(word) for text in labels for word in text.split()):
            self.labeled.add(entry)
            # In a row with a date or a category, "Total" may be a payee, such as the fuel company.
            if label and not entry.has_date and (self.has_dates or len(labels) == 1):
                self.declared.add(entry)

    def points(self, entry: Entry) -> int:
        """Return the points that an entry has whatever its amount, from 0 to 3."""
        return sum((not entry.has_date, entry in self.incomplete, entry in self.labeled))

    def points_as_sum(self, entry: Entry, rows: int) -> int:
        """Return the points of an entry whose amount is the sum of `rows` other entries."""
        if entry in self.declared:
            return _TOTAL_POINTS
        # Equal amounts often follow each other, but an undated "Total" may sum up a single row.
        is_repetition = rows == 1 and (entry.has_date or entry not in self.labeled)
        return self.points(entry) - 1 if is_repetition else self.points(entry)

    def stands_out(self, entry: Entry) -> bool:
        """Return whether an entry has more points than an ordinary row of its table."""
        ordinary_points = 0 if self.has_dates else 1  # without dates, every row has one point
        return entry.is_formula or self.points(entry) > ordinary_points


class _RunningSum:
    """The sum and number of the ordinary rows so far, which are divided into sections."""

    def __init__(self) -> None:
        self.amount = Decimal(0)
        self.rows = 0
        self._rows_by_amount = {self.amount: self.rows}  # at the start of each section

    def add(self, amount: Decimal) -> None:
        self.amount += amount
        self.rows += 1

    def start_section(self) -> None:
        self._rows_by_amount[self.amount] = self.rows

    def rows_adding_up_to(self, amount: Decimal) -> int:
        """Return how many rows, from the start of a section to here, add up to `amount`, or 0."""
        rows_before = self._rows_by_amount.get(self.amount - amount)
        return 0 if rows_before is None or amount == 0 else self.rows - rows_before


@dataclass
class _Scan:
    """The result of one pass over a table.

    Attributes:
        totals: The totals, each with the number of rows that it was found to add up.
        suspects: The same for the entries that equal a sum, but have too few points.
        footer: The entries below the last total that are not part of the table.
        adds_up: The table ends with a correct total, which leaves no suspect unexplained.
    """

    totals: dict[Entry, int] = field(default_factory=dict)
    suspects: dict[Entry, int] = field(default_factory=dict)
    footer: list[Entry] = field(default_factory=list)
    adds_up: bool = False


def _scan(entries: list[Entry], evidence: _Evidence, points_min: int) -> _Scan:
    """Add up the entries in order, and treat each sum with at least `points_min` points as a total.

    Every heading and every total starts a section. A total may span several sections, so subtotals
    and the grand total are found in the same way. The scan stops at a total that ends the table.
    """
    scan = _Scan()
    running = _RunningSum()
    for index, entry in enumerate(entries):
        if entry in evidence.headings:
            running.start_section()
            continue
        amount = entry.value or Decimal(0)
        rows = running.rows_adding_up_to(amount)
        if rows == 0 and entry not in evidence.declared:
            running.add(amount)
            continue

        points = evidence.points_as_sum(entry, rows)
        is_near_end = running.rows > 0 and len(entries) - (index + 1) <= _FOOTER_ROWS_MAX
        below = list(filter(_has_amount, entries[index + 1 :])) if is_near_end else []
        ends_table = is_near_end and _is_footer(below, running.amount, evidence)
        # A last row that equals the whole table's sum is rarely chance, so one point is enough.
        is_grand_total = ends_table and amount == running.amount and points > 0
        if points < points_min and not is_grand_total:
            if points >= 0:
                scan.suspects[entry] = rows
            running.add(amount)
            continue

        scan.totals[entry] = rows
        running.start_section()
        if ends_table:
            scan.footer = below
            # The total of the last section says nothing about the suspects in earlier sections.
            scan.adds_up = amount == running.amount or (rows > 0 and not scan.suspects)
            break
    return scan


def _best_scan(entries: list[Entry], evidence: _Evidence) -> tuple[_Scan, list[Entry]]:
    """Return the scan that best explains a table, and the entries that remain in doubt.

    Subtotals that look like ordinary rows have too few points for the strict scan. It counts them,
    so the table does not add up. Scans that require fewer points are then tried, and the first one
    under which the table adds up wins. If there is none, the strict scan stands, and the sums that
    the other scans found are only doubts.
    """
    strict = _scan(entries, evidence, _TOTAL_POINTS)
    if strict.adds_up or not strict.suspects:
        return strict, []
    doubtful = [
        entry for entry, rows in strict.suspects.items() if rows > 1 or evidence.stands_out(entry)
    ]
    for points_min in reversed(range(_TOTAL_POINTS)):
        lenient = _scan(entries, evidence, points_min)
        sums_of_several = [entry for entry, rows in lenient.totals.items() if rows > 1]
        amounts = {entry.value for entry in lenient.totals}
        if not sums_of_several and len(amounts) <= _CHANCE_REPEATS_MAX:
            continue  # these are probably just repeated amounts
        # One ordinary row can equal a sum by chance, but several are unlikely to.
        may_be_chance = sum(evidence.points(entry) == 0 for entry in lenient.totals) == 1
        if lenient.adds_up and not may_be_chance:
            return lenient, []
        doubtful += sums_of_several
    return strict, doubtful


def _totals(entries: list[Entry], evidence: _Evidence) -> dict[Entry, Verdict]:
    """Return the verdicts that follow from the sums in one group of entries."""
    scan, doubtful = _best_scan(entries, evidence)
    if not scan.totals and not doubtful:  # totals may also be above their rows
        backward, _ = _best_scan(entries[::-1], evidence)
        doubtful = list(backward.totals) if backward.adds_up else []
    # If an entry gets several verdicts, the later one wins.
    found = dict.fromkeys(doubtful, Verdict.EQUALS_SUM)
    if not scan.totals:
        return found
    if not scan.adds_up:
        # Undated rows after a total near the end may be a footer that the scan did not recognize.
        tail = dropwhile(lambda entry: entry not in scan.totals, entries[-_FOOTER_ROWS_MAX - 1 :])
        found |= {entry: Verdict.AFTER_TOTAL for entry in tail if not entry.has_date}
    found |= dict.fromkeys(scan.footer, Verdict.FOOTER)
    # A total is certain only if it has more points than every row that is counted.
    counted = set(entries).difference(scan.totals, scan.footer, evidence.headings)
    counted_points_max = max(map(evidence.points, counted), default=0)
    for entry in scan.totals:
        is_certain = entry.is_formula or evidence.points(entry) > counted_points_max
        found[entry] = Verdict.TOTAL if is_certain else Verdict.LIKELY_TOTAL
    return found


def _unusual(entries: list[Entry], evidence: _Evidence) -> dict[Entry, Verdict]:
    """Find the entries that look like a summary, although no sum explains them."""
    found = {}
    incomplete = evidence.incomplete.intersection(entries)
    if incomplete <= {*entries[:1], *entries[-2:]}:  # where banks put balances
        found = dict.fromkeys(incomplete, Verdict.INCOMPLETE)
    dated_rows = [number for number, entry in enumerate(entries, 1) if entry.has_date]
    if dated_rows:
        undated = {entry for entry in entries if not entry.has_date}
        # Some people date only the first row of each day. If many rows above the last date have
        # none, a missing date is suspicious only together with another missing cell.
        last_dated_row = dated_rows[-1]
        undated_above = last_dated_row - len(dated_rows)
        if undated_above > max(_UNDATED_ROWS_MAX, last_dated_row / 3):
            undated &= incomplete
        found |= dict.fromkeys(undated, Verdict.UNDATED)
    return found


def _is_footer(rest: list[Entry], total: Decimal, evidence: _Evidence) -> bool:
    """Return whether the entries after a `total` only comment on it, or there are none."""
    if any(entry.has_date for entry in rest):
        return False
    values = [entry.value or Decimal(0) for entry in rest]
    all_stand_out = all(map(evidence.stands_out, rest))
    # A common footer is a budget, followed by what remains of it after the total.
    if len(values) == 2 or (all_stand_out and len(values) > 2):
        budget, remaining, *_ = values
        if budget > 0 and abs(remaining) == abs(budget - abs(total)):
            return True
    # A later total shows that the table continues, for example with a tax.
    subtotal = Decimal(0)
    for value in values:
        if value != 0 and value in (subtotal, total + subtotal):
            return False
        subtotal += value
    return all_stand_out


def _has_amount(entry: Entry) -> bool:
    return entry.value is not None or entry.is_formula
