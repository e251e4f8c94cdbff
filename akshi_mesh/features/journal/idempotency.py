"""Remember writes by their idempotency keys, so that a repeated request writes nothing.

A request's hash is keyed by the nonces of the entries that hold its text. Erasing one of them
deletes its nonce, after which the hash can no longer confirm a guess.

Keys age by the node's running time, so no wall clock can expire one early.
"""

import hashlib
import hmac
import json
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from akshi_mesh.api.errors import BadRequest, Denied
from sync.clock import Moment
from sync.journal.entry import Entry, EntryPlace
from sync.journal.tables.lookups import entry_data
from sync.journal.tables.writes import (
    KEPT_MS,
    add_key,
    charge_for_keys,
    delete_key,
    delete_old_returns,
    expired_keys,
    find_key,
    key_bytes_of,
    returned_places,
    store_running_ms,
    stored_running_ms,
)
from sync.storage.database import Database

KEY_CHARS_MAX: Final = 256
KEY_OVERHEAD_BYTES: Final = 256  # a row and its index keys
SWEPT_MAX: Final = 64  # expired keys that one write deletes
SAVED_EVERY_MS: Final = 60_000  # the running time that is worth a write


class Written(NamedTuple):
    """The outcome of a write.

    `is_erased` marks a repeat whose text was erased or trimmed. A deleted entry's ID is empty.
    """

    places: list[EntryPlace]
    ids: list[str]
    is_repeat: bool = False
    is_erased: bool = False
    result: Any = None


class ReturnedEntry(NamedTuple):
    """An entry of this node that a peer has returned. `entry` is None if it was removed since."""

    place: EntryPlace
    entry: Entry | None


def key_reuse() -> BadRequest:
    why = "the idempotency key was already used for different content"
    return BadRequest(why, hint="use a new key for each write")


def partly_returned(returned: int, written: int, unit: str) -> Denied:
    return Denied(
        "the idempotency key was used before this node was restored, but only "
        f"{returned:,} of that write's {written:,} {unit} have come back from peers",
        hint="repeat the call once the node has synced, or check what has come back "
        "and write the rest with a new key",
    )


def hash_key(client: str, journal: str, key: str) -> bytes:
    """Return the name under which `key` is stored. `client` is empty for the owner."""
    if not 0 < len(key) <= KEY_CHARS_MAX:
        raise BadRequest(f"expected an idempotency key of 1 to {KEY_CHARS_MAX} characters")
    return hashlib.sha256(json.dumps([client, journal, key]).encode()).digest()


class IdempotencyKeys:
    """The stored keys. Change them in a transaction."""

    def __init__(self, database: Database, clock: Callable[[], Moment], started_s: float) -> None:
        self._db = database
        self._clock = clock
        self._started_s = started_s
        self._earlier_ms: int = stored_running_ms(database) or 0
        self._sweep_at_ms = 0

    def find(self, key: bytes, request: object) -> Written | None:
        """Return the write that used `key`. Raises BadRequest if its request was different."""
        row = find_key(self._db, key)
        if row is None:
            return None
        first, count, anchors, result = json.loads(row[1])
        log, start = EntryPlace.parse(first) if count else (b"", 0)
        places = [EntryPlace(log, start + offset) for offset in range(count)]
        ids = [self._id_at(place) for place in (*places, *map(EntryPlace.parse, anchors))]
        if all(ids) and _hash_request(ids, request) != row[0]:
            raise key_reuse()
        return Written(places, ids[:count], is_repeat=True, is_erased=not all(ids), result=result)

    def returned(self, key_mac: str) -> list[ReturnedEntry]:
        """Return the patches with this mark that have come back after a restore, in order."""
        places = map(EntryPlace._make, returned_places(self._db, key_mac))
        return [ReturnedEntry(place, self._entry_at(place)) for place in places]

    def keep(
        self,
        key: bytes,
        client: str,
        request: object,
        written: Written,
        anchors: Sequence[EntryPlace],
    ) -> None:
        places = written.places
        first = str(places[0]) if places else ""
        outcome = json.dumps([first, len(places), list(map(str, anchors)), written.result])
        digest = _hash_request([*written.ids, *map(self._id_at, anchors)], request)
        add_key(self._db, key, client, digest, outcome, running_ms=self._running_ms())
        self._charge(client, KEY_OVERHEAD_BYTES + len(outcome))

    def forget(self, key: bytes) -> None:
        for client, size_bytes in delete_key(self._db, key):
            self._charge(client, -KEY_OVERHEAD_BYTES - size_bytes)

    def used_bytes(self, client: str) -> int:
        return int(key_bytes_of(self._db, client) or 0)

    def sweep(self) -> None:
        """Save the running time and delete some expired keys, in a transaction of its own."""
        running_ms = self._running_ms()
        if running_ms < self._sweep_at_ms:
            return
        expired = expired_keys(self._db, running_ms - KEPT_MS, SWEPT_MAX)
        with self._db.transaction():
            store_running_ms(self._db, running_ms)
            for (key,) in expired:
                self.forget(key)
            delete_old_returns(self._db, running_ms - KEPT_MS, SWEPT_MAX)
            swept = max(len(expired), self._db.changes())
        if swept < SWEPT_MAX:
            self._sweep_at_ms = running_ms + SAVED_EVERY_MS

    def _charge(self, client: str, size_bytes: int) -> None:
        if client:
            charge_for_keys(self._db, client, size_bytes)

    def _running_ms(self) -> int:
        return self._earlier_ms + int((self._clock().mono_s - self._started_s) * 1_000)

    def _id_at(self, place: EntryPlace) -> str:
        entry = self._entry_at(place)
        return entry.id if entry else ""

    def _entry_at(self, place: EntryPlace) -> Entry | None:
        data = entry_data(self._db, *place)
        return Entry.parse(data) if data else None


def _hash_request(ids: Sequence[str], request: object) -> bytes:
    text = json.dumps(request, sort_keys=True)
    return hmac.digest("".join(ids).encode(), text.encode(), "sha256")
