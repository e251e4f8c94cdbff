"""Retention limits, expressed as an age or a size."""

import re
from dataclasses import dataclass, field
from typing import Final, Self

from sync.clock import DAY_MS

_UNITS_S: Final = {"s": 1, "min": 60, "h": 3_600, "d": 86_400, "w": 7 * 86_400, "y": 365 * 86_400}
_UNITS_BYTES: Final = {
    **{f"{prefix}b": 1_000**power for power, prefix in enumerate(("", *"kmgt"))},
    **{f"{prefix}ib": 1_024**power for power, prefix in enumerate("kmgt", start=1)},
}
# "m" is not a unit: reading it as minutes would delete almost everything if the user meant months
# or megabytes.
_FORM: Final = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,3})?) ?([a-z]+)")
_WORDS: Final = re.compile(r"(min)ute|(s)econd|(h)our|(d)ay|(w)eek|(y)ear")
AGE_MS_MAX: Final = 100 * 366 * DAY_MS


@dataclass(frozen=True, slots=True)
class Keep:
    """A retention limit. Exactly one of `age_ms` and `size_bytes` is nonzero.

    >>> Keep.parse("90d").age_ms, Keep.parse("1.5 MB").size_bytes
    (7776000000, 1500000)
    """

    age_ms: int = 0
    size_bytes: int = 0
    written: str = field(default="", compare=False)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a retention limit, either an age or a size. Raises ValueError otherwise."""
        if form := _FORM.fullmatch(text.strip().lower()):
            word = _WORDS.fullmatch(form[2].removesuffix("s"))
            count = float(form[1])
            unit = word[word.lastindex or 0] if word else form[2]
            age_ms = min(round(count * 1_000 * _UNITS_S.get(unit, 0)), AGE_MS_MAX)
            size_bytes = round(count * _UNITS_BYTES.get(unit, 0))
            if age_ms or size_bytes:
                return cls(age_ms, size_bytes, text)
        raise ValueError(
            'expected an age such as "90d" (s, min, h, d, w, y) or a size such as "500MB"'
        )

    def __str__(self) -> str:
        return self.written
