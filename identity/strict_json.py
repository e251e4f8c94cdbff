"""A strict JSON parser that rejects input on which parsers could disagree.

It rejects duplicate keys, NaN, infinities, integers over 20 characters, and invalid Unicode. The
caller must limit the input's length.
"""

import json
import math
from typing import Any, NoReturn

from identity.errors import Malformed


def loads(text: str) -> Any:
    """Parse `text`. Raises Malformed if it is not strict JSON or is nested too deeply."""
    return _decode(_DECODER, text)


def check(text: str) -> None:
    """Raise Malformed if `loads` would. This is several times faster if `text` has many floats."""
    shape = text.encode(errors="replace").translate(_NUMBER_SHAPES)
    # A float overflows only with a three-digit exponent, or else with over 200 digits.
    may_overflow = b"e000" in shape or b"0" * 200 in shape
    _decode(_DECODER if may_overflow else _FLOAT_SKIPPER, text)


def _decode(decoder: json.JSONDecoder, text: str) -> Any:
    try:
        value = decoder.decode(text)
        text.encode()  # rejects lone surrogates; escaped ones are checked next
        if "\\ud" in text or "\\uD" in text:
            json.dumps(value, ensure_ascii=False).encode()
    except json.JSONDecodeError as failure:
        raise Malformed("json", f"not JSON at character {failure.pos}") from failure
    except UnicodeEncodeError as failure:
        raise Malformed("json", "a string is not valid unicode") from failure
    except RecursionError as failure:
        raise Malformed("json", "nested too deeply") from failure
    return value


def _pairs(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    table = dict(pairs)
    if len(table) != len(pairs):
        raise Malformed("json", "a key occurs twice")
    return table


def _constant(name: str) -> NoReturn:
    raise Malformed("json", f"{name} is not JSON")


def _integer(digits: str) -> int:
    # Every 64-bit number has at most twenty characters; int() of a megabyte of digits takes
    # seconds.
    if len(digits) > 20:
        raise Malformed("json", "an integer exceeds 64 bits")
    return int(digits)


def _finite(digits: str) -> float:
    number = float(digits)
    if not math.isfinite(number):
        raise Malformed("json", "a number is not finite")
    return number


# Created once: `json.loads` with hooks creates a decoder for each text.
_DECODER = json.JSONDecoder(
    object_pairs_hook=_pairs, parse_constant=_constant, parse_int=_integer, parse_float=_finite
)
_FLOAT_SKIPPER = json.JSONDecoder(
    object_pairs_hook=_pairs, parse_constant=_constant, parse_int=_integer, parse_float=len
)
_NUMBER_SHAPES = bytes.maketrans(b"123456789E+", b"000000000ee")
