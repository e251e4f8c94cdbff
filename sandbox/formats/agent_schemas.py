"""Validate the JSON text in which a typed agent's schemas are stored and sent to peers."""

from typing import Final

from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.formats.a2a.protocol import Json

SCHEMAS_BYTES_MAX: Final = 16 << 10  # for both; about 300 fields, and fits a directory response
UNKNOWN_SCHEMAS: Final = "{}"  # the agent is typed, but its schemas are not available
SCHEMA_KEYS: Final = ("input_schema", "output_schema")
AMBIGUOUS_UNION: Final = "ambiguous union: "  # starts the SDK's `$comment` in an input schema
ADD_TAG: Final = 'give each class its own tag, such as kind: Literal["a"] = "a"'
_WARNING_CHARS_MAX: Final = 400  # the SDK names at most four pairs of classes


def union_warning(input_schema: Json) -> str:
    """Return an agent's warning about unreachable classes as one printable line, or ""."""
    comment = str(input_schema.get("$comment"))[:_WARNING_CHARS_MAX]
    return comment if comment.startswith(AMBIGUOUS_UNION) and comment.isprintable() else ""


def read_schemas(text: str) -> str:
    """Validate untrusted JSON with a typed agent's two schemas, and return it in compact form.

    Raises:
        MalformedInput: It is invalid, too large or too deeply nested.
    """
    if len(text.encode()) > SCHEMAS_BYTES_MAX:
        raise MalformedInput(f"the schemas exceed {SCHEMAS_BYTES_MAX >> 10} KiB; use smaller types")
    guest_json.check_depth("[" * 8 + text)  # leave room for the listing around them
    found = guest_json.read(text)
    if not isinstance(found, dict) or any(type(found.get(key)) is not dict for key in SCHEMA_KEYS):
        raise MalformedInput(f"expected the objects {' and '.join(SCHEMA_KEYS)}")
    return guest_json.write({key: found[key] for key in SCHEMA_KEYS})


def schemas_in(entry: Json) -> str:
    """Return the `schemas` of an untrusted or stored entry, in the form of `Profile.schemas`."""
    text = entry.get("schemas")
    try:
        return read_schemas(text) if isinstance(text, str) and text else ""
    except MalformedInput:
        return UNKNOWN_SCHEMAS
