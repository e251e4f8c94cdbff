"""Describe what one reader is shown of stored data, in which secrets are redacted.

Redacting only a response is not enough. If a filter, an order or an index used the stored text, a
reader could compare it with guesses, and recover a secret one character at a time. So a query first
applies its reader's `Redaction`, and then works on the result alone.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sync.errors import JournalError

MARK: Final = "[redacted]"
_encode: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class SortedMembers(list[Any]):
    """A list that the node has sorted, so that the place of a secret would tell how it begins.

    Only such a list is shown in another order. Testing whether just any list is sorted would
    itself compare the secret with its neighbors, which a reader may have chosen.
    """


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
        elif isinstance(value, SortedMembers):
            hidden = sorted(map(self.data, filter(self.finds, value)), key=_encode)
            shown = [item for item in value if not self.finds(item)] + hidden
            whole = [MARK]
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

        Raises:
            JournalError: An edited item of an array has a secret, and its origin is unknown.
        """
        if not stored or MARK not in _encode(given):
            return given
        for value in stored:
            if _sorted_json(self.data(value)) == _sorted_json(given):
                return value
        before = stored[0]
        if isinstance(given, dict) and isinstance(before, dict):
            return self._restored_members(given, before)
        if isinstance(given, list) and isinstance(before, list):
            return self._restored_items(given, before)
        return given

    def _restored_members(self, given: dict[str, Any], before: dict[str, Any]) -> dict[str, Any]:
        """Match members by their shown names. Of several that look alike, the last was shown."""
        origins: dict[str, list[str]] = {}
        for name in sorted(before, key=self.finds):  # a redacted name hides a literal `MARK`
            origins.setdefault(self.data(name), []).append(name)
        members: dict[str, Any] = {}
        for name, value in given.items():
            *unseen, origin = origins.get(name, [name])
            members |= {other: before[other] for other in unseen}
            members[origin] = self.restored(value, [before[origin]] if origin in before else [])
        return members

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
        unmatched = set(range(len(before))) - set(origins)
        edited = unmatched if len(given) == len(before) else set()
        unknown = [
            item
            for index, item in enumerate(given)
            if origins[index] is None and index not in edited
        ]
        has_mark = any(isinstance(item, dict | list) and MARK in _encode(item) for item in unknown)
        if has_mark and any(self.finds(before[index]) for index in unmatched):
            raise JournalError(
                f"could not tell which secret an edited item's {MARK} stands for",
                hint="edit the item first, and add, remove or move items in a separate update",
            )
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
