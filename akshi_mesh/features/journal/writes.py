"""Write entries for the owner and for API clients. Every write of the API takes this path."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.journal.entry_marks import EntryMarks
from akshi_mesh.features.journal.idempotency import (
    IdempotencyKeys,
    ReturnedEntry,
    Written,
    hash_key,
)
from akshi_mesh.features.journal.limits import client_usage
from identity.keys import Did
from sandbox.rules.names import CLIENT
from sync.clock import Moment
from sync.journal.content import PATCH_MARK
from sync.journal.entry import EntryPlace
from sync.journal.quota import ENTRY_OVERHEAD_BYTES, QUOTA_MB_DEFAULT, RAISE_QUOTA, Quota
from sync.journal.tables.writes import add_client_journal, charge_for_entries
from sync.journal.writer import NewEntry
from sync.storage.database import Database

if TYPE_CHECKING:
    from sync.engine import SyncEngine

__all__ = ["JournalWrites", "NewEntry", "Written"]

BLOCK_ENTRIES: Final = 256  # retention refunds a client's quota in steps of this many entries
_FIELD_BYTES: Final = 40  # an entry's time, nonce and framing


class JournalWrites:
    """Writes entries under the node's key.

    Each client may store `quota_mb` of entries, and as much again of idempotency keys.
    `started_s` is the monotonic time at which the node started, if that was earlier.
    `check_write` raises Denied for a journal that accepts no new entries.
    """

    def __init__(
        self,
        database: Database,
        mesh: SyncEngine,
        clock: Callable[[], Moment],
        quota_mb: int = QUOTA_MB_DEFAULT,
        started_s: float | None = None,
        *,
        check_write: Callable[..., None] = lambda _journal, **_: None,
    ) -> None:
        self._check_write = check_write
        self._db = database
        self._mesh = mesh
        self._clock = clock
        self._did = str(Did(mesh.me))
        self._quota_mb = quota_mb
        self._quota = Quota(
            quota_mb << 20, lambda name: client_usage(database).get(name.decode(), 0)
        )
        self._keys = IdempotencyKeys(database, clock, started_s or clock().mono_s)

    def repeated(
        self, caller: Caller, journal: str, key: str | None, request: object
    ) -> Written | None:
        """Return the earlier write with `key`. Raises BadRequest if its `request` differed."""
        caller.check_journal_write(journal)
        if key is None:
            return None
        self._keys.sweep()
        return self._keys.find(hash_key(caller.client or "", journal, key), request)

    def mac(self, message: bytes) -> bytes:
        """Return a tag of `message` under a secret that follows from the node's key."""
        return self._mesh.journals.mac(self._mesh.me, message)

    def returned(self, key_mac: str) -> list[ReturnedEntry]:
        return self._keys.returned(key_mac)

    def append(
        self,
        caller: Caller,
        journal: str,
        entries: Sequence[NewEntry],
        *,
        key: str | None,
        request: object,
        finished_key: str | None = None,
        attach: Callable[[NewEntry], NewEntry] = lambda entry: entry,
    ) -> Written:
        """Commit plain entries, unless a stored key or a returned entry shows a repeat.

        `attach` is called only for entries that are about to be written. It may complete the nonce.
        """
        earlier = self.repeated(caller, journal, key, request)
        if key is not None and earlier is None:
            marks = EntryMarks(self.mac, hash_key(caller.client or "", journal, key))
            entries = marks.marked(entries)
            earlier = marks.earlier_write(self._mesh.journals.store, entries)
        if earlier:
            return earlier
        entries = list(map(attach, entries))
        return self.commit(
            caller, journal, entries, key=key, request=request, finished_key=finished_key
        )

    def commit(
        self,
        caller: Caller,
        journal: str,
        entries: Sequence[NewEntry],
        *,
        key: str | None = None,
        request: object = None,
        result: object = None,
        anchors: Sequence[EntryPlace] = (),
        finished_key: str | None = None,
        even_as_reader: bool = False,
    ) -> Written:
        """Write and sign `entries` in one transaction, unless `key` shows a repeat.

        `request` is JSON data that a repeat must match, and `anchors` are the stored entries whose
        text it has without writing it. `result` is JSON data to return for a repeat; it outlives
        an erasure, so it must have no text. The caller will no longer repeat `finished_key`.
        `even_as_reader` is for the patches that an erasure or a correction needs.
        """
        if earlier := self.repeated(caller, journal, key, request):
            return earlier
        if key is None and not entries:
            return Written([], [], result=result)
        if entries and not even_as_reader:
            is_patch = any(entry.mark.endswith(PATCH_MARK) for entry in entries)
            self._check_write(journal, is_patch=is_patch)
        client = caller.client or ""
        originator = f"{self._did}/{CLIENT}{client}" if client else self._did
        # Refuse before the transaction, because a rollback makes the task engine reload.
        size_bytes = self._claim(client, originator, entries, key) if client else 0
        mesh = self._mesh
        now = self._clock()
        with mesh.transaction():  # the API waits for fsync before it responds
            ids = mesh.journals.append_entries(journal, mesh.me, entries, originator, now)
            mesh.after_commit(mesh.journals.flush(now))
            places = mesh.journals.last_places(journal, mesh.me, len(ids)) if ids else []
            written = Written(places, ids, result=result)
            if size_bytes:
                self._charge(client, journal, places[-1], size_bytes)
            if finished_key is not None:
                self._keys.forget(hash_key(client, journal, finished_key))
            if key is not None:
                self._keys.keep(hash_key(client, journal, key), client, request, written, anchors)
        return written

    def _claim(
        self, client: str, originator: str, entries: Sequence[NewEntry], key: str | None
    ) -> int:
        """Return the size of `entries`, or raise Denied if the write exceeds a quota."""
        size_bytes = len(entries) * (ENTRY_OVERHEAD_BYTES + _FIELD_BYTES + len(originator))
        size_bytes += sum(len((new.tag + new.text).encode(errors="replace")) for new in entries)
        full = f"of client {client} reached their quota of {self._quota_mb} MiB"
        if key is not None and self._keys.used_bytes(client) >= self._quota_mb << 20:
            raise Denied(f"the idempotency keys {full}", hint=RAISE_QUOTA)
        if not self._quota.claim(client.encode(), size_bytes):
            raise Denied(f"the journal entries {full}", hint=RAISE_QUOTA)
        return size_bytes

    def _charge(self, client: str, journal: str, last: EntryPlace, size_bytes: int) -> None:
        add_client_journal(self._db, journal)
        charge_for_entries(
            self._db,
            last.log,
            last.seq // BLOCK_ENTRIES,
            client,
            stop=last.seq + 1,
            size_bytes=size_bytes,
        )
