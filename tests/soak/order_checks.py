"""Compare orders and files with the edits that the nodes confirmed. Nothing here does I/O."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from tests.soak.orders import OrderView
from tests.soak.record import Edit, Record, deletion_key

UNSYNCED_EDITS = "edits lost with a disk, written after its copy and before any sync"
UNSYNCED_FILES = "files lost with a disk before any peer had them, being newer than its copy"


class OrderChecks:
    """Judges the orders of one node. `problems` fills in `allowed`."""

    def __init__(self, record: Record, views: dict[str, OrderView]) -> None:
        self._record = record
        self._views = views
        stored = {key for view in views.values() for key in view.history}
        attached = {key for key, edit in record.edits.items() if edit.sha256 and key in stored}
        self._lost = {
            key
            for restore in record.restores
            for key in restore.lost_files & attached
            if record.edits[key].node == restore.node
        }
        self._files = attached - self._lost
        self.allowed = {UNSYNCED_EDITS: 0, UNSYNCED_FILES: len(self._lost)}

    def problems(self) -> Iterator[str]:
        edits = defaultdict(dict)
        for key, edit in self._record.edits.items():
            edits[edit.order][key] = edit
        for order_id in sorted({*edits, *self._views}):
            view = self._views.get(order_id, OrderView([], None))
            if order_id not in self._record.erased_orders:
                yield from self._history(edits[order_id], view)
                stored = {key: edit for key, edit in edits[order_id].items() if key in view.history}
                yield from _merge_problems(order_id, stored, view)
            elif view.fields is not None or set(view.history) - {deletion_key(order_id)}:
                yield f"the erased {order_id} remains: {view}"

    def _history(self, edits: dict[str, Edit], view: OrderView) -> Iterator[str]:
        stored = Counter(view.history)
        for key, edit in edits.items():
            count = stored.pop(key, 0)
            if count > (0 if edit.is_refused else 1):
                yield f"{key} is stored {count} times; refused: {edit.is_refused}"
            elif count == 0 and edit.confirmed_ms:
                if any(
                    restore.covers(edit.node, edit.confirmed_ms) and key not in restore.surviving
                    for restore in self._record.restores
                ):
                    self.allowed[UNSYNCED_EDITS] += 1
                else:
                    yield f"{key} is lost"
        yield from (f"no user made the stored edit {key}" for key in stored)

    def disk_problems(self, complete: set[str], with_incoming: set[str]) -> Iterator[str]:
        yield from (f"the file {key} is missing" for key in self._files - complete)
        for key, edit in self._record.edits.items():
            # An upload whose write was interrupted belongs to no order, and expires later.
            kept = with_incoming if edit.confirmed_ms else complete
            if edit.order in self._record.erased_orders and key in kept:
                yield f"the erased file {key} remains"

    def content_problems(self, hashes: dict[str, str]) -> Iterator[str]:
        for key in self._files | (self._lost & hashes.keys()):
            if hashes.get(key) != self._record.edits[key].sha256:
                yield f"the file {key} is unreadable or has other bytes"


def _merge_problems(order_id: str, stored: dict[str, Edit], view: OrderView) -> Iterator[str]:
    """A value must stay, as the winner or in a conflict, until a user who saw it replaces it."""
    updates = {key: edit for key, edit in stored.items() if edit.field}
    deletion = stored.get(deletion_key(order_id))
    deleted = updates.keys() & (deletion.seen if deletion else ())
    if view.fields is None:
        # A delete also covers the edits that preceded those it saw, even if they arrive later.
        covered_ms = max((updates[key].ended_ms for key in deleted), default=0)
        if any(edit.began_ms > covered_ms for edit in updates.values()):
            yield f"{order_id} is hidden, but has an edit that no delete saw"
        return
    if deleted == updates.keys():
        yield f"the deleted {order_id} is visible"
    replaced = {key for edit in updates.values() for key in edit.seen}
    expected = sorted((edit.field, key) for key, edit in updates.items() if key not in replaced)
    shown = sorted((name, key) for name, keys in view.fields.items() for key in keys)
    if shown != expected:
        yield f"{order_id} shows {shown} instead of {expected}"
