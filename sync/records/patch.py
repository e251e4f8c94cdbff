"""The text of a patch: {"rank": N, "seen": {FIELD: {LOG: RANK}}, "set": {FIELD: VALUE}}."""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from typing import Any, Final, NamedTuple, Self

from sync.journal.content import EntryFile, canonical_json, has_file

DELETED: Final = "_deleted"  # every patch writes it, so a delete conflicts with any unseen edit
ERASED: Final = "_erased"  # marks the delete that an erasure writes
# Two keys of `seen` that name fields instead of logs. Release 0.10 accepts and ignores both.
APPLY: Final = "_apply"  # the fields that hold an operation
RESET: Final = "_reset"  # the plain writes whose writer had an operation of that field
# Keys of `seen` that only describe the write. Releases 0.10 and 0.11 accept and ignore them.
BY: Final = "_by"  # the application's user, as the writing node claims
KEY: Final = "_key"  # identifies the caller's idempotency key
UNDO: Final = "_undo"  # cancels an addition that a restored node has repeated
REDO: Final = "_redo"  # takes such a correction back
BATCH: Final = "_batch"  # the entries for which a consumer made its additions
IMPORT: Final = "_import"  # the values are a file's, so a later import may replace them
OF_FILE: Final = "1"  # the values of `IMPORT`
OF_EXPORT: Final = "2"  # a person has edited these cells in an export
AHEAD_MS: Final = 5 * 60_000  # a rank this far beyond its entry's time comes from another clock
RANK_MAX: Final = 2**53 - 1  # the largest integer that every JSON parser keeps exact
DEPTH_MAX: Final = 30  # of a value; parsers differ in the depth at which they give up
PATCH_BYTES_MAX: Final = 15_000  # leaves space for the other fields of a 16 KiB entry
NAME: Final = re.compile(r"[^\x00-\x1f\ud800-\udfff]{1,64}")  # of a field or a log
USER_NAME: Final = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,64}")


class FieldValue(NamedTuple):
    """A value as canonical JSON, because 1 == True in Python. For a file, it is the description."""

    text: str
    is_file: bool = False

    @classmethod
    def of(cls, value: object) -> Self:
        """Encode an `EntryFile` or JSON data. Raises ValueError, TypeError or RecursionError."""
        if type(value) is int:  # the JSON encoder is slow to start
            return cls(str(value))
        if isinstance(value, EntryFile):
            return cls(canonical_json(asdict(value)), is_file=True)
        if isinstance(value, dict | list | tuple) and not _is_shallow(value, DEPTH_MAX):
            raise ValueError(f"it is nested more than {DEPTH_MAX} levels deep")
        return cls(canonical_json(value))


NULL: Final = FieldValue("null")
TRUE: Final = FieldValue("true")
FALSE: Final = FieldValue("false")
DELETE: Final = {DELETED: TRUE}
ERASE: Final = {DELETED: TRUE, ERASED: TRUE}


class Patch(NamedTuple):
    """Sets some fields of a record.

    Attributes:
        rank: Above the ranks of all patches that the writer had. The highest rank wins a field.
        seen: For each field, the highest rank that the writer had from each recent log.
        is_ahead: The rank is far ahead of the entry's time. This is not part of the text.
    """

    rank: int
    values: Mapping[str, FieldValue]
    seen: Mapping[str, Mapping[str, int]]
    is_ahead: bool = False

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Return the patch in `text`, or None if it is malformed."""
        try:
            fields = json.loads(text)
            given = fields["set"]
            if has_file(text):
                ((name, description),) = given.items()
                given = {name: EntryFile.from_json(description)}
            values = {name: FieldValue.of(value) for name, value in given.items()}
            patch = cls(fields["rank"], values, fields["seen"])
            return patch if len(fields) == 3 + has_file(text) and patch._is_valid() else None
        except ValueError, TypeError, KeyError, AttributeError, RecursionError:
            return None

    @property
    def is_delete(self) -> bool:
        return self.values in (DELETE, ERASE)

    @property
    def applied(self) -> list[str]:
        """The fields whose values are operations."""
        named = self.seen.get(APPLY, ())
        return [name for name in named if name in self.values and is_field_name(name)]

    @property
    def by(self) -> str | None:
        """The user for whom the patch was written, if it names exactly one."""
        names = list(self.seen.get(BY, ()))
        return names[0] if len(names) == 1 and USER_NAME.fullmatch(names[0]) else None

    def had_rank(self, name: str) -> int:
        """Return the highest rank that the writer of an operation had for its field."""
        return self.seen[APPLY][name]

    def noting(self, key: str, *names: str) -> Self:
        """Return the patch with `names` under a key of `seen` that has no effect on merging."""
        return self._replace(seen={**self.seen, key: dict.fromkeys(names, 0)})

    def dated(self, at_ms: int) -> Self:
        """Return the patch as part of an entry with this time."""
        return self._replace(is_ahead=True) if self.rank > at_ms + AHEAD_MS else self

    def _is_valid(self) -> bool:
        if type(self.rank) is not int or not 0 < self.rank <= RANK_MAX:
            return False
        for logs in self.seen.values():
            for log, rank in logs.items():
                # A patch has seen only lower ranks, so no two patches can replace each other.
                if type(rank) is not int or not 0 <= rank < self.rank or not NAME.fullmatch(log):
                    return False
        return all(map(is_field_name, self.values)) or self.is_delete

    def __str__(self) -> str:
        fields: dict[str, object] = {"rank": self.rank, "seen": self.seen}
        if any(value.is_file for value in self.values.values()):
            fields["file"] = True
        # The values are canonical JSON already, and "set" is the last key in order.
        values = sorted(self.values.items())
        members = ",".join(f"{canonical_json(name)}:{value.text}" for name, value in values)
        return f'{canonical_json(fields)[:-1]},"set":{{{members}}}}}'


def is_field_name(name: str) -> bool:
    return bool(NAME.fullmatch(name)) and not name.startswith("_")


def _is_shallow(container: Iterable[Any], depth: int) -> bool:
    items = container.values() if isinstance(container, dict) else container
    nested = (item for item in items if isinstance(item, dict | list | tuple))
    return depth > 0 and all(_is_shallow(item, depth - 1) for item in nested)
