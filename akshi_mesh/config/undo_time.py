"""The setting `undo` of a journal: how long erased entries stay in its bin."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Self

from sync.keep import Keep


@dataclass(frozen=True, slots=True)
class UndoTime:
    """A duration, which is None for "forever".

    >>> [UndoTime.parse(text).age_ms for text in ("2h", "0", "forever")]
    [7200000, 0, None]
    """

    age_ms: int | None
    written: str

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an age as in `keep`, "0" or "forever". Raises ValueError otherwise."""
        if text in ("0", "forever"):
            return cls(0 if text == "0" else None, text)
        with suppress(ValueError):
            if age_ms := Keep.parse(text).age_ms:
                return cls(age_ms, text)
        raise ValueError('expected an age such as "14d" (s, min, h, d, w, y), "0" or "forever"')

    def __str__(self) -> str:
        return self.written


UNDO_DEFAULT: Final = UndoTime.parse("14d")  # covers a theft at the start of a vacation
