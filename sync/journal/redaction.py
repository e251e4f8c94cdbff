"""Describe what one reader is shown of stored data, in which secrets are redacted.

Redacting only a response is not enough. If a filter, an order or an index used the stored text, a
reader could compare it with guesses, and recover a secret one character at a time. So a query first
applies its reader's `Redaction`, and then works on the result alone.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

MARK: Final = "[redacted]"
_encode: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class Redaction:
    """Hides a fixed set of secrets. It may be used in any thread.

    Attributes:
        text: Replaces each secret in a string with `MARK`.
        fingerprint: Identifies the set, and is empty if the set is. Anything that is derived from
            redacted data is valid only for the same fingerprint.
    """

    text: Callable[[str], str] = field(default=str, compare=False)
    fingerprint: str = ""

    def finds(self, value: object) -> bool:
        """Return whether the JSON data `value` contains a secret."""
        return bool(self.fingerprint) and self.finds_in_text(_encode(value))

    def finds_in_text(self, text: str) -> bool:
        return self.text(text) != text

    def data(self, value: Any) -> Any:
        """Return the JSON data `value` as it is shown. Only a number changes its type."""
        if not self.finds(value):
            return value
        shown: Any = MARK
        whole: Any = MARK  # stands for a value whose secret is in its JSON, but in no single string
        if isinstance(value, str):
            shown = self.text(value)
        elif isinstance(value, dict):
            shown = self._members(value)
            whole = {MARK: MARK}
        elif isinstance(value, list | tuple):
            shown = [self.data(item) for item in value]
            whole = [MARK]
        return whole if self.finds(shown) else shown

    def _members(self, members: dict[str, Any]) -> dict[str, Any]:
        shown = {name: self.data(value) for name, value in members.items()}
        hidden = {self.data(name): shown.pop(name) for name in members if self.finds(name)}
        # Stored names are sorted, so the place of a redacted name would tell how it begins.
        return dict(sorted((shown | hidden).items())) if hidden else shown

    def restored(self, given: Any, stored: Sequence[Any]) -> Any:
        """Return `given`, with the original in place of each part that came back as it was shown.

        `stored` has the values that the reader was shown for this place. If `given` is an edited
        object or array, the first of them supplies its untouched members.
        """
        if not stored or MARK not in _encode(given):
            return given
        for value in stored:
            if _sorted_json(self.data(value)) == _sorted_json(given):
                return value
        before = stored[0]
        if isinstance(given, dict) and isinstance(before, dict):
            return {
                name: self.restored(value, [before[name]] if name in before else [])
                for name, value in given.items()
            }
        if isinstance(given, list) and isinstance(before, list):
            return self._restored_items(given, before)
        return given

    def _restored_items(self, given: list[Any], before: list[Any]) -> list[Any]:
        """Match untouched items by how they look, because they may have moved."""
        unused: dict[str, list[int]] = {}
        for index, item in enumerate(before):
            unused.setdefault(_sorted_json(self.data(item)), []).append(index)
        origins = [
            indexes.pop(0) if (indexes := unused.get(_sorted_json(item))) else None
            for item in given
        ]
        # An edited item is known only by its index, and only if no item was added or removed.
        edited = set(range(len(before))) - set(origins) if len(given) == len(before) else set()
        return [
            before[origin]
            if origin is not None
            else self.restored(item, [before[index]] if index in edited else [])
            for index, (item, origin) in enumerate(zip(given, origins, strict=True))
        ]


NO_REDACTION: Final = Redaction()


def _sorted_json(value: object) -> str:
    """Return a string key for comparing values, because 1 == True in Python."""
    return json.dumps(value, sort_keys=True)
