"""Find the columns that separate amounts which must not be added: currencies and directions.

Some bank exports have only unsigned amounts. Another column then gives each amount's *direction*
(money in or out) with one of two *marks*, such as "CR" and "DR".
"""

import re
from typing import NamedTuple

from akshi_assistant.files import cells
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.layout import TOP_ROWS
from akshi_assistant.files.tables.table import Entry, Table

_DISTINCT_MAX = 60  # a column with more distinct values holds neither currencies nor marks
_MARK_CHARS_MAX = 15  # a longer text is a description
# A column of currency codes is recognized by its content. Its name, in English or German, matters
# only for other values, such as "Euro" or "BTC".
_CURRENCY = re.compile("currency|wahrung")
# These words mark the columns that hold an amount and its currency before a conversion.
_FOREIGN = re.compile("original|foreign|local|fremd|ursprung")
# The known pairs of direction marks, sorted and joined by "/". An unknown pair may be directions
# too, or just names such as "Ann" and "Bob". Its separate totals are reported as an alternative.
_DIRECTIONS = re.compile(
    r"(c|cr|credit|crdt)?/(d|dr|debit|dbit)|/cr"  # English, in which one mark may be empty
    r"|h/s|haben/soll"  # German
    r"|af/bij"  # Dutch
    r"|\+/-"
)


class Marks(NamedTuple):
    """A column with two marks, which may say whether an unsigned amount came in or went out."""

    column: int
    is_direction: bool  # the marks are a known pair of directions


def apply_currency_column(table: Table) -> int | None:
    """Set each entry's currency from the table's currency column. Return that column, or None.

    The column overrides a symbol such as $, which is ambiguous, and a cell's format, which is often
    just inherited. It does not override a currency code in the amount itself.
    """
    column = _currency_column(table)
    if column is not None:
        for entry in table.entries:
            amount = entry.cells[table.amount_column]
            has_code = entry.currency.isalpha() and entry.currency in amount
            if entry.cells[column] and not has_code:
                entry.currency = cells.currency(entry.cells[column])
    return column


def _currency_column(table: Table) -> int | None:
    """Return the column that most likely gives the currency of the amount column, or None."""
    names = list(map(folded, table.header))
    amount = table.amount_column
    amount_stems = _stems(names[amount])
    amount_tokens = re.findall(r"\w+|\W", names[amount])  # words, and symbols such as €
    candidates = []
    for column, name in enumerate(names):
        is_foreign = bool(_FOREIGN.search(name))
        if column == amount or is_foreign != bool(_FOREIGN.search(names[amount])):
            continue
        texts = {entry.cells[column] for entry in table.entries} - {""}
        is_named = _CURRENCY.search(name) and not _has_amounts(table, column)
        has_codes = 0 < len(texts) <= _DISTINCT_MAX and _are_currencies(texts)
        if not (is_named or has_codes):
            continue
        # "Devise d'origine" belongs to the "Montant d'origine" next to it, and not to "Montant".
        belongs_to_neighbor = any(
            (_stems(name) & _stems(names[other])) - amount_stems and _has_amounts(table, other)
            for other in (column - 1, column + 1)
            if 0 <= other < len(names)
        )
        # "Amount in EUR" has been converted from the currency in the column.
        is_converted = not is_named and any(map(cells.is_currency, amount_tokens))
        if not (belongs_to_neighbor or is_converted):
            candidates.append(column)

    def distance(column: int) -> tuple[int, int, int]:
        """Prefer a name like the amount column's, then a nearby column, then the right side."""
        return -len(amount_stems & _stems(names[column])), abs(column - amount), -column

    return min(candidates, key=distance, default=None)


def _are_currencies(texts: set[str]) -> bool:
    """Return whether a third of `texts` are known currencies, and the others look like codes."""
    # This allows for rare currencies, but not for one payee or airport that is spelled like a code.
    known = sum(map(cells.is_currency, texts))
    short = sum(len(text) <= 4 for text in texts)
    return 3 * known >= len(texts) and known + short > len(texts)


def _stems(name: str) -> set[str]:
    """Return the first letters of each word, so that inflected forms compare equal."""
    return {word[:5] for word in re.findall(r"[^\W_]{3,}", name)}


def _has_amounts(table: Table, column: int) -> bool:
    texts = [entry.cells[column] for entry in table.entries if entry.cells[column]]
    return any(cells.amount_readings(text)[0] for text in texts[:TOP_ROWS])


def direction_column(table: Table, entries: list[Entry]) -> int | None:
    """Return the column that most likely says whether each amount came in or went out, or None."""
    columns = (marks.column for marks in mark_columns(table, entries) if marks.is_direction)
    return next(columns, None)


def mark_columns(table: Table, entries: list[Entry]) -> list[Marks]:
    """Return the columns with two marks, likeliest first, or none if any amount is negative."""
    if any(entry.value and entry.value < 0 for entry in entries):
        return []
    found = []
    for column in range(len(table.header)):
        texts = {entry.cells[column] for entry in entries}
        if len(texts) > _DISTINCT_MAX or column == table.amount_column:
            continue
        marks = {folded(text).rstrip(".") for text in texts}
        # An empty cell is a mark too if there is only one other, as in a column of "CR".
        pair = sorted(marks - {""} if len(marks) > 2 else marks)
        if _DIRECTIONS.fullmatch("/".join(pair)) or {"debit", "credit"} <= marks:
            found.append(Marks(column, is_direction=True))
        elif len(pair) == 2 and len(entries) > 2 and all(map(_is_mark, pair)):
            found.append(Marks(column, is_direction=False))
    return sorted(
        found, key=lambda marks: (not marks.is_direction, abs(marks.column - table.amount_column))
    )


def _is_mark(text: str) -> bool:
    is_short = 0 < len(text) <= _MARK_CHARS_MAX
    return is_short and not (cells.is_value(text) or cells.is_currency(text))
