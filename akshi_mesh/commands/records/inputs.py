"""Parse the fields and IDs that commands take."""

import re
import shlex
from collections.abc import Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.cli.arguments import given_text
from akshi_mesh.errors import UsageError
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.convert import Json
else:
    from sandbox.sdk.python.akshi_schema.convert import Json

IDS_BYTES_MAX: Final = 16 << 20  # about 500,000 random IDs
_AMOUNT: Final = re.compile(r"[+-]?[0-9]{1,40}(\.[0-9]{1,40})?")  # the node has the exact limits
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_OPERATOR_SIGNS: Final = tuple("+-*/<>!")
_SYNTAX: Final = "write text as status=done, and other values as JSON, as in hours:=2.5"


def check_utf8(word: str) -> None:
    """Raise UsageError if an argument has invalid bytes, which Python decodes as surrogates."""
    if _SURROGATE.search(word):
        why = f"could not read {word[:60]!r}: it is not valid UTF-8"
        raise UsageError(why, hint="set your terminal's encoding to UTF-8")


def parse_by(by: str | None) -> str | None:
    """Return the checked value of --by."""
    if by is None:
        return None
    from sync.errors import JournalError
    from sync.records.changes import check_by

    try:
        return check_by(by)
    except JournalError as failure:
        raise UsageError(str(failure)) from None


def parse_fields(words: Sequence[str] | None) -> Json:
    """Parse words such as ``status=done``, ``hours:=2.5`` and ``{"due": null}``."""
    fields: Json = {}
    for word in words or ():
        check_utf8(word)
        name, equals, text = word.partition("=")
        found = None
        if word == "-" or word.lstrip().startswith("{"):
            found = _parse_json(given_text(word))
        elif equals:
            _refuse_operator(name.removesuffix(":"), text, 'in a JSON object, as in {"A+": 5}')
            found = {name[:-1]: _parse_json(text)} if name.endswith(":") else {name: text}
        if not isinstance(found, dict):
            raise UsageError(f"could not read {word[:60]!r} as fields", hint=_SYNTAX)
        if repeated := fields.keys() & found:
            raise UsageError(f"the field {min(repeated)!r} was given twice")
        fields |= found
    return fields


def _refuse_operator(name: str, text: str, literal_form: str) -> None:
    """Raise UsageError for a word such as ``fine+=5``, which would name the field ``fine+``."""
    if not name.endswith(_OPERATOR_SIGNS):
        return
    sign = name[-1]
    field = name[:-1].strip()[:60]
    operand = text.strip()[:60]
    if sign in "<>!":
        hint = "to compare values, use `records find`"
    elif sign in "*/":
        hint = "write the result as NAME=TEXT or NAME:=JSON"
    elif _AMOUNT.fullmatch(operand):
        is_negative = (sign == "-") != operand.startswith("-")
        amount = ("-" if is_negative else "") + operand.lstrip("+-")
        hint = f"to change a counter, use --add {shlex.quote(f'{field}={amount}')}"
    else:
        flag = "--include" if sign == "+" else "--exclude"
        hint = f"to change a set, use {flag} {shlex.quote(f'{field}={operand}')}"
    raise UsageError(
        f"could not read the field {name[:60]!r}: {sign}= is not an operator here",
        hint=f"{hint}; if the name really ends in {sign}, write it {literal_form}",
    )


def _parse_json(text: str) -> Any:
    try:
        value = guest_json.read(text)
    except MalformedInput as failure:
        raise UsageError(f"could not read {text[:60]!r}: {failure.why}", hint=_SYNTAX) from None
    if rounding := guest_json.rounding_problem(text):
        raise UsageError(rounding)
    return value


def parse_operations(
    additions: Sequence[str], included: Sequence[str], excluded: Sequence[str]
) -> Json:
    """Return the API's `apply` for the values of --add, --include and --exclude."""
    sets: dict[str, dict[str, bool]] = {}
    for flag, words in (("--include", included), ("--exclude", excluded)):
        is_member = flag == "--include"
        for word in words:
            name, _, member = word.partition("=")
            if not (name and member) or name.endswith(":"):
                raise UsageError(f"invalid {flag} {word[:60]!r}: expected NAME=TEXT")
            if sets.setdefault(name, {}).setdefault(member, is_member) != is_member:
                raise UsageError(f"{member[:60]!r} is both included in and excluded from {name!r}")
    operations: Json = {name: {"members": members} for name, members in sets.items()}
    for word in additions:
        name, amount = _parse_addition(word)
        if name in operations:
            raise UsageError(f"the field {name!r} was given twice")
        operations[name] = {"add": amount}
    return operations


def _parse_addition(word: str) -> tuple[str, object]:
    name, _, text = word.partition("=")
    if name.endswith(":"):
        return name[:-1], _parse_json(text)
    _refuse_operator(name, text, "with :=, as in A+:=5")
    if not (name and _AMOUNT.fullmatch(text)):
        raise UsageError(f"invalid --add {word[:60]!r}: expected NAME=NUMBER, as in qty=-2")
    if "." not in text:
        return name, int(text)
    is_exact = Decimal(repr(float(text))) == Decimal(text)
    return name, float(text) if is_exact else f"{Decimal(text):f}"


def read_ids() -> list[str]:
    """Return the distinct IDs on standard input. Raises UsageError for any bad line."""
    from sync.errors import JournalError
    from sync.records.changes import check_id

    record_ids = []
    # `splitlines` would also split at characters that an ID may contain.
    for number, line in enumerate(given_text("-", bytes_max=IDS_BYTES_MAX).split("\n"), 1):
        if record_id := line.removesuffix("\r"):
            try:
                record_ids.append(check_id(record_id))
            except JournalError as failure:
                why = f"standard input, line {number}: {failure}; nothing was erased"
                raise UsageError(why) from None
    if not record_ids:
        raise UsageError("nothing was erased: standard input has no IDs")
    return list(dict.fromkeys(record_ids))


def parse_files(words: list[str], fields: dict[str, Any], *, is_stdin_used: bool) -> dict[str, str]:
    """Return the path for each field, from the values of --file."""
    paths: dict[str, str] = {}
    for word in words:
        name, _, path = word.partition("=")
        if not (name and path):
            raise UsageError(f"invalid --file {word!r}: expected NAME=PATH")
        if name in paths or name in fields:
            raise UsageError(f"the field {name!r} was given twice")
        if path == "-" and (is_stdin_used or path in paths.values()):
            raise UsageError("only one - can be given, because it reads standard input")
        paths[name] = path
    return paths
