"""Tell the owner which entries of shared journals this node lacks, has lost, or may lose.

`status`, `peers`, `doctor` and the dashboard all take their words from here. `differences.py` adds
the entries in which this node and a peer differ.
"""

import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

from akshi_mesh.api.shapes import JournalGap, PeerGap
from akshi_mesh.config.model import JournalConfig
from akshi_mesh.context.link_limit import too_many_journals
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.cut_off import cut_off_gaps
from akshi_mesh.features.journal.differences import DifferenceGroup, DifferenceReports
from akshi_mesh.features.journal.hidden_copies import hidden_gaps
from akshi_mesh.features.journal.notes import COMPARE_CLOCKS, SHOWN_MAX
from akshi_mesh.features.journal.retention import JournalTrimmer
from akshi_mesh.presentation.human import plural
from akshi_mesh.process.machine_clock import wall_ms
from sync.clock import DAY_MS
from sync.journal.engine import JournalEngine
from sync.journal.erasures import DAILY_MAX
from sync.journal.quota import RAISE_QUOTA, describe_quota
from sync.journal.remedies import Remedy
from sync.journal.tables.differences import forget_acknowledged_differences
from sync.journal.tables.holes import INCOMPLETE_LOGS, count_absent_since
from sync.journal.view import AHEAD_MAX, JournalView
from sync.storage.database import Database

LOSS_SHOWN_MS: Final = 30 * DAY_MS  # long enough for a monthly look at an unattended node
_UNSET: Final = "remove {} from [[journals]] on this node, then: akshi-node reload"
_SPARE: Final = _UNSET.format("keep_unsynced = false")
# A new gap can only open beyond the size that its log had when the owner acknowledged the others.
_UNACKNOWLEDGED: Final = count_absent_since("journal_known_gaps")


