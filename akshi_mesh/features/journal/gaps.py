"""Tell the owner which entries of shared journals this node lacks, has lost, or may lose.

`status`, `peers`, `doctor` and the dashboard all take their words from here.
"""

import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

from akshi_mesh.api.shapes import JournalGap
from akshi_mesh.cli.output import plural
from akshi_mesh.config.model import JournalConfig
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.notes import COMPARE_CLOCKS, SHOWN_MAX
from akshi_mesh.features.journal.retention import JournalTrimmer
from akshi_mesh.process.machine_clock import wall_ms
from identity.keys import Did
from sync.clock import DAY_MS
from sync.journal.engine import JournalEngine
from sync.journal.erasures import DAILY_MAX
from sync.journal.quota import RAISE_QUOTA, describe_quota
from sync.journal.view import AHEAD_MAX, JournalView
from sync.storage.database import Database

LOSS_SHOWN_MS: Final = 30 * DAY_MS  # long enough for a monthly look at an unattended node
_SET: Final = "set {} in [[journals]] on this node, then: akshi-node reload"
_SPARE: Final = _SET.format("keep_unsynced = true")
_INCOMPLETE: Final = (
    "WHERE (missing OR withheld) AND journal = (SELECT id FROM journal_names WHERE name = ?)"
)
# A new gap can only open beyond the size that its log had when the owner acknowledged the others.
_UNACKNOWLEDGED: Final = f"""
SELECT total(max(0, removed - known_removed)), total(
    (SELECT total(max(0, stop - max(start, first))) FROM journal_holes WHERE log = l.id)
    + (SELECT count(*) FROM journal_tombstones WHERE log = l.id AND seq >= first AND NOT is_erased))
FROM (SELECT id, journal_logs.removed, coalesce(known.removed, 0) AS known_removed,
    max(journal_logs.removed, coalesce(known.size, 0)) AS first
    FROM journal_logs LEFT JOIN journal_known_gaps known USING (key) {_INCOMPLETE}) l
"""  # noqa: S608 - a constant


