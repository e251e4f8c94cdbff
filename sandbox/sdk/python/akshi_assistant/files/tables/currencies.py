"""Find the column that gives each amount's currency, so that currencies are totaled separately."""

import re

from akshi_assistant.files import cells
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.layout import TOP_ROWS
from akshi_assistant.files.tables.table import Table

_DISTINCT_MAX = 60  # a column with more distinct values does not hold currency codes
_CODE_CHARS_MAX = 4  # as in "USDT"
_STEM_CHARS = 5  # enough to tell words apart, but "origine" equals "original"
# A column of currency codes is recognized by its content. Its name, in English or German, matters
# only for other values, such as "Euro" or "BTC".
_CURRENCY = re.compile("currency|wahrung")
# These words mark the columns that hold an amount and its currency before a conversion.
_FOREIGN = re.compile("original|foreign|local|fremd|ursprung")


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
    amount_column = table.amount_column

    def rank(column: int) -> tuple[int, int, int]:
        """Prefer a name like the amount column's, then a nearby column, then the right side."""
        shared_stems = _stems(table.header[amount_column]) & _stems(table.header[column])
        return len(shared_stems), -abs(column - amount_column), column

    candidates = [
        column
        for column in range(len(table.header))
        if _may_give_currency(table, column) and not _belongs_to_neighbor(table, column)
    ]
    return max(candidates, key=rank, default=None)


def _may_give_currency(table: Table, column: int) -> bool:
    """Return whether `column` holds currencies that can apply to the amount column."""
    if column == table.amount_column:
        return False
    name = folded(table.header[column])
    amount_name = folded(table.header[table.amount_column])
    if bool(_FOREIGN.search(name)) != bool(_FOREIGN.search(amount_name)):
        return False
    if _CURRENCY.search(name) and not _has_amounts(table, column):
        return True
    words_and_symbols = re.findall(r"\w+|\W", amount_name)
    if any(map(cells.is_currency, words_and_symbols)):
        return False  # "Amount in EUR" has been converted from the currency in the column
    texts = {entry.cells[column] for entry in table.entries} - {""}
    return len(texts) <= _DISTINCT_MAX and _are_currencies(texts)


def _belongs_to_neighbor(table: Table, column: int) -> bool:
    """Return whether `column` is named after other amounts next to it.

    For example, "Devise d'origine" belongs to "Montant d'origine", and not to "Montant".
    """
    stems = _stems(table.header[column]) - _stems(table.header[table.amount_column])
    return any(
        stems & _stems(table.header[neighbor]) and _has_amounts(table, neighbor)
        for neighbor in (column - 1, column + 1)
        if 0 <= neighbor < len(table.header)
    )


def _are_currencies(texts: set[str]) -> bool:
    """Return whether known currencies are a third of `texts`, and outnumber the long texts."""
    # This allows for rare currencies, but not for one payee or airport that is spelled like a code.
    known = sum(map(cells.is_currency, texts))
    too_long = sum(len(text) > _CODE_CHARS_MAX for text in texts)
    return known >= len(texts) / 3 and known > too_long


def _stems(name: str) -> set[str]:
    """Return the first letters of each word, so that inflected forms compare equal."""
    return {word[:_STEM_CHARS] for word in re.findall(r"[^\W_]{3,}", folded(name))}


def _has_amounts(table: Table, column: int) -> bool:
    texts = [entry.cells[column] for entry in table.entries if entry.cells[column]]
    return any(cells.amount_readings(text)[0] for text in texts[:TOP_ROWS])
