"""Carry out the owner's decision about a difference: fetch an author's entries, or live without.

`differences.py` prints the commands that lead here.
"""

import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.context.providers.mesh import FilesProvider
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.gaps import JournalGaps
from akshi_mesh.features.journal.operations import RefetchedAuthor, RefetchOutcome
from akshi_mesh.features.journal.retention import CHECK_S, REFETCH_S
from akshi_mesh.presentation.human import plural
from akshi_mesh.process.machine_clock import now
from akshi_mesh.storage.audit_log import AuditLog
from identity.keys import Did
from sandbox.audit import AuditEvent
from sync.engine import SyncEngine
from sync.journal.tables.lookups import count_stored_of
from sync.journal.terms import JournalNode

# The first entry takes three round trips: the permit, a comparison and the request.
SILENT_S: Final = 10.0  # `refetch` stops waiting after this long without a new entry


@dataclass(eq=False, repr=False)
class DifferenceDecisions:
    """Implements `journal refetch --author` and `journal acknowledge` on a running node."""

    mesh: SyncEngine
    trust: TrustedNodes
    audit: AuditLog
    gaps: JournalGaps
    files: Callable[[], FilesProvider]  # that service is built later

    async def refetch(self, journal: str, who: str, source: str) -> RefetchedAuthor:
        """Let the peer `source` supply the reported number of entries by `who`, and wait for them.

        The report is not refreshed first. The owner has checked the entries that it counts, and a
        thief may have added more since.

        Raises:
            NotFound: a name is unknown, or no report says that the peer has such entries.
            Denied: the author may only read the journal.
        """
        engine = self.mesh.journals
        peer = self.trust.find(source)
        author = JournalNode(journal, self.gaps.differences.find_author(who))
        peer_name = self.trust.name_of(peer)
        author_name = self.gaps.differences.name_of(author.node)
        if engine.remedies.is_reader(author):
            share = f"akshi-node journal share {journal} --with {shlex.quote(author_name)}"
            raise Denied(
                f"could not refetch the entries of {author_name}: it may only read {journal!r}",
                hint=f"to let it write: {share}",
            )
        known = engine.tallies.with_peer(peer)
        count = sum(found.lacking for found in known if found.author == author)
        if not count:
            raise NotFound(
                f"nothing to refetch: as of the last comparison, {peer_name} has no entries of "
                f"{journal[:64]!r} by {author_name} that this node lacks",
                hint="akshi-node peers",
            )
        before = self._stored(author)
        self._permit(peer, author, count)
        outcome = await self._wait(peer, author, before + count)
        fetched = max(0, self._stored(author) - before)
        return RefetchedAuthor(journal, author_name, peer_name, count, fetched, outcome)

    def _permit(self, peer: bytes, author: JournalNode, count: int) -> None:
        engine = self.mesh.journals
        facts = (("journal", author.journal), ("peer", str(Did(peer))), ("count", str(count)))
        subject = str(Did(author.node))
        with self.mesh.transaction():
            self.audit.note(
                AuditEvent.TRUST, subject=subject, code="refetch-permitted", facts=facts
            )
            engine.store.permits.exceeded.pop((peer, author), None)
            self.mesh.after_commit(engine.permit(peer, author, count, now()))

    async def _wait(self, peer: bytes, author: JournalNode, wanted: int) -> RefetchOutcome:
        """Wait while entries arrive, until `wanted` entries of `author` are stored."""
        engine = self.mesh.journals
        stored = self._stored(author)
        with trio.move_on_after(REFETCH_S), trio.move_on_after(SILENT_S) as silence:
            while True:
                before = stored
                stored = self._stored(author)
                if (peer, author) in engine.store.permits.exceeded:
                    return "exceeded"
                if stored >= wanted:
                    return "complete"
                if all(permit.author != author for permit in engine.store.permits.of(peer)):
                    return "ended"
                if peer not in engine.sharing.links:
                    return "offline"
                if stored > before:
                    silence.deadline = trio.current_time() + SILENT_S
                await trio.sleep(CHECK_S)
        return "waiting"

    def _stored(self, author: JournalNode) -> int:
        return int(count_stored_of(self.gaps.database, *author))

    def acknowledge(self, journal: str) -> str:
        """End the warnings about the journal's present gaps, and return a confirmation."""
        with self.mesh.transaction():
            count = self.gaps.acknowledge(journal)
            nodes = self.mesh.journals.tallies.acknowledge(journal)
        missing = plural(count, "missing entry")
        if file_count := self.files().acknowledge(journal):
            files = plural(file_count, "missing file")
            missing = f"{missing} and {files}" if count else files
        if not nodes:
            return f"{journal}: {missing} acknowledged"
        authors = self.gaps.differences.names_of(sorted(nodes))
        text = f"{journal}: acknowledged that the entries by {authors} differ from a peer's"
        return f"{text}; {missing} acknowledged" if count or file_count else text

    def leave_out_other_writers(self, journal: str) -> str:
        """Stop comparing the authors of which this node has no log, and return a confirmation.

        A former writer stays reported, so this cannot hide a split over a stolen key.
        """
        engine = self.mesh.journals
        with self.mesh.transaction():
            engine.store.differences.set_own_writers_only(journal, is_set=True)
            # An offline peer's report stays as it is until the next comparison.
            for found in engine.tallies.in_journal(journal):
                if not found.here.stored:
                    engine.store.differences.acknowledge(found)
            self.mesh.after_commit(engine.update_terms())
        return f"{journal}: other writers are left out on purpose, and are no longer reported"

    def undo(self, journal: str) -> str:
        """Withdraw the acknowledgments of gaps and differences, and return a confirmation."""
        engine = self.mesh.journals
        with self.mesh.transaction():
            self.gaps.forget_acknowledgments(journal)
            engine.store.differences.set_own_writers_only(journal, is_set=False)
            self.mesh.after_commit(engine.update_terms())
        self.files().forget_acknowledgments(journal)
        return f"{journal}: missing entries, files and other writers are reported again"
