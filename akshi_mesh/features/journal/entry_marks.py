"""Mark each plain entry with its idempotency key, so that a restored node recognizes a repeat.

A restore loses the stored keys, but the entries return from peers. Nodes reject an entry with an
unknown field, so the mark is the first half of the entry's ID: a MAC of the caller, the journal,
the key and the entry's index in its batch. To a peer, it is as random as the other half, which
keeps an erased text from being guessed even on this node.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from akshi_mesh.features.journal.idempotency import Written, key_reuse, partly_returned
from sync.journal.entry import Entry, EntryPlace
from sync.journal.store import JournalStore
from sync.journal.tables.lookups import entry_data
from sync.journal.tables.writes import ENTRY_MARK_BYTES, last_returned
from sync.journal.writer import NewEntry


@dataclass(frozen=True)
class EntryMarks:
    """The marks of one call."""

    mac: Callable[[bytes], bytes]
    hashed_key: bytes

    def _mark(self, index: int) -> bytes:
        return self.mac(b"entry" + self.hashed_key + index.to_bytes(4))[:ENTRY_MARK_BYTES]

    def marked(self, entries: Sequence[NewEntry]) -> list[NewEntry]:
        return [entry._replace(nonce=self._mark(index)) for index, entry in enumerate(entries)]

    def earlier_write(self, store: JournalStore, marked: Sequence[NewEntry]) -> Written | None:
        """Return the write of the `marked` entries, if any of it has returned from a peer.

        Raises:
            BadRequest: That write had other content.
            Denied: Its last entries have not returned.
        """
        marks = [entry.nonce for entry in marked] + [self._mark(len(marked))]
        found = last_returned(store.database, marks)
        if found is None:
            return None
        index, (log_id, seq) = found
        if index == len(marked):  # the earlier batch was longer
            raise key_reuse()
        log = store.log(log_id)
        # A batch is consecutive in its log, so any of its entries locates the others.
        places = [EntryPlace(log_id, seq - index + offset) for offset in range(len(marked))]
        ids = [_id_of(store, place, entry) for place, entry in zip(places, marked, strict=True)]
        if log and places[-1].seq >= log.size:
            raise partly_returned(log.size - places[0].seq, len(places), "entries")
        return Written(places, ids, is_repeat=True, is_erased=not all(ids))


def _id_of(store: JournalStore, place: EntryPlace, given: NewEntry) -> str:
    """Return the ID of the entry at `place`, or "" if it is gone. It must equal `given`."""
    data = entry_data(store.database, *place)
    if data is None:
        return ""
    entry = Entry.parse(data)
    is_same = (entry.tag, entry.text) == (given.tag, given.text)
    if not (is_same and entry.nonce.startswith(given.nonce)):
        raise key_reuse()
    return entry.id