@dataclass(eq=False, repr=False)
class JournalGaps:
    """Describes what is missing from the journals of a running node."""

    database: Database
    engine: JournalEngine
    trimmer: JournalTrimmer
    _: KW_ONLY
    trust: TrustedNodes
    journals: Callable[[], Sequence[JournalConfig]]
    differences: DifferenceReports = field(init=False)
    _absent: dict[str, tuple[int, int]] = field(default_factory=dict, init=False)
    _counted_at: int = field(default=-1, init=False)  # the database's write count

    def __post_init__(self) -> None:
        self.differences = DifferenceReports(self.database, self.engine, self.trust)

    def with_peer(self, peer: bytes) -> list[PeerGap]:
        """Return what is missing, although this node and `peer` may have nothing to exchange."""
        shared = self.engine.peers.shared_with(peer)
        groups = self.differences.groups(peer)
        gaps = list(self._over_quota(peer))
        gaps += _of_kind("quota", self._over_peers_quota(peer))
        gaps += _of_kind("limit", self._crowded_out(peer))
        for journal in sorted(shared):
            gaps += _of_kind("lost", self._lost(journal), journal)
            gaps += _of_kind("removed", self.removed(journal), journal)
            gaps += _of_kind("missing", self._missing(journal, groups), journal)
        # The gaps above already cover the holes that the owner has not acknowledged.
        groups = [
            group
            for group in groups
            if group.remedy is not Remedy.HOLES
            or group.journal not in shared
            or not any(self.absent_from(group.journal))
        ]
        gaps += self.differences.gaps(peer, groups)
        # A peer that has not applied an erasure either shows no difference.
        covered = {(group.journal, group.signer) for group in groups}
        gaps += self._waiting_erasures(shared, covered)
        gaps += self._with_upstream(peer)
        return gaps

    def _with_upstream(self, peer: bytes) -> Iterator[PeerGap]:
        trees = self.engine.trees
        entry = self.trust.store.get(peer)
        rights = entry.rights if entry else ()
        for journal in sorted(right.glob for right in rights if right.act == "upstream"):
            if trees.links(journal).upstream == peer:
                table = self.engine.store.differences
                name = self.trust.name_of(peer)
                yield from cut_off_gaps(table, journal, peer, name=name, me=self.engine.erasures.me)
                yield from hidden_gaps(trees, self.trust, journal)

    def _over_peers_quota(self, peer: bytes) -> Iterator[JournalGap]:
        if self.engine.peers.full_at(peer):
            name = self.trust.name_of(peer)
            text = f"this node has used up its quota on {name}"
            yield {"text": text, "hint": f"on {name}, {RAISE_QUOTA}"}

    def _crowded_out(self, peer: bytes) -> Iterator[JournalGap]:
        if journals := self.engine.peers.crowded_out(peer):
            error = too_many_journals(journals, self.trust.name_of(peer))
            yield {"text": str(error), "hint": error.hint or ""}

    def _missing(self, journal: str, groups: Iterable[DifferenceGroup]) -> Iterator[JournalGap]:
        """Describe the holes in `journal`, except those that need a permit to be filled."""
        lacking = self.absent_from(journal)[1] - sum(
            min(found.here.hidden, found.lacking)
            for group in groups
            if group.journal == journal and group.remedy is Remedy.REFETCH
            for found in group.differences
        )
        if lacking > 0:
            text = f"this node lacks {plural(lacking, 'older entry')} of {journal!r}"
            hint = f"if no peer has them: akshi-node journal acknowledge {journal}"
            signers = self.engine.rejections.signers_of_withheld(journal)
            for signer in [*signers, *self.differences.removers(journal).values()][:1]:
                name = self.trust.name_of(signer)
                name = "self" if signer == self.engine.erasures.me else name
                text += f", and {name} has erased some or all of them"
                command = f"akshi-node journal erase {journal} --from {shlex.quote(name)}"
                hint = f"to review and apply its erasures: {command}"
            yield {"text": text, "hint": hint}

    def acknowledge(self, journal: str) -> int:
        """Stop reporting the journal's present holes and losses, and count the missing entries."""
        with self.database.transaction():
            for sql in (
                f"REPLACE INTO journal_known_gaps {INCOMPLETE_LOGS}",
                "UPDATE journal_removals SET lost = 0, is_dropped = 0 WHERE journal = ?",
                "DELETE FROM journal_late WHERE journal = ?",
            ):
                self.database.execute(sql, (journal,))
        return sum(JournalView(self.database).absent(journal))

    def forget_acknowledgments(self, journal: str) -> None:
        """Report the journal's holes and differences again. This needs a transaction."""
        sql = f"DELETE FROM journal_known_gaps WHERE key IN (SELECT key FROM ({INCOMPLETE_LOGS}))"  # noqa: S608
        self.database.execute(sql, (journal,))
        forget_acknowledged_differences(self.database, journal)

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
        if config.keep and (peers := self.engine.retention.spared_for_peers.get(journal)):
            names = ", ".join(sorted(map(self.trust.name_of, peers))[:SHOWN_MAX])
            text = f'{journal!r} exceeds keep = "{config.keep}", and holds entries for {names}'
            yield {"text": text, "hint": "akshi-node peers"}
        count = self.engine.retention.unsynced.count(journal) if config.keep else 0
        if not count:
            return
        entries = plural(count, "entry")
        if journal in self.trimmer.holding:
            text = (
                f'{journal!r} exceeds keep = "{config.keep}", and holds the {entries} '
                "that no peer has confirmed"
            )
            yield {"text": text, "hint": "akshi-node peers"}
        elif (
            config.keep_unsynced is False
            and not self.engine.peers.accepting(journal)
            and self.trimmer.is_shared(journal)
        ):
            text = (
                f"no peer has confirmed {entries} of {journal!r}, "
                f'and keep = "{config.keep}" will delete such entries too'
            )
            yield {"text": text, "hint": _SPARE}

    def status_lines(self) -> Iterator[str]:
        for gap in self._waiting_erasures(self.engine.store.journals()):
            yield f"{gap['text']}; {gap['hint']}"
        view = JournalView(self.database)
        for journal in view.journals():
            if count := sum(view.not_due(journal, now_ms=wall_ms()).values()):
                entries = f"{'at least ' if count == AHEAD_MAX else ''}{plural(count, 'entry')}"
                text = f"--latest omits {entries} of {journal!r} dated in the future"
                yield f"{text}; {COMPARE_CLOCKS}"
        for config in self.journals():
            for warning in self.warnings(config):
                yield "; ".join(filter(None, (warning["text"], warning["hint"])))

    def _over_quota(self, peer: bytes) -> Iterator[PeerGap]:
        for (journal, sponsor), count in self.engine.peers.over_quota(peer).most_common(SHOWN_MAX):
            text = (
                f"this node lacks at least {plural(count, 'entry')} of {journal!r}, because "
                f"{describe_quota(sponsor, self.trust.name_of)} reached their quota"
            )
            hint = f"on this node, {RAISE_QUOTA}"
            yield {"text": text, "hint": hint, "kind": "quota", "journal": journal}

    def _waiting_erasures(
        self, journals: Collection[str], covered: Collection[tuple[str, bytes | None]] = ()
    ) -> Iterator[PeerGap]:
        erasures = self.engine.erasures
        counts = erasures.waiting() if journals else {}
        waiting = sorted(key for key in counts if key[0] in journals and key not in covered)
        for journal, node in waiting[:SHOWN_MAX]:
            name = "self" if node == erasures.me else self.trust.name_of(node)
            why = "but this node no longer trusts that author"
            if erasures.may_erase(journal, node):
                why = f"beyond the limit of {DAILY_MAX} a day or from before it was trusted"
            entries = plural(counts[journal, node], "entry")
            command = f"akshi-node journal erase {journal} --from {shlex.quote(name)}"
            yield {
                "text": f"{name} wants to erase {entries} of {journal!r}, {why}",
                "hint": f"unless the author's node was stolen, run: {command}",
                "kind": "erasures",
                "journal": journal,
            }

    def _lost(self, journal: str) -> Iterator[JournalGap]:
        removals = self.trimmer.removals(journal)
        if removals.lost and self.trust.now_ms() - removals.lost_ms < LOSS_SHOWN_MS:
            lost = plural(removals.lost, "entry")
            may_recur = any(
                config.name == journal and config.keep and config.keep_unsynced is False
                for config in self.journals()
            )
            text = f"keep deleted {lost} of {journal!r} that no peer had confirmed"
            hint = _SPARE if may_recur else f"akshi-node journal acknowledge {journal}"
            yield {"text": text, "hint": hint}

    def _late(self, config: JournalConfig) -> Iterator[JournalGap]:
        sql = "SELECT entries FROM journal_late WHERE journal = ? AND at_ms > ?"
        count = self.database.value(sql, (config.name, self.trust.now_ms() - LOSS_SHOWN_MS))
        if count and config.keep and config.keep_from == "timestamp":
            entries = f"{plural(count, 'entry')} of {config.name!r}"
            text = f"keep deleted {entries} that arrived already too old (a clock may be wrong)"
            yield {"text": text, "hint": _UNSET.format('keep_from = "timestamp"')}

    def absent_from(self, journal: str) -> tuple[int, int]:
        """Return the unacknowledged part of `JournalView.absent`, with one scan for all peers."""
        if self._counted_at != self.database.written:
            self._counted_at = self.database.written
            self._absent.clear()
        if journal not in self._absent:
            ((removed, lacking),) = self.database.rows(_UNACKNOWLEDGED, (journal,))
            self._absent[journal] = (int(removed), int(lacking))
        return self._absent[journal]


def _of_kind(kind: str, gaps: Iterable[JournalGap], journal: str = "") -> list[PeerGap]:
    described = [PeerGap(text=gap["text"], hint=gap["hint"], kind=kind) for gap in gaps]
    for gap in described if journal else ():
        gap["journal"] = journal
    return described
