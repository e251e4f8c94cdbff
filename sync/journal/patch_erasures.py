"""Erase the patches of a record, whoever wrote them. Spec: docs/spec/erasures.md §6.

An ordinary erasure names one entry, and only counts if its author's node signed it. That is not
enough for a record: many nodes wrote its patches, and an offline one may still write more.

So the erasing node *retires* the record's ID permanently, and then signs an erasure of each patch:

- It *sweeps* the journal for the stored patches. The sweep reads the entries, because an index
  omits malformed patches and those that a fork hides. It runs in bounded steps, and stores its
  position in `retired_records.sweep_at`, so it continues after a restart. That column packs a log's
  row ID and an index into one number, and is null once the sweep is complete.
- It screens the patches that arrive later (`late`), and stores a tombstone in their place.

Another node *grants* these erasures if the signer has `eraser:NAME` there, and if the entry is
really a patch of the named record, so that the permission cannot erase other entries. A granted
erasure is applied at once for up to `DAILY_MAX` records a day, which limits the harm of a stolen
key. The rest wait for the owner. Erasures without the permission stay undecided, so they take
effect if it is given later. If it is revoked, the waiting ones become undecided again.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from sync.hook import Hook
from sync.journal.content import PATCH_MARK, erasable_record
from sync.journal.entry import SIZE_MAX, Entry, EntryPlace, LogName, base_journal, is_tombstone
from sync.journal.erasures import DAILY_MAX, DAY_MS, ERASED_MAX, JournalErasures
from sync.journal.tables.rows import Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.journal.tables.tombstones import RETIRED

SWEPT_MAX: Final = 1_024  # entries per step, which takes about 3 ms
_UNDECIDED: Final = (
    "FROM erasures INDEXED BY erasures_undecided WHERE record IS NOT NULL AND is_granted IS NULL"
)
_UNSWEPT: Final = "retired_records INDEXED BY retired_unswept"


@dataclass(eq=False, repr=False)
class PatchErasures:
    """Signs and grants erasures of patches, in the caller's transaction.

    Attributes:
        sign: Appends to this node's erasure log, given the journal, a record's ID and the text.
        has_permission: Returns whether a peer has `eraser:NAME` for a journal.
        is_retired_in_tree: Returns whether a ruling that counts here has retired a record's ID.
        on_late: Called before the commit, with the journal and ID of a patch that came too late.
    """

    erasures: JournalErasures
    sign: Callable[[str, str, str], None]
    has_permission: Hook[[str, bytes], bool] = field(default_factory=lambda: Hook(lambda *_: False))
    is_retired_in_tree: Hook[[str, str], bool] = field(
        default_factory=lambda: Hook(lambda *_: False)
    )
    on_late: Hook[[str, str], None] = field(default_factory=lambda: Hook(lambda *_: None))

    def __post_init__(self) -> None:
        self._store = self.erasures.store
        self._db = self._store.database
        self._me = self.erasures.me
        # Storing the position rewrites a row for each ID, so with many IDs it stays in memory.
        self._swept: dict[str, int] = {}
        self._db.after_rollback.append(self._swept.clear)
        self.is_due = self.has_work()  # whether the engine should call `step`

    def _may_erase(self, journal: str, node: bytes) -> bool:
        return node == self._me or self.has_permission(journal, node)

    def is_retired(self, journal: str, record_id: str) -> bool:
        """Return whether this node, or a peer that may erase here, has erased a whole record."""
        sql = "SELECT eraser FROM retired_records WHERE journal = ? AND record = ?"
        erasers = self._db.rows(sql, (journal, record_id))
        if any(self._may_erase(journal, eraser) for (eraser,) in erasers):
            return True
        return bool(erasers) and self.is_retired_in_tree(journal, record_id)

    def is_sweeping(self, journal: str, record_id: str) -> bool:
        return self._own("sweep_at", journal, record_id) is not None

    def signed(self, journal: str, record_id: str) -> list[EntryPlace]:
        """Return the patches of a record whose erasure this node signed."""
        sql = (
            "SELECT DISTINCT log, seq FROM erasures WHERE journal = ? AND record = ? AND eraser = ?"
        )
        return list(map(EntryPlace._make, self._db.rows(sql, (journal, record_id, self._me))))

    def _own(self, column: str, journal: str, record_id: str) -> int | None:
        sql = f"SELECT {column} FROM retired_records WHERE (journal, record, eraser) = (?, ?, ?)"
        found: int | None = self._db.value(sql, (journal, record_id, self._me))
        return found

    def has_work(self) -> bool:
        """Return whether `step` may have anything to do, under any permissions."""
        sql = (
            f"SELECT 1 {_UNDECIDED} UNION ALL SELECT 1 FROM erasures WHERE unapplied = 'valid'"
            f" AND is_granted UNION ALL SELECT 1 FROM {_UNSWEPT}"
            " WHERE eraser = ? AND sweep_at IS NOT NULL LIMIT 1"
        )
        return bool(self._db.value(sql, (self._me,)))

    def step(self, now_ms: int) -> str | None:
        """Do a bounded part of the remaining work. Return its journal, or None if there is none."""
        # Seek from signer to signer, because one without the permission can leave many rows.
        sql = f"SELECT journal, eraser {_UNDECIDED} AND (journal, eraser) >= (?, ?) ORDER BY 1, 2"
        after = ("", b"")
        while found := self._db.row(f"{sql} LIMIT 1", after):
            journal, eraser = found
            after = (journal, eraser + b"\0")
            if self._grant(journal, eraser, now_ms):
                return str(journal)
        return self._withdraw() or self._sweep()

    # --- the erasing node -------------------------------------------------------------------------

    def retire(self, journal: str, record_id: str) -> None:
        """Start to erase a record for the owner. `step` continues, even after a restart."""
        if self._own("true", journal, record_id) is None:
            self.sign(journal, record_id, RETIRED)
        sql = "REPLACE INTO retired_records VALUES (?, ?, ?, 0, true)"
        self._db.execute(sql, (journal, record_id, self._me))
        self._swept.pop(journal, None)
        self._drop_staged()
        self.is_due = True
        hidden = self._store.bin.of_record(journal, record_id)  # the sweep cannot see these
        self.erase(journal, dict.fromkeys(hidden, record_id))

    def _drop_staged(self) -> None:
        """Discard the patches that tasks have staged for the IDs that this node has retired."""
        dropped = self._db.rows(
            "DELETE FROM journal_staged AS s WHERE originator GLOB ? AND EXISTS (SELECT 1 FROM"
            " retired_records r WHERE (r.journal, record, eraser) = (s.journal, tag, ?))"
            " RETURNING journal, tag",
            (f"*{PATCH_MARK}", self._me),
        )
        for journal, record_id in dict.fromkeys(dropped):
            self.on_late(journal, record_id)

    def erase(self, journal: str, patches: Mapping[EntryPlace, str]) -> None:
        """Erase stored patches for the owner. `patches` maps their places to their records' IDs."""
        self.erasures.erase_here(journal, list(patches))
        for place, record_id in patches.items():
            self._sign_once(journal, record_id, place)

    def _sign_once(self, journal: str, record_id: str, place: EntryPlace) -> bool:
        is_new = not self._store.tombstones.source_of(journal, place, self._me)
        if is_new:
            self.sign(journal, record_id, str(place))
        return is_new

    def late(self, name: LogName, entries: Iterable[tuple[int, bytes]]) -> dict[int, str]:
        """Map the indexes of arriving patches that this node must erase to their records' IDs."""
        if not self._db.value("SELECT 1 FROM retired_records WHERE journal = ?", (name.journal,)):
            return {}
        return {
            seq: record_id
            for seq, data in entries
            if not is_tombstone(data)
            and self._own("true", name.journal, Entry.tag_of(data))
            and (record_id := erasable_record(data))
        }

    def erase_late(self, name: LogName, late: Mapping[int, str]) -> None:
        """Account for the tombstones that take the place of `late` patches."""
        for seq, record_id in late.items():
            place = EntryPlace(name.id, seq)
            self._store.tombstones.add_for_owner(name.journal, place)
            self._sign_once(name.journal, record_id, place)
        for record_id in dict.fromkeys(late.values()):
            self.on_late(name.journal, record_id)

    def _sweep(self) -> str | None:
        """Search the next entries of a journal, for all IDs whose sweep has not passed them."""
        unswept = "eraser = ? AND sweep_at IS NOT NULL"
        sql = f"SELECT journal, sweep_at FROM {_UNSWEPT} WHERE {unswept} ORDER BY 2 LIMIT 1"
        if (found := self._db.row(sql, (self._me,))) is None:
            return None
        journal, start = found
        start = self._swept.pop(journal, start)
        entries = self._db.rows(
            "SELECT id, key, seq, data FROM journal_logs l NOT INDEXED CROSS JOIN journal_entries"
            f" WHERE l.journal = {JOURNAL_ID} AND id >= ?2 AND log = id"
            " AND seq >= iif(id = ?2, ?3, 0) ORDER BY id, seq LIMIT ?4",
            (journal, *divmod(start, SIZE_MAX), SWEPT_MAX),
        )
        tags = json.dumps(sorted({Entry.tag_of(data) for *_, data in entries}))
        sql = (
            "SELECT record, by_owner FROM json_each(?) CROSS JOIN retired_records"
            " ON (journal, record, eraser) = (?, value, ?) WHERE +sweep_at IS NOT NULL"
        )
        by_owner = dict(self._db.rows(sql, (tags, journal, self._me)))
        end = None
        patches = {}
        for row, log_id, seq, data in entries:
            end = row * SIZE_MAX + seq + 1
            if Entry.tag_of(data) in by_owner and (record_id := erasable_record(data)):
                patches[EntryPlace(log_id, seq)] = record_id
                if len(patches) == ERASED_MAX:
                    break
        self.erase(journal, {place: key for place, key in patches.items() if by_owner[key]})
        for place, record_id in patches.items():
            # A thief with this node's key may have retired the ID, so `_grant` applies its limit.
            if not by_owner[record_id] and self._sign_once(journal, record_id, place):
                self.on_late(journal, record_id)
        sql = f"SELECT 1 FROM {_UNSWEPT} WHERE {unswept} AND journal = ? LIMIT 1 OFFSET ?"
        if end is not None and self._db.value(sql, (self._me, journal, ERASED_MAX)):
            self._swept[journal] = end
            return str(journal)
        sql = f"UPDATE {_UNSWEPT} SET sweep_at = max(sweep_at, ?) WHERE {unswept} AND journal = ?"
        self._db.execute(sql, (end, self._me, journal))  # the maximum is null if `end` is
        return str(journal)

    # --- every node -------------------------------------------------------------------------------

    def receive(self, source: Log, start: int, entries: Sequence[bytes], now_ms: int) -> None:
        """Act on the entries that a peer added to an erasure log at the index `start`."""
        places = self._store.tombstones.index(source, start, entries)
        self.is_due |= self._grant(base_journal(source.name.journal), source.name.author, now_ms)
        self.erasures.receive(source, places, now_ms)
        if source.name.author == self._me:  # this node was restored
            self._swept.clear()
            self._drop_staged()
            self.is_due = True

    def _grant(self, journal: str, eraser: bytes, now_ms: int) -> bool:
        """Decide on some erasures of `eraser`, if it may erase. Return whether there were any."""
        if not self._may_erase(journal, eraser):
            return False
        sql = f"SELECT log, seq, record {_UNDECIDED} AND journal = ? AND eraser = ? LIMIT ?"
        rows = self._db.rows(sql, (journal, eraser, ERASED_MAX))
        sql = "SELECT DISTINCT journal, record FROM erasures WHERE eraser = ? AND applied_ms > ?"
        today = set(self._db.rows(f"{sql} AND is_granted", (eraser, now_ms - DAY_MS)))
        due = []
        for log_id, seq, record_id in rows:
            log = self._store.shared_log(log_id, frozenset([journal]))
            data = self._store.tombstones.stored(log, seq) if log else None
            is_granted = data is None or erasable_record(data) == record_id
            is_within_limit = (journal, record_id) in today or len(today) < DAILY_MAX
            is_counted = is_granted and data is not None and is_within_limit
            self._db.execute(
                "UPDATE erasures SET is_granted = ?, applied_ms = iif(?, ?, applied_ms)"
                " WHERE (log, journal, seq, eraser, record) = (?, ?, ?, ?, ?)",
                (is_granted, is_counted, now_ms, log_id, journal, seq, eraser, record_id),
            )
            if is_counted:
                today.add((journal, record_id))
            if log and (is_counted or (data is None and seq < log.removed)):
                due.append((log, seq))
            elif log:
                self._store.tombstones.refresh(log, seq, seq + 1)
        self.erasures.apply(journal, due)
        return bool(rows)

    def _withdraw(self) -> str | None:
        """Stop asking the owner to approve the erasures of a peer that has lost its permission."""
        waiting = "unapplied = 'valid' AND is_granted"
        sql = f"SELECT DISTINCT journal, eraser FROM erasures WHERE {waiting}"
        for journal, eraser in self._db.rows(sql):
            if not self._may_erase(journal, eraser):
                theirs = f"WHERE {waiting} AND journal = ? AND eraser = ?"
                sql = f"SELECT log, seq FROM erasures {theirs} LIMIT {ERASED_MAX}"
                for log_id, seq in self._db.rows(sql, (journal, eraser)):
                    sql = f"UPDATE erasures SET is_granted = NULL {theirs} AND log = ? AND seq = ?"
                    self._db.execute(sql, (journal, eraser, log_id, seq))
                    if log := self._store.log(log_id):
                        self._store.tombstones.refresh(log, seq, seq + 1)
                return str(journal)
        return None
