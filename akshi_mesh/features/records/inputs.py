"""Parse the fields and IDs that commands take, and the records in a CSV or JSON Lines file."""

import json
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_text
from akshi_mesh.cli.input_files import open_input_file
from akshi_mesh.errors import UsageError
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sync.errors import JournalError
from sync.records.changes import check_id, checked_values, make_patches
from sync.records.merge import MergedRecord

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cells import row_to_json
    from akshi_schema.convert import Json, Mismatch, folded
else:
    from sandbox.sdk.python.akshi_schema.cells import row_to_json
    from sandbox.sdk.python.akshi_schema.convert import Json, Mismatch, folded

FORMATS: Final = {"": "jsonl", ".jsonl": "jsonl", ".ndjson": "jsonl", ".csv": "csv", ".tsv": "csv"}
TYPES: Final = {"integer": int, "number": float, "boolean": bool, "array": list, "object": dict}
IDS_BYTES_MAX: Final = 16 << 20  # about 500,000 random IDs
_AMOUNT: Final = re.compile(r"[+-]?[0-9]{1,40}(\.[0-9]{1,40})?")  # the node has the exact limits
_SYNTAX: Final = "write text as status=done, and other values as JSON, as in hours:=2.5"


def parse_fields(words: Sequence[str] | None) -> Json:
    """Parse words such as ``status=done``, ``hours:=2.5`` and ``{"due": null}``."""
    fields: Json = {}
    for word in words or ():
        name, equals, text = word.partition("=")
        found = None
        if word == "-" or word.lstrip().startswith("{"):
            found = _parse_json(given_text(word))
        elif equals:
            found = {name[:-1]: _parse_json(text)} if name.endswith(":") else {name: text}
        if not isinstance(found, dict):
            raise UsageError(f"could not read {word[:60]!r} as fields", hint=_SYNTAX)
        if repeated := fields.keys() & found:
            raise UsageError(f"the field {min(repeated)!r} was given twice")
        fields |= found
    return fields


def _parse_json(text: str) -> Any:
    try:
        value = guest_json.read(text)
    except MalformedInput as failure:
        raise UsageError(f"could not read {text[:60]!r}: {failure.why}", hint=_SYNTAX) from None
    if rounding := guest_json.rounding_note(text):
        output.note(rounding)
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
    if not (name and _AMOUNT.fullmatch(text)):
        raise UsageError(f"invalid --add {word[:60]!r}: expected NAME=NUMBER, as in qty=-2")
    if "." not in text:
        return name, int(text)
    is_exact = Decimal(repr(float(text))) == Decimal(text)
    return name, float(text) if is_exact else f"{Decimal(text):f}"


def read_ids() -> list[str]:
    """Return the distinct IDs on standard input. Raises UsageError for any bad line."""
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


def read_updates(
    file: Path,
    file_format: str | None,
    encoding: str | None,
    id_field: str,
    types: Sequence[str] | None,
    *,
    keep_quotes: bool,
) -> dict[str, Json]:
    """Return the fields of each record in `file`, by ID. Raises UsageError for any bad line."""
    kinds = dict(word.rpartition("=")[::2] for word in types or ())
    if not set(kinds.values()) <= TYPES.keys():
        raise UsageError(f"--type takes COLUMN=TYPE, where TYPE is one of {', '.join(TYPES)}")
    updates: dict[str, Json] = {}
    delimiter = ""
    with ExitStack() as stack:
        rows = open_input_file(stack, file, FORMATS, file_format, encoding, keep_quotes=keep_quotes)
        rows.rerun_flags = ""
        if kinds and rows.format != "csv":
            raise UsageError("--type does not apply to JSON Lines, whose values have their types")
        for part in map(json.loads, rows):
            try:
                row = part["data"]
                if rows.format == "csv":
                    delimiter = part["metadata"]["akshi"]["csv"]
                    row = _converted(row, kinds, delimiter)
                record_id, fields = _split(row, id_field)
                if record_id in updates:
                    raise UsageError(f"the ID {record_id!r} occurs a second time")
                # This finds a record that is too large, before any other is written.
                make_patches(record_id, MergedRecord(), checked_values(fields), own_log="", floor=0)
            except (UsageError, JournalError, Mismatch) as failure:
                why = f"{rows.name}, line {rows.line}: {failure}; nothing was written"
                raise UsageError(why, hint=getattr(failure, "hint", "")) from None
            updates[record_id] = fields
    if delimiter and (flags := shlex.join(_type_flags(list(updates.values()), delimiter))):
        output.note(f"cells are stored as text; for numbers and booleans, repeat with {flags}")
    return updates


def _type_flags(rows: list[Json], delimiter: str) -> Iterator[str]:
    """Yield --type for each column of text whose cells are all numbers or all booleans."""
    for name in rows[0]:
        cells = {row[name] for row in rows if isinstance(row.get(name), str)}
        if not cells or any(cell.startswith(("0", "+")) and cell[1:].isdigit() for cell in cells):
            continue  # a postal code or a phone number would lose its first character
        for kind in ("integer", "number", "boolean"):
            with suppress(UsageError, Mismatch):
                for cell in cells:
                    _converted({name: cell}, {name: kind}, delimiter)
                yield from ("--type", f"{name}={kind}")
                break


def _converted(cells: dict[str, str], kinds: dict[str, str], delimiter: str) -> Json:
    if missing := kinds.keys() - cells.keys():
        raise UsageError(f"--type names {min(missing)!r}, which is not a column")
    columns = {name: {"type": kinds.get(name, "string")} for name in cells}
    row = row_to_json(cells, {"type": "object", "properties": columns}, delimiter)
    for name in kinds.keys() & row:
        if not isinstance(row[name], TYPES[kinds[name]]):
            raise UsageError(f"{name}: {cells[name][:60]!r} is not a valid {kinds[name]}")
    return dict.fromkeys(cells) | row


def _split(row: object, id_field: str) -> tuple[str, Json]:
    """Return the ID and the fields of a row, or of a line of `records list --json`."""
    if not isinstance(row, dict):
        raise UsageError("expected a JSON object", hint="to convert an array: jq -c '.[]' FILE")
    similar = (
        name for name in [id_field, *row] if name in row and folded(name) == folded(id_field)
    )
    record_id = row.pop(next(similar, id_field), None)
    if type(record_id) not in {str, int}:
        why = f"expected text or an integer in {id_field!r}"
        raise UsageError(why, hint="name the column that identifies each record with --id")
    if row.keys() >= {"journal", "version", "conflicts"} and isinstance(row.get("value"), dict):
        return check_id(str(record_id)), row["value"]
    row.pop("", None)  # pandas and R write their row numbers in a column without a name
    return check_id(str(record_id)), row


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
