"""Parse a condition on the command line, such as ``qty < 5``.

A shell removes quotes, and quoting text twice is tedious. A value is therefore JSON if it parses,
and text otherwise. That guess is wrong for text that looks like JSON, such as a postal code, so
each condition remembers the other reading, and the command can point it out.
"""

import json
import re
from dataclasses import dataclass
from typing import Any, Final

from akshi_mesh.commands.records.inputs import check_utf8
from akshi_mesh.errors import UsageError
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json

OPERATORS: Final = ("==", "<", "<=", ">", ">=", "in", "prefix", "has")
# This also finds operators that do not exist, such as != and =, so that the error can name them.
_OPERATOR: Final = re.compile(r"[!<=>~]{1,3}|(?<=\s)(?:in|prefix|has)(?=\s)")
# Python or SQL that is not JSON: single quotes, a constant, or a second condition.
_FOREIGN: Final = re.compile(r"^(?:'.*'|True|False|None)$|\s(?i:and|or)\s+\w+\s*[<=>]")
# A number with a comma, or a date that ends in its year. As text, 9,50 is greater than 10,00.
_LOCAL_FORM: Final = re.compile(r"-?\d[\d.]*,[\d,.]*\d|(?:\d\d?[./-]){2}\d{4}")
_SYNTAX: Final = (
    "write FIELD OPERATOR VALUE in quotes, as in 'qty < 5'; "
    f"the operators are {' '.join(OPERATORS)}"
)


@dataclass(frozen=True, slots=True)
class TypedCondition:
    """A parsed condition. `as_text` is its value with numbers, booleans and null left as text."""

    field: str
    operator: str
    value: Any
    as_text: Any

    @classmethod
    def parse(cls, word: str) -> TypedCondition:
        """Raise UsageError unless `word` is a field, an operator and a value."""
        check_utf8(word)
        field, operator, text = _split(word.strip())
        try:
            value = guest_json.read(text)
        except MalformedInput:
            if operator[0] in "<>" and _LOCAL_FORM.fullmatch(text):
                why = f"{word[:60]!r} would compare text, letter by letter"
                hint = "write it like 1200.50 or 2027-06-01; to compare text, add double quotes"
                raise UsageError(why, hint=hint) from None
            value = text
            as_text = text
        else:
            if operator != "prefix" and (rounding := guest_json.rounding_problem(text)):
                raise UsageError(rounding)
            as_text = _as_text(text, value, is_list=operator == "in")
        if operator == "in" and not isinstance(value, list):
            why = f"could not read the condition {word[:60]!r}: `in` takes a JSON array"
            raise UsageError(why, hint="""write it as in 'depot in ["a", "b"]'""")
        if operator == "prefix" and not isinstance(value, str):
            return cls(field, operator, text, text)  # a prefix is always text
        return cls(field, operator, value, as_text)

    def __str__(self) -> str:
        is_plain = self.field.isidentifier()
        field = self.field if is_plain else json.dumps(self.field, ensure_ascii=False)
        return f"{field} {self.operator} {json.dumps(self.value, ensure_ascii=False)}"

    @property
    def triple(self) -> list[Any]:
        return [self.field, self.operator, self.value]

    @property
    def has_foreign_syntax(self) -> bool:
        """Whether the value is text that was probably meant as Python or SQL."""
        return isinstance(self.value, str) and bool(_FOREIGN.search(self.value))

    def other_reading(self) -> TypedCondition | None:
        """Return the condition with its value as text, unless that is the same."""
        if self.value == self.as_text:
            return None
        return TypedCondition(self.field, self.operator, self.as_text, self.as_text)


def _split(word: str) -> tuple[str, str, str]:
    """Return the field, the operator and the text of the value."""
    field = None
    rest = word
    if word.startswith('"'):  # a name that contains an operator is written as a JSON string
        try:
            field, end = json.JSONDecoder().raw_decode(word)
        except ValueError:
            raise _unreadable(word, "its field has invalid quotes") from None
        rest = word[end:]
    found = _OPERATOR.search(rest)
    if found is None:
        raise _unreadable(word, "it has no operator")
    if found[0] not in OPERATORS:
        raise _unreadable(word, f"{found[0]} is not an operator")
    before = rest[: found.start()].strip()
    if bool(before) == bool(field):
        raise _unreadable(word, "it must start with one field")
    text = rest[found.end() :].strip()
    if not text:
        raise _unreadable(word, 'it has no value, and empty text is written as ""')
    return field or before, found[0], text


def _as_text(text: str, value: object, *, is_list: bool) -> Any:
    if is_list and isinstance(value, list):
        spelled = json.loads(text, parse_int=str, parse_float=str)
        return [item if isinstance(item, str) else json.dumps(item) for item in spelled]
    return value if isinstance(value, str) else text


def _unreadable(word: str, why: str) -> UsageError:
    return UsageError(f"could not read the condition {word[:60]!r}: {why}", hint=_SYNTAX)
