"""Parse `.env` files, in the syntax of python-dotenv."""

import json
import re
from dataclasses import dataclass, field
from typing import Final

_ASSIGNMENT: Final = re.compile(r"[ \t]*(?:export[ \t]+)?([^\s=#]+)[ \t]*=")
_VALUE_IN_QUOTES: Final = re.compile(r"""[ \t]*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')""", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(.)")
_COMMENT: Final = re.compile(r"[ \t]#")
# The escape sequences that each kind of quote supports.
_ESCAPES: Final = {
    "'": {"\\": "\\", "'": "'"},
    '"': dict(zip("\\'\"abfnrtv", "\\'\"\a\b\f\n\r\t\v", strict=True)),
}


@dataclass(frozen=True, slots=True)
class Dotenv:
    """The variables of a `.env` file, and the numbers of the lines that could not be parsed."""

    variables: dict[str, str] = field(default_factory=dict, repr=False)
    invalid_lines: list[int] = field(default_factory=list)


def parse_dotenv(data: bytes) -> Dotenv:
    """Parse a UTF-8 or UTF-16 file. References such as `${NAME}` are not expanded."""
    text = data.decode(json.detect_encoding(data), errors="replace")
    text = text.replace("\r\n", "\n").replace("\r", "\n") + "\n"
    found = Dotenv()
    start = 0
    line_number = 1
    while start < len(text):
        end = text.index("\n", start)
        value = None
        if assignment := _ASSIGNMENT.match(text, start):
            value, end = _read_value(text, assignment.end())
        if assignment and value is not None and "\N{REPLACEMENT CHARACTER}" not in value:
            found.variables[assignment[1]] = value
        elif not _is_blank_or_comment(text[start:end]):
            found.invalid_lines.append(line_number)
        line_number += text.count("\n", start, end + 1)
        start = end + 1
    return found


def _read_value(text: str, start: int) -> tuple[str | None, int]:
    """Parse the `.env` value that begins at offset `start` of `text`.

    Return the value (None if it is malformed) and the offset at which its last line ends.
    """
    quoted = _VALUE_IN_QUOTES.match(text, start)
    if quoted is None:
        end = text.index("\n", start)
        value = _COMMENT.split(text[start:end], maxsplit=1)[0].strip()
        return (None if value.startswith(("'", '"', "`")) else value), end
    end = text.index("\n", quoted.end())
    if not _is_blank_or_comment(text[quoted.end() : end]):
        return None, end
    escapes = _ESCAPES[quoted[1][0]]
    return _ESCAPE.sub(lambda escape: escapes.get(escape[1], escape[0]), quoted[1][1:-1]), end


def _is_blank_or_comment(text: str) -> bool:
    return text.lstrip()[:1] in ("", "#")
