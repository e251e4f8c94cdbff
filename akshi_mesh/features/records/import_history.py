"""Find in a record's patches what an import needs to tell a changed cell from an outdated one."""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Final

from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import IMPORT, NULL, OF_FILE, FieldValue
from sync.records.register import FieldWrite

EARLIER_BYTES_MAX: Final = 256 << 10  # per record, which is thousands of ordinary values
_VALUE_OVERHEAD_BYTES: Final = 32


@dataclass(eq=False)
class ImportHistory:
    """Pass the patches of one record to `add`, in the order of their arrival.

    A plain file, such as a weekly price list, may replace what an earlier one wrote. An export may
    not, because most of its cells only repeat what it was given. What a person changed in an export
    is an edit like any other, except to an export, which may be that same file again.
    """

    is_for_export: bool
    _imported: dict[str, FieldWrite] = field(default_factory=dict)
    _values: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    _overflowed: set[str] = field(default_factory=set)
    _size_bytes: int = 0
    _is_created: bool = False

    @property
    def field_count(self) -> int:
        return len(self._values)

    def add(self, placed: PlacedPatch) -> None:
        log, seq, patch = placed
        applied = set(patch.applied)
        mark = next(iter(patch.seen.get(IMPORT, ())), "")
        for name, value in patch.values.items():
            if mark == OF_FILE or (mark and self.is_for_export):
                write = FieldWrite(patch.rank, log, seq, value)
                self._imported[name] = max(write, self._imported.get(name, write))
            # An export has an empty cell for a file, and for a field that did not exist yet.
            if value.is_file or (self._is_created and name not in self._values):
                self._remember(name, NULL)
            if name not in applied:
                self._remember(name, value)
        self._is_created = True

    def _remember(self, name: str, value: FieldValue) -> None:
        texts = self._values[name]
        if value.text in texts or name in self._overflowed:
            return
        texts.add(value.text)
        self._size_bytes += _size_of(value.text)
        if self._size_bytes > EARLIER_BYTES_MAX:
            self._size_bytes -= sum(map(_size_of, texts))
            self._overflowed.add(name)
            texts.clear()

    def imported(self, record: MergedRecord, base: MergedRecord | None) -> dict[str, Any]:
        """Return what an import last wrote, after `base`, in each field that has changed since."""
        return {
            name: json.loads(write.value.text)
            for name, write in self._imported.items()
            if write.value != record.winner(name)
            if base is None or all(write.rank > old.rank for old in base.current(name))
        }

    def earlier(self, record: MergedRecord) -> dict[str, list[Any] | None]:
        """Return the other values of each field that the file must keep. None is "too many"."""
        earlier: dict[str, list[Any] | None] = {}
        for name, winner in record.winners().items():
            is_imported = name in self._imported and self._imported[name].place == winner.place
            if is_imported and not self.is_for_export:
                continue
            if name in self._overflowed:
                earlier[name] = None
            elif others := self._values[name] - {winner.value.text}:
                earlier[name] = list(map(json.loads, sorted(others)))
        return earlier


def _size_of(text: str) -> int:
    return len(text) + _VALUE_OVERHEAD_BYTES
