"""Compute the arguments of a tool call that a `where` rule compares.

A `where` rule holds a JSON object. It covers a call whose arguments equal that object once the
text arguments and the rule's free arguments are removed. Comparing whole objects means that no
value can be changed, moved to another argument, added or dropped.
"""

import hashlib
import json
from collections.abc import Collection, Mapping
from typing import Final

from sandbox.rules.destinations import TEXT_ARGUMENTS, KeyPath

_REMOVED: Final = object()


def bound_arguments(
    arguments: Mapping[str, object], free: Collection[KeyPath]
) -> dict[str, object]:
    """Return the arguments of a tool call that must equal those in an allow rule's `where` clause.

    This omits free-text arguments such as `body`. It also omits the scalar values at the key paths
    in `free`, which the rule allows to vary.

    >>> bound_arguments({"to": "ann", "body": "Hi", "edits": [{"old": "a"}]}, [("edits", "old")])
    {'to': 'ann'}
    """
    prefixes = {path[: end + 1] for path in free for end in range(len(path))}

    def prune(path: KeyPath, value: object) -> object:
        if path not in prefixes:
            return value
        # Only scalars are free. The keys of an object below a free argument could be recipients.
        if isinstance(value, dict):
            members = {key: prune((*path, key), child) for key, child in value.items()}
            kept = {key: child for key, child in members.items() if child is not _REMOVED}
            return kept or _REMOVED
        if isinstance(value, list):
            items = [prune(path, item) for item in value]
            return [item for item in items if item is not _REMOVED] or _REMOVED
        return _REMOVED if path in free else value

    pruned = {
        name: prune((name,), value)
        for name, value in arguments.items()
        if not (name in TEXT_ARGUMENTS and isinstance(value, str | None))
    }
    return {name: value for name, value in pruned.items() if value is not _REMOVED}


def canonical(arguments: object) -> str:
    """Return JSON that ignores key order but, unlike `==`, tells `true` from `1`."""
    return json.dumps(arguments, sort_keys=True)


def digest_of(arguments: object) -> str:
    """Return the hash of a tool call's arguments, as written in an `exactly` allow rule."""
    return hashlib.sha256(canonical(arguments).encode()).hexdigest()


def printable_json(value: object) -> str:
    """Format `value` as one line of JSON that is safe to display.

    Non-ASCII characters are kept, unless any character is unprintable. Then all of them are
    escaped.
    """
    text = json.dumps(value, ensure_ascii=False)
    return text if text.isprintable() else json.dumps(value)
