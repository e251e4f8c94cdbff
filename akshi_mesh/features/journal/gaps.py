"""Tell the owner which entries of shared journals this node lacks, has lost, or may lose.

`status`, `peers`, `doctor` and the dashboard all take their words from here.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Final

from akshi_mesh.api.shapes import JournalGap
from akshi_mesh.cli.output import plural
from akshi_mesh.config.model import JournalConfig
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.notes import SHOWN_MAX
from akshi_mesh.features.journal.retention import JournalTrimmer
from identity.keys import Did
from sync.clock import DAY_MS
from sync.journal.engine import JournalEngine
from sync.journal.view import JournalView
from sync.storage.database import Database

LOSS_SHOWN_MS: Final = 30 * DAY_MS  # long enough for a monthly look at an unattended node
_SPARE: Final = "set keep_unsynced = true in [[journals]] on this node, then: akshi-node reload"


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
        gaps: list[JournalGap] = []
        for journal in sorted(self.engine.peers.shared_with(peer)):
            gaps += self._lost(journal)
            gaps += self.removed(journal)
            if lacking := self._absent_from(journal)[1]:
                text = f"this node lacks {plural(lacking, 'older entry')} of {journal!r}"
                gaps.append({"text": text, "hint": ""})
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

    def removed(self, journal: str) -> Iterator[JournalGap]:
        """Describe the entries that this node removed, unless its `keep` accounts for them."""
        has_limit = any(config.name == journal and config.keep for config in self.journals())
        if has_limit and not self.trimmer.removals(journal).is_dropped:
            return
        if count := self._absent_from(journal)[0]:
            text = f"this node lacks {plural(count, 'entry')} of {journal!r} that it removed"
            yield {"text": text, "hint": f"akshi-node journal refetch {journal}"}

    def warnings(self, config: JournalConfig) -> Iterator[JournalGap]:
        """Describe what a journal's `keep` has done, or will do, to entries that no peer has."""
        journal = config.name
        yield from self._lost(journal)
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
        for config in self.journals():
            for warning in self.warnings(config):
                yield "; ".join(filter(None, (warning["text"], warning["hint"])))

    def _lost(self, journal: str) -> Iterator[JournalGap]:
        removals = self.trimmer.removals(journal)
        if removals.lost and self.trust.now_ms() - removals.lost_ms < LOSS_SHOWN_MS:
            lost = plural(removals.lost, "entry")
            may_recur = any(
                config.name == journal and config.keep and not config.keep_unsynced
                for config in self.journals()
            )
            text = f"keep deleted {lost} of {journal!r} that no peer had confirmed"
            yield {"text": text, "hint": _SPARE if may_recur else ""}

    def _absent_from(self, journal: str) -> tuple[int, int]:
        """Return `JournalView.absent`, which scans the logs, without repeating it for each peer."""
        if self._counted_at != self.database.written:
            self._counted_at = self.database.written
            self._absent.clear()
        if journal not in self._absent:
            self._absent[journal] = JournalView(self.database).absent(journal)
        return self._absent[journal]
