"""Decode and parse the text of runtime.toml and other TOML files, with the line of each key.

`tomli` parses the values, because `tomllib` reads TOML 1.1 only from Python 3.15. This module adds
what messages need: plain reasons for syntax errors, and the line number of each key.
"""

import re
import string
import unicodedata
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import tomli

from akshi_mesh.errors import UsageError
from sandbox.errors import without_password
from sandbox.formats.text_encoding import NotUtf8, decode_utf8

_SETTING: Final = re.compile(r"('[A-Za-z_][A-Za-z0-9_]{0,63})=[^']{1,512}'")
KeyPath = tuple[str | int, ...]

CONFIG_CHARS_MAX = 1 << 20  # much more than 64 agents with 256 lines each
_END_OF_FILE = "\x1a"  # some DOS programs write it at the end
# Typographic characters that word processors put in place of the TOML ones.
_LOOK_ALIKE_CHARACTERS = {
    **dict.fromkeys("“”„‟«»″", '"'),
    **dict.fromkeys("‘’‚‛′", "'"),
    **dict.fromkeys("–—−", "-"),
    "＝": "=",
}
_NOT_AFTER_NUMBER = frozenset(string.ascii_letters + ".:/-")  # no number ends with one of these
Match = Callable[[str, int], re.Match[str] | None]  # a compiled pattern's `match` method
_SYNTAX_PLACE = re.compile(r" \(at line (\d+), column (\d+)\)$")
_BLANK = re.compile(r"(?:[ \t\r\n]|#[^\n]*\n)*(?:#[^\n]*)?")
_SPACE = re.compile(r"[ \t]*")
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")
_BARE_VALUE = re.compile(r"[^,\]}#\n]*")
# Longest first, so that a triple quote is not read as an empty string plus a quote.
_STRING = re.compile(
    r'"""(?:\\.|(?!""")[^\\])*"""(?:"{0,2})'
    r"|'''(?:(?!''').)*'''(?:'{0,2})"
    r'|"(?:\\.|[^"\\])*"'
    r"|'[^']*'",
    re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Problem:
    """A configuration error or warning, with its line number if known."""

    file: str
    line: int | None
    text: str

    def __post_init__(self) -> None:
        """Remove credentials, since people copy such messages into logs and bug reports."""
        text = _SETTING.sub(r"\1=…'", without_password(self.text))
        object.__setattr__(self, "text", text)

    def __str__(self) -> str:
        where = self.file if self.line is None else f"{self.file} line {self.line}"
        return f"{where}: {self.text}"


class ConfigError(UsageError):
    """The configuration is invalid. `problems` lists every error in line order."""

    def __init__(self, problems: Sequence[Problem], *, hint: str = "") -> None:
        assert problems, "a ConfigError needs at least one problem"
        super().__init__("; ".join(map(str, problems)), hint=hint)
        self.problems = tuple(problems)

    @property
    def line(self) -> int | None:
        """Return the line of the first problem."""
        return self.problems[0].line


def decode_text(data: bytes, *, file: str) -> str:
    """Decode UTF-8, with or without a byte order mark and with any line ends.

    Raises:
        ConfigError: `data` has another encoding; the message names the first wrong byte.
    """
    try:
        text = decode_utf8(data)
    except NotUtf8 as failure:
        raise ConfigError([Problem(file, failure.line, str(failure))]) from failure
    if "\n" not in text:
        text = text.replace("\r", "\n")
    if text.rstrip().endswith(_END_OF_FILE):
        text = text.rstrip().rstrip(_END_OF_FILE) + "\n"
    return text


def parse_toml(text: str, *, file: str) -> tuple[dict[str, object], dict[KeyPath, int]]:
    """Parse TOML `text`, and return its values and the line number of each key.

    Raises:
        ConfigError: `text` is too long or is not valid TOML.
    """
    if len(text) > CONFIG_CHARS_MAX:
        raise ConfigError(
            [Problem(file, 1, f"the file is longer than {CONFIG_CHARS_MAX} characters")]
        )
    values = toml_values(text, file=file)
    try:
        return values, key_lines(text)
    except RecursionError as failure:
        raise ConfigError(
            [Problem(file, 1, "the file's values are nested too deeply")]
        ) from failure


def toml_values(text: str, *, file: str) -> dict[str, Any]:
    """Parse TOML `text` into a dict. `file` is the file name to use in error messages.

    Raises:
        ConfigError: `text` is not valid TOML.
    """
    try:
        return tomli.loads(text)
    except tomli.TOMLDecodeError as failure:
        raise ConfigError([_syntax_problem(failure, text, file)]) from failure
    except RecursionError as failure:
        raise ConfigError(
            [Problem(file, 1, "the file's values are nested too deeply")]
        ) from failure
    except ValueError as failure:  # a number with more digits than Python accepts
        raise ConfigError([Problem(file, 1, str(failure).split(";")[0].lower())]) from failure


def _syntax_problem(failure: tomli.TOMLDecodeError, text: str, file: str) -> Problem:
    message = str(failure)
    place = _SYNTAX_PLACE.search(message)
    if place is None:  # "(at end of document)"
        lines = text.rstrip().split("\n")
        why = describe_invalid_character(lines[-1], len(lines[-1]) + 1) or "unexpected end of file"
        return Problem(file, len(lines), f"not toml: {why}")
    number, column = map(int, place.groups())
    line = text.split("\n")[number - 1]
    why = describe_invalid_character(line, column)
    if line.lstrip().startswith(("```", "~~~")):
        why = "this line is a Markdown code fence; delete both fences"
    if not why:
        why = message[: place.start()]
        why = f"{why[:1].lower()}{why[1:]}{_remedy(why, line, column)}"
    return Problem(file, number, f"not toml: {why}")


def _remedy(why: str, line: str, column: int) -> str:
    """Suggest a fix for an obvious syntax error, without quoting values, which may be secret."""
    before = line[: column - 1]
    rest = line[column - 1 :]
    if why.startswith(("Unescaped '\\'", "Invalid hex value")):
        return r": put a string that contains \ in single quotes, as in 'C:\users'"
    if why.startswith("Invalid value") and rest.split("#")[0].strip().lower() in ("true", "false"):
        return ": write true and false in lower case"
    is_word = why.startswith("Invalid value") and rest[:1] not in ("", "#", ",")
    is_longer = (
        why.startswith("Expected newline")
        and before[-1:].isalnum()
        and rest[0] in _NOT_AFTER_NUMBER
    )
    return ': write text in quotes, as in "off"' if is_word or is_longer else ""


def describe_invalid_character(line: str, column: int) -> str:
    """Describe the non-ASCII character, such as a curly quote, that caused a TOML syntax error.

    `column` is the 1-based position of the error. Return "" if no such character is found.

    >>> describe_invalid_character("name = “reader”", 8)
    'column 8: “ (left double quotation mark), toml expects "'
    """
    at = column - 1
    if not (at < len(line) and not line[at].isascii()):
        # With a wrong closing quote, the parser reports the end of the line.
        at = next((place for place, sign in enumerate(line) if sign in _LOOK_ALIKE_CHARACTERS), -1)
    if at < 0:
        return ""
    sign = line[at]
    name = unicodedata.name(sign, f"character {ord(sign):#x}").lower()
    shown = f"{sign} ({name})" if sign.isprintable() else name
    wanted = _LOOK_ALIKE_CHARACTERS.get(sign) or ("a space" if sign.isspace() else "")
    return f"column {at + 1}: {shown}" + (f", toml expects {wanted}" if wanted else "")


def key_lines(text: str) -> dict[KeyPath, int]:
    r"""Map each key, table and array element to the 1-based line where it first appears.

    >>> key_lines('[[agents]]\nname = "a"\n')
    {('agents',): 1, ('agents', 0): 1, ('agents', 0, 'name'): 2}

    Args:
        text: TOML that `tomli.loads` accepts; for other text the result is undefined.
    """
    return _Scan(text).run()


class _Scan:
    """A single-pass scanner that finds the line number of each key in valid TOML text."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._starts = [0] + [match.end() for match in re.finditer("\n", text)]
        self._found: dict[KeyPath, int] = {}
        self._tables_in: dict[KeyPath, int] = {}  # the number of tables in each array so far

    def run(self) -> dict[KeyPath, int]:
        table: KeyPath = ()
        self._skip(_BLANK.match)
        while self._at < len(self._text):
            if self._text[self._at] == "[":
                table = self._header()
            else:
                self._pair(table)
            self._skip(_BLANK.match)
        return self._found

    def _header(self) -> KeyPath:
        """Read ``[a.b]`` or ``[[a.b]]``, and return the path of the table that it opens."""
        opening = self._at
        is_array = self._text.startswith("[[", self._at)
        self._at += 2 if is_array else 1
        parts = self._key()
        self._at += 2 if is_array else 1
        path: KeyPath = ()
        for part in parts[:-1]:
            path = self._enter((*path, part), opening)
        path = (*path, parts[-1])
        if is_array:
            self._note(path, opening)
            number = self._tables_in.get(path, 0)
            self._tables_in[path] = number + 1
            path = (*path, number)
        else:
            path = self._enter(path, opening)
        self._note(path, opening)
        return path

    def _enter(self, path: KeyPath, at: int) -> KeyPath:
        """Record that the TOML table `path` appears at offset `at`, and return its full key path.

        For an array of tables, the index of the latest element is appended.
        """
        self._note(path, at)
        number = self._tables_in.get(path)
        return path if number is None else (*path, number - 1)

    def _pair(self, table: KeyPath) -> None:
        opening = self._at
        path = table
        for part in self._key():
            path = (*path, part)
            self._note(path, opening)
        self._at += 1  # the "="
        self._skip(_SPACE.match)
        self._value(path)

    def _key(self) -> list[str]:
        """Consume a TOML key such as ``a.b`` and any trailing whitespace, and return its parts."""
        parts: list[str] = []
        while True:
            self._skip(_SPACE.match)
            if self._text[self._at] in "\"'":
                quoted = self._take(_STRING.match)
                parts.append(str(tomli.loads(f"key = {quoted}")["key"]))
            else:
                parts.append(self._take(_BARE_KEY.match))
            self._skip(_SPACE.match)
            if self._text[self._at] != ".":
                return parts
            self._at += 1

    def _value(self, path: KeyPath) -> None:
        first = self._text[self._at]
        if first in "\"'":
            self._take(_STRING.match)
        elif first == "[":
            self._array(path)
        elif first == "{":
            self._inline_table(path)
        else:
            self._take(_BARE_VALUE.match)

    def _array(self, path: KeyPath) -> None:
        self._at += 1
        number = 0
        while True:
            self._skip(_BLANK.match)
            if self._text[self._at] == "]":
                self._at += 1
                return
            self._note((*path, number), self._at)
            self._value((*path, number))
            number += 1
            self._skip(_BLANK.match)
            if self._text[self._at] == ",":
                self._at += 1

    def _inline_table(self, path: KeyPath) -> None:
        self._at += 1
        while True:
            self._skip(_BLANK.match)
            if self._text[self._at] == "}":
                self._at += 1
                return
            self._pair(path)
            self._skip(_BLANK.match)
            if self._text[self._at] == ",":
                self._at += 1

    def _note(self, path: KeyPath, at: int) -> None:
        self._found.setdefault(path, bisect_right(self._starts, at))

    def _skip(self, read: Match) -> None:
        match = read(self._text, self._at)
        assert match is not None, "the pattern matches the empty text"
        self._at = match.end()

    def _take(self, read: Match) -> str:
        match = read(self._text, self._at)
        assert match is not None, "tomli accepted this text"
        self._at = match.end()
        return match.group()
