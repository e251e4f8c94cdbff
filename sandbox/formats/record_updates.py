"""The keys of one update of a record, which the API, the host calls and the client share.

To add a key, declare it here, and convert it in `sync/records/updates.py`.
"""

import json
from functools import cache, partial
from types import UnionType
from typing import Any, NotRequired, TypedDict, get_origin, get_type_hints


class UpdateFields(TypedDict):
    """An update of one record. Each interface adds its own form of `files`."""

    id: str
    fields: dict[str, Any]
    apply: NotRequired[dict[str, Any]]
    version: NotRequired[str | None]
    force: NotRequired[bool]
    replace: NotRequired[bool]
    unchanged: NotRequired[list[str]]
    cleared: NotRequired[list[str]]
    initial: NotRequired[dict[str, Any]]
    derived: NotRequired[dict[str, Any]]
    by: NotRequired[str | None]


def empty_update() -> dict[str, Any]:
    """Return every key with the value that stands for its absence."""
    return {name: kind and kind() for name, kind in _plain_types().items()}


def describe_operation(value: object) -> str:
    """Put an operation from a patch into words. A peer may have written anything.

    >>> describe_operation({"add": -2, "needs": "0.11"})
    'add -2'
    """
    show = partial(json.dumps, ensure_ascii=False)
    match value:
        case {"add": amount}:
            return f"add {show(amount)}"
        case {"members": dict(members)}:
            changes = (
                f"{'include' if is_included else 'exclude'} {show(member)}"
                for member, is_included in members.items()
            )
            return ", ".join(changes) or "include nothing"
    return f"unknown operation {show(value)}"


@cache
def _plain_types() -> dict[str, type | None]:
    hints = get_type_hints(UpdateFields)
    kinds = {name: get_origin(hint) or hint for name, hint in hints.items()}
    return {name: None if kind is UnionType else kind for name, kind in kinds.items()}
