"""Find the rows of a table that are totals or footnotes instead of records.

A label only makes a row a suspect, because a product can be called Total. Its amounts decide: they
must be the sums of their columns, over all records or over those since an earlier total.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from enum import IntEnum
from typing import TYPE_CHECKING, Final

from akshi_mesh.client.batch.tables import TableRow

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_readings import amount_readings
else:
    from sandbox.sdk.python.akshi_schema.cell_readings import amount_readings

_TOTAL_WORDS: Final = frozenset(
    {"total", "totals", "subtotal", "subtotals", "sum", "totale", "totaal", "итого", "合计", "合計"}
    | {"summe", "zwischensumme", "gesamtsumme", "gesamt", "gesamtergebnis", "summa", "totalt"}
    | {"somme", "suma", "razem", "celkem", "yhteensä", "toplam", "összesen", "总计", "합계"}
)
_WORD: Final = re.compile(r"\w+")
_LABEL_CHARS_MAX: Final = 60
_FOOTNOTE_WORDS_MIN: Final = 5  # a name or a product has fewer
_ROUNDINGS_MAX: Final = 2  # units of the last decimal by which a sum of rounded amounts may be off


class Suspicion(IntEnum):
    """Why a row may not be a record."""

    NONE = 0
    WORD = 1  # its label contains a word such as "total"
    LABEL = 2  # that is its whole label, or it has gaps, and its other cells are amounts
    FORMULA = 3  # it has the formula of a sum
    REMARK = 4  # it has only a sentence


def label_of(row: TableRow) -> str:
    return next((text for cell in row.cells if (text := cell.strip())), "")


def has_total_word(label: str) -> bool:
    return not _words(label).isdisjoint(_TOTAL_WORDS)


def _words(label: str) -> set[str]:
    return set(_WORD.findall(label.casefold()[:_LABEL_CHARS_MAX])) - {"grand", "sub"}


def _is_prose(label: str) -> bool:
    return len(label.split()) >= _FOOTNOTE_WORDS_MIN or ": " in label or label[:1] == "*"


def suspicion_of(row: TableRow, id_cell: str, width: int, *, is_last: bool) -> Suspicion:
    has_sum = "s" in row.kinds or "u" in row.kinds
    if not (has_sum or is_last) and id_cell[-1:].isdigit() and " " not in id_cell:
        return Suspicion.NONE  # most rows
    label, *others = [text for cell in row.cells if (text := cell.strip())] or [""]
    has_word = has_total_word(label) and id_cell in {"", label}
    if has_sum and (is_last or has_word or not id_cell):
        return Suspicion.FORMULA
    has_gaps = len(others) + 1 < width
    if has_word:
        has_only_amounts = all(any(map(str.isdigit, text)) or "-" in text for text in others)
        is_loose = " " in label and (not id_cell or (is_last and has_gaps))
        if has_only_amounts and (len(_words(label)) == 1 or is_loose):
            return Suspicion.LABEL
    # A list of sentences may lack its only other cell.
    if _is_prose(label) and width > 2 and not others and id_cell in {"", label}:
        return Suspicion.REMARK
    return Suspicion.WORD if has_word else Suspicion.NONE


@dataclass(slots=True)
class Verdicts:
    """The lines of the suspects that are sums, and the last line of any other row.

    If other rows have the formula of a sum too, as a forecast may, it does not prove a total.
    Nor does a sentence prove a footnote, if other rows start with one, as a list of titles does.
    """

    sums: set[int] = field(default_factory=set)
    last_record: int = 0
    is_formula_proof: bool = True
    is_prose_proof: bool = True


@dataclass(slots=True)
class _Sums:
    """The sums of `rows` rows, by column and decimal mark."""

    amounts: defaultdict[tuple[int, str], Decimal] = field(
        default_factory=lambda: defaultdict(Decimal)
    )
    rows: int = 0


def judge(rows: Callable[[], Iterator[tuple[TableRow, Suspicion]]]) -> Verdicts:
    """Compare each suspect with the other rows. A total may come first, hence two passes."""
    verdicts = Verdicts()
    whole = _Sums()
    for row, suspicion in rows():
        if not suspicion:
            _add(row, whole)
            verdicts.last_record = row.line
            verdicts.is_formula_proof &= "s" not in row.kinds
            verdicts.is_prose_proof &= not _is_prose(label_of(row))
    section = _Sums()
    so_far = _Sums()
    echoes = set()  # the lines that only repeat the amounts of one row
    for row, suspicion in rows():
        candidates = (section, so_far, whole) if suspicion else ()
        if summed := max((sums.rows for sums in candidates if _is_sum(row, sums)), default=0):
            verdicts.sums.add(row.line)
            section = _Sums()
            if summed == 1 and suspicion == Suspicion.LABEL:
                echoes.add(row.line)
        elif suspicion <= Suspicion.WORD:
            _add(row, section, so_far)
    # Two records often have the same price. That is a subtotal only if every row has a total.
    if section.rows:
        verdicts.sums -= echoes
    return verdicts


def _amounts(row: TableRow) -> Iterator[tuple[int, dict[str, str]]]:
    for at, cell in enumerate(row.cells):
        if row.kinds[at] in "ns":  # its point is a decimal point, whatever the column's texts use
            if amount_readings(cell)[0]:
                yield at, dict.fromkeys(".,", cell)
        elif readings := amount_readings(cell.strip())[0]:
            yield at, readings


def _add(row: TableRow, *targets: _Sums) -> None:
    for sums in targets:
        sums.rows += 1
    for at, readings in _amounts(row):
        for mark, plain in readings.items():
            for sums in targets:
                sums.amounts[at, mark] += Decimal(plain)


def _is_sum(row: TableRow, sums: _Sums) -> bool:
    def fits(at: int, mark: str, plain: str) -> bool:
        amount = Decimal(plain)
        exponent = int(amount.as_tuple().exponent)
        is_rounded = exponent < -1 and sums.rows > 1
        slack = Decimal(_ROUNDINGS_MAX).scaleb(exponent) if is_rounded else 0
        return (at, mark) in sums.amounts and abs(sums.amounts[at, mark] - amount) <= slack

    amounts = list(_amounts(row))
    has_amount = any(Decimal(plain) for _, readings in amounts for plain in readings.values())
    return has_amount and all(
        any(fits(at, mark, plain) for mark, plain in readings.items()) for at, readings in amounts
    )