@dataclass(eq=False, repr=False)
class JournalGaps:
    """Describes what is missing from the journals of a running node."""

    database: Database
    engine: JournalEngine
    trimmer: JournalTrimmer
    _: KW_ONLY
    trust: TrustedNodes
    journals: Callable[[], Sequence[JournalConfig]]
    _absent: dict[str, tuple[int, int]] = field(default_factory=dict, init=False)
    _counted_at: int = field(default=-1, init=False)  # the database's write count

    def with_peer(self, peer: bytes) -> list[JournalGap]:
        """Return what is missing, although this node and `peer` may have nothing to exchange."""
        shared = self.engine.peers.shared_with(peer)
        gaps = [*self._over_quota(peer), *self._waiting_erasures(shared)]
        for journal in sorted(shared):
            gaps += self._of_older_peer(peer, journal)
            gaps += self._lost(journal)
            gaps += self.removed(journal)
            if lacking := self.absent_from(journal)[1]:
                text = f"this node lacks {plural(lacking, 'older entry')} of {journal!r}"
                hint = f"if no peer has them: akshi-node journal acknowledge {journal}"
                gaps.append({"text": text, "hint": hint})
        strangers = [
            (journal, node)
            for journal, node in self.engine.peers.left_out(peer)
            if not self.trust.covers(node, "reader", journal)
            and not self.trust.store.is_revoked(node)
        ]
        for journal, node in strangers[:SHOWN_MAX]:
            text = f"the author {self.trust.name_of(node)} is left out of {journal!r}"
            allow = f"akshi-node trust add {Did(node)} --allow journal:{journal}"
            gaps.append({"text": text, "hint": f"if you trust that author: {allow}"})
        if len(strangers) > SHOWN_MAX:
            gaps.append({"text": "more authors are left out", "hint": ""})
        return gaps

    def acknowledge(self, journal: str) -> str:
        """Stop reporting the journal's present gaps and losses, and return a confirmation."""
        with self.database.transaction():
            logs = f"SELECT key, size, removed FROM journal_logs {_INCOMPLETE}"  # noqa: S608
            for sql in (
                f"REPLACE INTO journal_known_gaps {logs}",
                "UPDATE journal_removals SET lost = 0, is_dropped = 0 WHERE journal = ?",
                "DELETE FROM journal_late WHERE journal = ?",
            ):
                self.database.execute(sql, (journal,))
        count = sum(JournalView(self.database).absent(journal))
        return f"{journal}: {plural(count, 'missing entry')} acknowledged"

    def removed(self, journal: str) -> Iterator[JournalGap]:
        """Describe the entries that this node removed, unless its `keep` accounts for them."""
        has_limit = any(config.name == journal and config.keep for config in self.journals())
        if has_limit and not self.trimmer.removals(journal).is_dropped:
            return
        if count := self.absent_from(journal)[0]:
            text = f"this node lacks {plural(count, 'entry')} of {journal!r} that it removed"
            yield {"text": text, "hint": f"akshi-node journal refetch {journal}"}

    def warnings(self, config: JournalConfig) -> Iterator[JournalGap]:
        """Describe what a journal's `keep` has done, or will do, to entries that are still new."""
        journal = config.name
        yield from self._lost(journal)
        yield from self._late(config)
        if config.keep and journal in self.engine.retention.spared_for_files:
            text = f'{journal!r} exceeds keep = "{config.keep}" until a peer has its files'
            yield {"text": text, "hint": "akshi-node peers"}
        if config.keep is None or self.engine.peers.accepting(journal):
            return
        count = self.engine.retention.unsynced.count(journal)
        waiting = f"no peer has confirmed {plural(count, 'entry')} of {journal!r}"
        if count and config.keep_unsynced:
            text = f'{waiting}, so the journal may grow beyond keep = "{config.keep}"'
            yield {"text": text, "hint": "akshi-node peers"}
        elif count and self.trimmer.is_shared(journal):
            text = f'{waiting}, and keep = "{config.keep}" will delete such entries too'
            yield {"text": text, "hint": _SPARE}

    def status_lines(self) -> Iterator[str]:
        for gap in self._waiting_erasures(self.engine.store.journals()):
            yield f"{gap['text']}; {gap['hint']}"
        view = JournalView(self.database)
        for journal in view.journals():
            if count := sum(view.not_due(journal, now_ms=wall_ms()).values()):
                entries = f"{'at least ' if count == AHEAD_MAX else ''}{plural(count, 'entry')}"
                yield f"reads omit {entries} of {journal!r} dated in the future; {COMPARE_CLOCKS}"
        for config in self.journals():
            for warning in self.warnings(config):
                yield "; ".join(filter(None, (warning["text"], warning["hint"])))

    def _over_quota(self, peer: bytes) -> Iterator[JournalGap]:
        for (journal, sponsor), count in self.engine.peers.over_quota(peer).most_common(SHOWN_MAX):
            text = (
                f"this node lacks at least {plural(count, 'entry')} of {journal!r}, because "
                f"{describe_quota(sponsor, self.trust.name_of)} reached their quota"
            )
            yield {"text": text, "hint": f"on this node, {RAISE_QUOTA}"}

    def _of_older_peer(self, peer: bytes, journal: str) -> Iterator[JournalGap]:
        texts = []
        if count := self.engine.peers.omitted(peer)[journal]:
            texts.append(
                f"could not be sent {plural(count, 'entry')} of {journal!r}, because its release "
                "cannot verify entries just before an erased one"
            )
        if self.engine.peers.misses_own_erasures(peer, journal):
            texts.append(f"keeps any copies of the entries that this node erased from {journal!r}")
        for text in texts:
            yield {"text": text, "hint": f"upgrade {self.trust.name_of(peer)}"}

    def _waiting_erasures(self, journals: Collection[str]) -> Iterator[JournalGap]:
        erasures = self.engine.erasures
        counts = erasures.waiting() if journals else {}
        for journal, node in sorted(key for key in counts if key[0] in journals)[:SHOWN_MAX]:
            name = "self" if node == erasures.me else self.trust.name_of(node)
            why = "but this node no longer trusts that author"
            if erasures.may_erase(journal, node):
                why = f"beyond the limit of {DAILY_MAX} a day or from before it was trusted"
            entries = plural(counts[journal, node], "entry")
            command = f"akshi-node journal erase {journal} --from {shlex.quote(name)}"
            yield {
                "text": f"{name} wants to erase {entries} of {journal!r}, {why}",
                "hint": f"unless the author's node was stolen, run: {command}",
            }

    def _lost(self, journal: str) -> Iterator[JournalGap]:
        removals = self.trimmer.removals(journal)
        if removals.lost and self.trust.now_ms() - removals.lost_ms < LOSS_SHOWN_MS:
            lost = plural(removals.lost, "entry")
            may_recur = any(
                config.name == journal and config.keep and not config.keep_unsynced
                for config in self.journals()
            )
            text = f"keep deleted {lost} of {journal!r} that no peer had confirmed"
            hint = _SPARE if may_recur else f"akshi-node journal acknowledge {journal}"
            yield {"text": text, "hint": hint}

    def _late(self, config: JournalConfig) -> Iterator[JournalGap]:
        sql = "SELECT entries FROM journal_late WHERE journal = ? AND at_ms > ?"
        count = self.database.value(sql, (config.name, self.trust.now_ms() - LOSS_SHOWN_MS))
        if count and config.keep and config.keep_from != "arrival":
            entries = f"{plural(count, 'entry')} of {config.name!r}"
            text = f"keep deleted {entries} that arrived already too old (a clock may be wrong)"
            yield {"text": text, "hint": _SET.format('keep_from = "arrival"')}

    def absent_from(self, journal: str) -> tuple[int, int]:
        """Return the unacknowledged part of `JournalView.absent`, with one scan for all peers."""
        if self._counted_at != self.database.written:
            self._counted_at = self.database.written
            self._absent.clear()
        if journal not in self._absent:
            ((removed, lacking),) = self.database.rows(_UNACKNOWLEDGED, (journal,))
            self._absent[journal] = (int(removed), int(lacking))
        return self._absent[journal]
