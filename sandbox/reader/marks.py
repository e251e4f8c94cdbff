"""Render formatting that changes meaning as plain text: 10^6, ~~struck out~~, [hidden: text]."""

import re
from collections.abc import Sequence
from itertools import groupby
from typing import Final

# Plain bit flags, because every text run has them and `enum.Flag` is slow.
PLAIN: Final = 0
RAISED: Final = 1
LOWERED: Final = 2
STRUCK: Final = 4
HIDDEN: Final = 8
Run = tuple[int, str]  # (formatting flags, text)
# Superscripts that are not exponents: ordinal and title suffixes (1st, 1er, Mme) and trademarks.
_ENDING: Final = re.compile(r"st|nd|rd|th|[eè]re?|[eè]?me|[eoa]s?|TM|[®©°*†‡]+")
_SIMPLE: Final = re.compile(r"[-+−]?\w+|\[\w+\]")


def written(runs: Sequence[Run]) -> str:
    """Join a paragraph's text runs, rendering their formatting as plain text.

    >>> written([(PLAIN, "10"), (RAISED, "-"), (RAISED, "6"), (STRUCK, " or 9 "), (HIDDEN, "8")])
    '10^-6 ~~or 9~~ [hidden: 8]'
    """
    parts = []
    for marks, group in groupby(runs, key=lambda run: run[0] & (STRUCK | HIDDEN)):
        text = _with_exponents(list(group))
        if marks and (core := text.strip()):
            marked = f"~~{core}~~" if marks & STRUCK else core
            text = text.replace(core, f"[hidden: {marked}]" if marks & HIDDEN else marked, 1)
        parts.append(text)
    return "".join(parts)


def _with_exponents(runs: Sequence[Run]) -> str:
    groups = groupby(runs, key=lambda run: run[0] & (RAISED | LOWERED))
    joined = [(marks, "".join(text for _, text in group)) for marks, group in groups]
    parts = [""]
    for (marks, text), (_, following) in zip(joined, [*joined[1:], (PLAIN, "")], strict=True):
        before = parts[-1][-1:]
        core = text.strip()
        if marks & RAISED:
            sign = "^" if before.strip() and not _ENDING.fullmatch(core) else ""
        else:  # leave chemical subscripts unmarked, since people search for H2O
            sign = "_" if marks and before.isdecimal() else ""
        if sign and core:
            runs_on = (text[len(text.rstrip()) :] + following)[:1].isalnum()
            is_simple = _SIMPLE.fullmatch(core) and not runs_on
            parts.append(text.replace(core, sign + (core if is_simple else f"({core})"), 1))
        else:
            parts.append(text)
    return "".join(parts)
