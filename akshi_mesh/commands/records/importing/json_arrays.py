"""Read the items of a JSON array one at a time, so that a large file needs little memory."""

import json
import sys
from collections.abc import Iterator
from typing import IO, Any, Final

from akshi_mesh.errors import UsageError
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json

CHUNK_CHARS: Final = 64 << 10
ITEM_CHARS_MAX: Final = 4 << 20  # far above the largest record
_decode: Final = json.JSONDecoder().raw_decode


def items_of(text: IO[str], name: str) -> Iterator[tuple[int, Any]]:
    """Yield each item of the array in `text`, with its line. Raises UsageError."""
    scanner = _Scanner(text)
    try:
        scanner.take("[")
        is_open = scanner.peek() != "]" or not scanner.take("]")
        while is_open:
            scanner.peek()
            line = scanner.line
            source = scanner.value()
            item = guest_json.read(source, chars_max=2 * ITEM_CHARS_MAX)
            guest_json.write(item)  # refuses a lone surrogate
            if rounding := guest_json.rounding_problem(source):
                raise UsageError(f"{name}, line {line}: {rounding}")
            yield line, item
            is_open = scanner.take(",]") == ","
        if scanner.peek():
            raise MalformedInput("there is text after the array")
    except MalformedInput as failure:
        raise UsageError(
            f"{name}, line {scanner.line}: {failure.why}; nothing was written"
        ) from None


def _is_cut_off(failure: json.JSONDecodeError) -> bool:
    """Return whether the text may be valid, and merely ends in the middle of a token."""
    is_at_end = len(failure.doc) - failure.pos <= len(r"\ud83d\ude00")
    return is_at_end or failure.msg.startswith("Unterminated string")


class _Scanner:
    """A sliding window on the input, with the `line` of its position."""

    def __init__(self, text: IO[str]) -> None:
        self.line = 1
        self._text = text
        self._window = ""
        self._at = 0

    def peek(self) -> str:
        """Skip whitespace, and return the next character, or "" at the end."""
        while self._at < len(self._window) or self._extend():
            if self._window[self._at] not in " \t\r\n":
                return self._window[self._at]
            self._advance(self._at + 1)
        return ""

    def take(self, expected: str) -> str:
        found = self.peek()
        if not found or found not in expected:
            raise MalformedInput(f"expected {' or '.join(map(repr, expected))} in the JSON array")
        self._advance(self._at + 1)
        return found

    def value(self) -> str:
        """Return the text of the value at the position."""
        while True:
            try:
                _, end = _decode(self._window, self._at)
            except RecursionError:
                why = f"JSON is nested deeper than {guest_json.DEPTH_MAX} levels"
                raise MalformedInput(why) from None
            except json.JSONDecodeError as failure:
                is_too_long = len(self._window) - self._at > ITEM_CHARS_MAX
                if is_too_long and _is_cut_off(failure):
                    why = f"the item exceeds {ITEM_CHARS_MAX:,} characters"
                    raise MalformedInput(why) from None
                if is_too_long or not self._extend():
                    raise MalformedInput(f"the item is not valid JSON: {failure.msg}") from None
            except ValueError:
                why = (
                    f"the item has an integer of more than {sys.get_int_max_str_digits():,} digits"
                )
                raise MalformedInput(why) from None
            else:
                # A number near the end of the window may continue, as "1" does in "1e+5".
                if end + 2 < len(self._window) or not self._extend():
                    return self._advance(end)

    def _advance(self, end: int) -> str:
        passed = self._window[self._at : end]
        self.line += passed.count("\n")
        self._at = end
        return passed

    def _extend(self) -> bool:
        if more := self._text.read(CHUNK_CHARS):
            self._window = self._window[self._at :] + more
            self._at = 0
        return bool(more)
