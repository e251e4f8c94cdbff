"""Learn which peers have applied this node's erasures, and confirm theirs.

Storing an erasure is not enough, because it may wait for the peer's owner. So the signer keeps
asking, and the peer answers with the number of leading records that name no stored entry.

That is not enough for a whole record either, because the signer names only the patches that it has.
So the answer also lists the erased records of which the peer keeps other patches.

In a tree, a node answers its upstream for its whole branch, and passes the question down.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from sync.hook import Hook
from sync.journal.entry import BATCH_ENTRIES_MAX, ERASURES, EntryPlace, base_journal, is_erasures
from sync.journal.link import JournalLink
from sync.journal.messages import KEPT_MAX, AskApplied, Effect, ErasuresApplied, Forecast
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.journal.tree.forecast import combined
from sync.journal.tree.trees import JournalTrees

ASKED_MAX: Final = 32  # erasure logs per reconciliation


class Outlook(NamedTuple):
    """What a neighbor has said about its branch's hidden copies of some entries.

    Attributes:
        wait_s: The running time after which the copies with a timer are gone.
        is_complete: Every node has answered, and no copy outlasts `wait_s`.
        needs_owner: A copy stays until its node's owner erases it. It may belong to an earlier
            erasure, because a log is only confirmed up to an index.
    """

    wait_s: int
    is_complete: bool
    needs_owner: bool


@dataclass(eq=False, repr=False)
class ErasureConfirmations:
    """Handles `AskApplied` and `ErasuresApplied`.

    Attributes:
        check_records: Called with a journal, a signer that has erased records in it, and the ID of
            its erasure log. If it returns True, it calls the engine's `confirm_erasures` later.
        awaited: The peers and journals for which `ask_again` has no answer yet.
    """

    store: JournalStore
    me: bytes
    trees: JournalTrees
    postponed: dict[bytes, bytes] = field(default_factory=dict)  # signers, by erasure log
    check_records: Hook[[str, bytes, bytes], bool] = field(
        default_factory=lambda: Hook(lambda *_: False)
    )
    awaited: set[tuple[bytes, str]] = field(default_factory=set)
    # By erasure log and neighbor. They are not stored, because each reconciliation asks again.
    _forecasts: dict[tuple[bytes, bytes], Forecast] = field(default_factory=dict)

    def of(self, journal: str, places: Iterable[EntryPlace]) -> dict[bytes, bool]:
        """Map the peers that store our erasures of `places` to whether they have applied them."""
        last_in_log = self._last_in_logs(journal, places)
        sql = "SELECT peer, applied > ?2 FROM journal_confirmations WHERE log = ?1 AND size > ?2"
        answers: dict[bytes, list[bool]] = {}
        for source in last_in_log.items():
            for peer, is_applied in self.store.database.rows(sql, source):
                answers.setdefault(peer, []).append(is_applied)
        return {peer: all(got) for peer, got in answers.items() if len(got) == len(last_in_log)}

    def outlook(self, journal: str, places: Iterable[EntryPlace], peer: bytes) -> Outlook:
        """Return when `peer` expects to confirm our erasures of `places`."""
        sql = "SELECT 1 FROM journal_confirmations WHERE log = ? AND applied > ? AND peer = ?"
        awaited = [
            (seq, self._forecasts.get((log_id, peer), Forecast(0, 0)))
            for log_id, seq in self._last_in_logs(journal, places).items()
            if not self.store.database.value(sql, (log_id, seq, peer))
        ]
        return Outlook(
            wait_s=max((told.wait_s for _, told in awaited), default=0),
            is_complete=all(seq < told.timed for seq, told in awaited),
            needs_owner=any(
                told.untimed is not None and told.untimed <= seq for seq, told in awaited
            ),
        )

    def _last_in_logs(self, journal: str, places: Iterable[EntryPlace]) -> dict[bytes, int]:
        """Map our erasure logs to the index of the last record that names one of `places`."""
        sources = (self.store.tombstones.source_of(journal, place, self.me) for place in places)
        return dict(sorted(filter(None, sources)))

    def keeping(self, journal: str, record_id: str) -> set[bytes]:
        """Return the peers that keep, or may keep, patches of a record that we could not name."""
        rows = self.store.database.rows(
            "SELECT peer FROM kept_records WHERE journal = ?"
            " AND (? IN (SELECT value FROM json_each(ids)) OR json_array_length(ids) >= ?)",
            (journal, record_id, KEPT_MAX),
        )
        return {peer for (peer,) in rows}

    def note_sharing(self, link: JournalLink) -> None:
        """Remember that the peer gets this node's entries, and so may have to erase some."""
        for journal in link.journals - link.only_theirs - link.recorded:
            sql = "INSERT OR IGNORE INTO journal_peers VALUES (?, ?)"
            self.store.database.execute(sql, (journal, link.peer))
            link.recorded.add(journal)

    def ever_shared(self, journal: str) -> set[bytes]:
        """Return the peers that have synced `journal` with this node, in any run."""
        sql = "SELECT peer FROM journal_peers WHERE journal = ?"
        return {peer for (peer,) in self.store.database.rows(sql, (journal,))}

    def ask(self, link: JournalLink) -> list[Effect]:
        """Ask about the erasure logs that the peer has not fully confirmed."""
        names = [name for name in link.shared if (name, self.me) not in link.refused]
        rows = self.store.database.rows(
            "SELECT l.key FROM json_each(?) CROSS JOIN journal_names n ON n.name = value"
            " CROSS JOIN journal_logs l ON l.author = ? AND l.journal = n.id"
            " LEFT JOIN journal_confirmations c ON c.log = l.key AND c.peer = ?"
            " WHERE coalesce(c.applied, 0) < l.size ORDER BY l.id DESC LIMIT ?",
            (json.dumps(list(filter(is_erasures, names))), self.me, link.peer, ASKED_MAX),
        )
        log_ids = [key for (key,) in rows]
        sql = "SELECT journal FROM kept_records WHERE peer = ?"
        for (journal,) in self.store.database.rows(sql, (link.peer,)):
            if journal + ERASURES in names:
                log_ids += self._newest_log(journal)
        return [link.send_effect(AskApplied(key)) for key in dict.fromkeys(log_ids)]

    def ask_again(self, links: Iterable[JournalLink], journal: str) -> list[Effect]:
        """Ask even the peers that have confirmed, because other patches may have reached them."""
        name = journal + ERASURES
        effects: list[Effect] = []
        self.awaited = {key for key in self.awaited if key[1] != journal}
        log_ids = self._newest_log(journal)
        for link in links if log_ids else ():
            if name in link.shared and (name, self.me) not in link.refused:
                self.awaited.add((link.peer, journal))
                effects.append(link.send_effect(AskApplied(log_ids[0])))
        return effects

    def _newest_log(self, journal: str) -> list[bytes]:
        """Return the ID of this node's latest erasure log of `journal`, if it has one."""
        rows = self.store.database.rows(
            "SELECT key FROM journal_logs WHERE author = ?"
            " AND journal = (SELECT id FROM journal_names WHERE name = ?) ORDER BY id DESC LIMIT 1",
            (self.me, journal + ERASURES),
        )
        return [key for (key,) in rows]

    def complete(
        self, link: JournalLink, log_ids: Iterable[bytes], kept: Sequence[str]
    ) -> list[Effect]:
        """Confirm the erasure logs for which `check_records` has found the IDs `kept`."""
        return [effect for log_id in log_ids for effect in self.answer(link, log_id, kept)]

    def answer(
        self, link: JournalLink, log_id: bytes, kept: Sequence[str] | None = None
    ) -> list[Effect]:
        """Confirm an erasure log, if the peer on `link` has signed it or is the upstream."""
        log = self.store.shared_log(log_id, link.shared)
        if log is None or not is_erasures(log.name.journal):
            return []
        is_for_branch = link.peer == self.trees.links(base_journal(log.name.journal)).upstream
        if log.name.author != link.peer and not is_for_branch:
            return []
        sql = "SELECT 1 FROM file_trash CROSS JOIN erasures USING (log, seq) WHERE source = ?"
        if self.store.database.value(sql, (log.id,)):
            self.postponed[log.id] = link.peer
            return []
        if kept is None and log.name.author == link.peer and self._starts_check(log):
            return []
        applied = self.store.database.value(
            "SELECT coalesce(min(source_seq), ?2) FROM erasures"
            " WHERE source = ?1 AND source_seq < ?2 AND unapplied IS NOT NULL",
            (log.id, log.size),
        )
        applied = min(applied, self._first_ungranted(log), self.trees.first_unadopted(log))
        below = self.trees.unconfirmed_below(log) if is_for_branch else {}
        applied = min([applied, *below.values()])
        forecast = self._forecast(link, log, below) if applied < log.size else None
        answer = ErasuresApplied(log.id, log.size, applied, tuple(kept or ()), forecast)
        return [link.send_effect(answer)]

    def _forecast(self, link: JournalLink, log: Log, below: Mapping[bytes, int]) -> Forecast | None:
        """Return the forecast for this node and the downstreams `below`, on a link of a tree."""
        journal = base_journal(log.name.journal)
        if not self.trees.is_tree_link(journal, link.peer):
            return None
        theirs = (
            self._forecasts.get((log.id, peer), Forecast(confirmed, 0))
            for peer, confirmed in below.items()
        )
        return combined([self.trees.forecast(log), *theirs])

    def pass_down(
        self, link: JournalLink, log_id: bytes, links: Mapping[bytes, JournalLink]
    ) -> list[Effect]:
        """Ask the connected downstreams about a log about which the upstream has asked."""
        log = self.store.shared_log(log_id, link.shared)
        if log is None or link.peer != self.trees.links(base_journal(log.name.journal)).upstream:
            return []
        below = self.trees.unconfirmed_below(log)
        return [links[peer].send_effect(AskApplied(log_id)) for peer in below if peer in links]

    def _starts_check(self, source: Log) -> bool:
        """Pass an erasure log to `check_records` if its signer has retired any ID."""
        key = (base_journal(source.name.journal), source.name.author)
        sql = "SELECT 1 FROM retired_records WHERE journal = ? AND eraser = ?"
        return bool(self.store.database.value(sql, key)) and self.check_records(*key, source.id)

    def _first_ungranted(self, source: Log) -> int:
        """Return the first erasure without `eraser:NAME`, so that its patch could be stored."""
        database = self.store.database
        undecided = "WHERE record IS NOT NULL AND is_granted IS NULL AND source = ?1"
        first = f"SELECT coalesce(min(source_seq), ?2) FROM erasures {undecided}"  # noqa: S608
        start = database.value(first, (source.id, source.size))
        database.execute(  # the signer's own patches need no permission
            f"UPDATE erasures SET is_granted = false {undecided}"  # noqa: S608
            " AND source_seq < ?2 AND unapplied IS NULL AND eraser = (SELECT coalesce(node, author)"
            " FROM journal_logs LEFT JOIN journal_attestations USING (author) WHERE key = log)",
            (source.id, start + BATCH_ENTRIES_MAX),
        )
        return int(database.value(first, (source.id, source.size)))

    def note(self, link: JournalLink, answer: ErasuresApplied) -> None:
        log = self.store.shared_log(answer.log, link.shared)
        if log is None or not is_erasures(log.name.journal):
            return
        key = (link.peer, base_journal(log.name.journal))
        is_own = log.name.author == self.me
        if not is_own and link.peer not in self.trees.links(key[1]).downstreams:
            return
        # A peer must not confirm records before they are written.
        applied = min(answer.applied, log.size)
        row = (log.id, link.peer, min(answer.size, log.size), applied)
        self.store.database.execute("REPLACE INTO journal_confirmations VALUES (?, ?, ?, ?)", row)
        self._forecasts.pop((log.id, link.peer), None)
        if answer.forecast:
            timed = min(answer.forecast.timed, log.size)
            self._forecasts[log.id, link.peer] = replace(answer.forecast, timed=timed)
        if not is_own:
            return
        self.awaited.discard(key)
        self.store.database.execute("DELETE FROM kept_records WHERE (peer, journal) = (?, ?)", key)
        if answer.kept:
            sql = "INSERT INTO kept_records VALUES (?, ?, ?)"
            self.store.database.execute(sql, (*key, json.dumps(answer.kept)))
