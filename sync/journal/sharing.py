"""Share journals with each connected peer, within per-peer work limits.

Two nodes compare a digest of all shared logs. If it differs, they compare one row for each log, or
ranges of logs if there are many (`ranges.py`). New entries are sent along a tree (`push_tree.py`)
immediately.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from sync.hook import Hook
from sync.journal import messages
from sync.journal.entry import ERASURES, LOG_ID_BYTES, SIZE_MAX, LogName, base_journal, is_erasures
from sync.journal.link import KNOWN_MAX, JournalLink, remember
from sync.journal.members import MemberPolicy
from sync.journal.messages import (
    NAMES_MAX,
    ROWS_MAX,
    Effect,
    ForkFound,
    Have,
    Policy,
    Row,
)
from sync.journal.push_tree import PushTree
from sync.journal.quota import Full
from sync.journal.receiver import Admission
from sync.journal.store import JournalStore
from sync.journal.summaries import FIRST_LOG, LAST_LOG, LogSource, LogTable, Summary, tag
from sync.journal.tables.rows import Log
from sync.journal.terms import NO_TERMS, JournalNode, LinkTerms, Mark, first_pairs
from sync.journal.unsynced import UnsyncedEntries

CHANGED_MAX: Final = 256  # changed logs that may be left unread until the next comparison


class Comparison(NamedTuple):
    """The logs that a link carries: the `rows` of those `compared`, and the authors of the rest."""

    rows: Summary
    compared: set[LogSource]
    left_out: list[LogSource]


class Sharing:
    """Tracks the connected peers, and decides which journal logs each peer may receive."""

    def __init__(
        self, store: JournalStore, policy: Policy, members: MemberPolicy, *, me: bytes, network: str
    ) -> None:
        self._store = store
        self._policy = policy
        self._members = members
        self._me = me
        self.device_journals: Hook[[bytes], Collection[str]] = Hook(lambda _peer: ())
        self.is_trimmed: Hook[[str], bool] = Hook(lambda _journal: False)  # whether it has `keep`
        # Called in a transaction when what is shared with a peer may have changed.
        self.on_change: Hook[[bytes], None] = Hook(lambda _peer: None)
        self.tree_marks: Hook[[str, bytes], Mark] = Hook(lambda _journal, _peer: Mark(0))
        self.cut_off_for: Hook[[JournalLink], frozenset[str]] = Hook(lambda _link: frozenset())
        self.tree = PushTree(me)
        self.admission = Admission(store, policy, members, me=me, network=network)
        self.links: dict[bytes, JournalLink] = {}
        self.logs = LogTable(store)
        self.over_quota: dict[bytes, Full] = {}  # by log, until more of that log is stored

    @property
    def log_count(self) -> int:
        """The number of logs that this node stores, in all journals."""
        self.logs.refresh()
        return self.logs.count

    def permitted(self, peer: bytes, offered: Iterable[str] = ()) -> set[str]:
        """Return the configured, stored and `offered` journals that `peer` may sync."""
        candidates = {*self._policy.mesh_journals(), *self._store.journals(), *offered}
        return {name for name in candidates if self._policy.may_sync(peer, name)}

    def names(self, peer: bytes, offered: Collection[str] = ()) -> tuple[str, ...]:
        """Return the journals to announce to `peer`, which has itself announced `offered`.

        `journal share` refuses a journal that would not fit in the message, but a wildcard or a
        grant can still permit more. A new journal must not stop one that already syncs, so those
        come first. The peer's offers come next, so that both sides choose the same journals.
        `JournalPeers.crowded_out` reports the rest.
        """
        names = sorted(self.permitted(peer, offered))
        if len(names) > NAMES_MAX:
            sql = "SELECT journal FROM journal_peers WHERE peer = ?"
            synced = {name for (name,) in self._store.database.rows(sql, (peer,))}
            theirs = set(offered)
            names.sort(key=lambda name: (name not in synced, name not in theirs))
        return tuple(sorted(names[:NAMES_MAX]))

    def send_names(self, link: JournalLink) -> Effect:
        """Build the outgoing message that tells a peer which journals this node shares with it.

        The message also makes the peer offer entries again from authors that this node rejected
        earlier. This node's record of the rejections that it sent is therefore cleared.
        """
        self.on_change(link.peer)
        link.refusals_sent.clear()
        link.asked.clear()
        link.reset_delivery()
        link.former_writers = dict.fromkeys(link.former_writers, True)
        only_own = tuple(name for name in link.mine if self._members.is_write_only(link.peer, name))
        link.only_mine = frozenset(only_own)
        link.takes_all = self.names_for_all_writers(link)
        for_devices = self.names_for_devices(link)
        all_writers = tuple(sorted(link.takes_all))
        link.my_terms = self.terms_for(link)
        link.tally.note_new_terms()
        names = messages.Names(link.mine, only_own, for_devices, all_writers)
        return link.send_effect(link.my_terms.added_to(names))

    def terms_for(self, link: JournalLink) -> LinkTerms:
        """Return the terms that this node should now announce on `link`."""
        if not link.mine:
            return NO_TERMS
        peer = link.peer
        own_writers_only = self._store.differences.own_writers_only().intersection(link.mine)
        self.logs.refresh()
        writers = (
            JournalNode(journal, node)
            for journal, node in self.logs.nodes_in(own_writers_only)
            if node not in (self._me, peer)
        )
        permits = (
            author
            for author, remaining, _ in self._store.permits.of(peer)
            if author.journal in link.mine
            and (
                self.may_inform(peer, author.journal)
                if remaining is None
                else author in link.tally.confirmed_permits
            )
        )
        admitted = self._policy.author_admitted
        return LinkTerms(
            read_only=frozenset(name for name in link.mine if not admitted(name, peer)),
            trimmed=frozenset(filter(self.is_trimmed, link.mine)),
            own_writers_only=own_writers_only,
            permits=first_pairs(permits),
            writers=first_pairs(writers),
            full=self._full_journals(link),
            tree_marks=frozenset(
                (name, marks) for name in link.mine if (marks := self.tree_marks(name, peer))
            ),
            cut_off=self.cut_off_for(link),
        )

    def _full_journals(self, link: JournalLink) -> frozenset[str]:
        """Return the journals in which entries of the peer wait for room in its quota here."""
        if not self.over_quota:
            return frozenset()
        sponsor = self._policy.sponsor_of(link.peer)
        full = set()
        for log_id, refusal in self.over_quota.items():
            if refusal.sponsor == sponsor and refusal.journal in link.mine:
                log = self._store.log(log_id)
                if link.progress.size_of(log_id) > (log.size if log else 0):
                    full.add(refusal.journal)
        return frozenset(full)

    def update_terms(self, link: JournalLink) -> list[Effect]:
        """Send `Names` again if the terms have changed."""
        if self.terms_for(link) == link.my_terms:
            return []
        link.stall.note_change()
        return [self.send_names(link)]

    def may_inform(self, peer: bytes, journal: str) -> bool:
        """Return whether `peer` may hold an informant's permit for `journal`."""
        return self._policy.takes_all_writers(peer, journal) or (
            journal in self.device_journals(peer) and self._policy.author_admitted(journal, peer)
        )

    def relayable(self, peer: bytes, node: bytes) -> set[str]:
        """Return the journals in which `peer` would become the informant if `node` were revoked.

        Without `writers:NAME`, `node` must be a writer here. An own device could otherwise get a
        removed writer's entries accepted by revoking its key.
        """
        link = self.links.get(peer)
        policy = self._policy
        return {
            journal
            for journal in (link.mine if link and peer != node else ())
            if self.may_inform(peer, journal)
            and not policy.is_barred(journal, node)
            and (policy.takes_all_writers(peer, journal) or policy.author_admitted(journal, node))
        }

    def withdraw_refusals(self, name: LogName) -> list[Effect]:
        """Make peers offer a refused author again, if another peer has introduced it since."""
        eraser = (name.journal + ERASURES, self._store.authors.node_of(name.author))
        writers = {(name.journal, name.author), eraser}
        return [
            self.send_names(link)
            for link in self.links.values()
            if any(key in link.refusals_sent and self.admission.admits(*key) for key in writers)
        ]

    def names_for_devices(self, link: JournalLink) -> tuple[str, ...]:
        """Return the journals to announce on `link` as shared with all own devices."""
        shared = self.device_journals(link.peer)
        return tuple(name for name in link.mine if name in shared)

    def names_for_all_writers(self, link: JournalLink) -> frozenset[str]:
        """Return the journals in which the peer on `link` may relay anyone's entries."""
        return frozenset(
            name for name in link.mine if self._policy.takes_all_writers(link.peer, name)
        )

    def offers(self, link: JournalLink, journal: str, author: bytes) -> bool:
        """Return whether this node's policy lets it send `author`'s logs over `link`."""
        return self.admission.passes_on(journal, author) or self._relays(
            link, journal, self._store.authors.node_of(author)
        )

    def _relays(self, link: JournalLink, journal: str, node: bytes) -> bool:
        """Return whether `link` carries `node`'s logs because of all writers or a permit."""
        if is_erasures(journal) and self.admission.is_tree_link(base_journal(journal), link.peer):
            return True
        is_held = self.admission.holds_for_owner(journal, node)
        if is_held and self._store.has_relayed_log(journal, node):
            return False  # the peer would obey a node that this one has removed
        journal = base_journal(journal)
        if journal in link.sends_all:
            return True
        if (journal, node) in link.their_terms.permits or (journal, node) in link.my_terms.permits:
            return True
        return journal in link.takes_all and not self._policy.is_barred(journal, node)

    def rows(self, link: JournalLink) -> Summary:
        """Return a summary row for each log shared over this link, sorted by log ID."""
        return self.comparison(link).rows

    def comparison(self, link: JournalLink) -> Comparison:
        """Return the same rows as `rows`, and whose logs they include and omit."""
        comparison = self._compare_within(link, FIRST_LOG, LAST_LOG)
        link.rows = len(comparison.rows)
        return comparison

    def rows_within(self, link: JournalLink, first: bytes, last: bytes) -> Summary:
        """Summarize the logs shared over `link` with IDs from `first` to `last` inclusive."""
        return self._compare_within(link, first, last).rows

    def _compare_within(self, link: JournalLink, first: bytes, last: bytes) -> Comparison:
        self.logs.refresh()
        shared = link.journals
        if shared <= link.only_mine | link.only_theirs:
            # A keeper stores thousands of nodes' logs, so do not scan them for a write-only link.
            sources = {*self.own_sources(shared), *self.logs.written_on(link.peer, shared)}
            sources |= self.logs.erasers  # the writer may hold entries from an earlier read
        else:
            sources = self.logs.sources(first, last)
        return self._summarize(link, sources, first, last)

    def own_rows(self, link: JournalLink) -> Summary:
        """Summarize the logs of this node and its agents that are shared over `link`."""
        return self._summarize(link, self.own_sources(link.shared), FIRST_LOG, LAST_LOG).rows

    def own_sources(self, journals: Iterable[str]) -> dict[LogSource, int]:
        """Return the number of logs that this node and each of its agents have in `journals`."""
        self.logs.refresh()
        return self.logs.written_on(self._me, journals)

    def _summarize(
        self, link: JournalLink, sources: Collection[LogSource], first: bytes, last: bytes
    ) -> Comparison:
        """Divide `sources` into those that both sides of `link` compare, and the others."""
        shared = link.shared
        members = self.logs.member_nodes
        admitted = {
            (journal, node): node in members or self.admission.admits_node(journal, node)
            for journal, node in {(source.journal, source.node) for source in sources}
            if journal in shared and self.carries(link, journal, node)
        }
        compared = set()
        left_out = []
        for source in sources:
            journal, author, node = source
            writer = (journal, author)
            if (journal, node) not in admitted:
                continue
            if writer in link.refused:
                is_compared = False
            elif writer in link.refusals_sent:  # a member's logs may be accepted from other peers
                is_compared = admitted[journal, node] and node not in members
            else:
                is_compared = (
                    admitted[journal, node]
                    or link.former_writers.get(writer, False)
                    or self._relays(link, journal, node)
                )
            if is_compared:
                compared.add(source)
            else:
                left_out.append(source)
        rows = self.logs.summary(compared, first, last)
        return Comparison(rows, compared, left_out)

    def refused_entries(self, link: JournalLink) -> int:
        """Count the entries of this node and its agents that the peer lacks and refuses."""
        count = 0
        unsynced = UnsyncedEntries(self._store.database)
        for source in self._refused_sources(link, link.journals):
            rows = self.logs.summary({source})
            held = link.held.get((source.journal, source.author))
            # After a restore, equal totals do not mean equal entries.
            lacking = max(1, rows.entries - held) if held else link.progress.unconfirmed(rows)
            erased = unsynced.erased_unsent(link.peer, source.journal, source.author)
            count += max(min(1, lacking), lacking - erased)
        return count

    def is_refused(self, link: JournalLink, journal: str) -> bool:
        """Return whether the peer refuses this node's or its agents' entries in `journal`."""
        return bool(self._refused_sources(link, [journal]))

    def _refused_sources(self, link: JournalLink, journals: Iterable[str]) -> list[LogSource]:
        sources = self.own_sources(journals) if link.refused else {}
        unsynced = UnsyncedEntries(self._store.database)
        return [
            source
            for source in sources
            if (source.journal, source.author) in link.refused
            and not unsynced.is_withdrawn(link.peer, source.journal, source.author)
        ]

    def refusal(self, link: JournalLink, name: LogName) -> Effect:
        """Build the message that refuses the author of the log `name`."""
        held = 0
        if self._store.authors.node_of(name.author) == link.peer:
            self.logs.refresh()
            held = self.logs.summary({LogSource(name.journal, name.author, link.peer)}).entries
        refusal = messages.Refuse(name.journal, name.author, min(held, SIZE_MAX) or None)
        return link.send_effect(refusal)

    def note_listed(self, link: JournalLink, names: Iterable[LogName]) -> list[Effect]:
        """Handle former writers among the stored logs `names`, which the peer has listed.

        The peer still compares their logs, so digests can only match if this node does too.
        """
        effects = []
        for writer, name in {(name.journal, name.author): name for name in names}.items():
            if self.offers(link, *writer):
                continue
            if not link.former_writers.setdefault(writer, True) or writer in link.refusals_sent:
                effects.append(self.refusal(link, name))  # the first one may have been lost
        return effects

    def decline(self, link: JournalLink, name: LogName) -> list[Effect]:
        """Respond to a request for a stored log that is not shared over `link`.

        If it was listed earlier, the peer must not wait for it, since there may be thousands more.
        """
        writer = (name.journal, name.author)
        was_listed = writer in link.refused or writer in link.former_writers
        if name.journal not in link.shared or not was_listed:
            return []
        effects: list[Effect] = [link.send_effect(Have((), (name.id, name.id)))]
        if link.former_writers.get(writer) and not self.offers(link, *writer):
            link.former_writers[writer] = False
            effects.append(self.refusal(link, name))
        return effects

    def carries(self, link: JournalLink, journal: str, node: bytes) -> bool:
        """Return False if `link` carries only a writer's own logs, and `node` is another."""
        is_mine = journal in link.only_mine
        is_theirs = journal in link.only_theirs
        if not (is_mine or is_theirs):
            return True
        return (is_mine and node == self._me) or (is_theirs and node == link.peer)

    def is_shared(self, link: JournalLink, name: LogName) -> bool:
        key = (name.journal, name.author)
        return (
            name.journal in link.shared
            and key not in link.refused
            and self.offers(link, *key)
            and self.carries(link, name.journal, self._store.authors.node_of(name.author))
        )

    def is_level(self, link: JournalLink, journal: str) -> bool:
        """Return whether `journal` is in sync with the peer on `link`.

        It is not if the peer has refused entries written by this node or its agents.
        """
        return link.is_level and journal in link.shared and not self.is_refused(link, journal)

    def send_proof(self, link: JournalLink, log: Log) -> Effect:
        proof = self._store.forks.proof(log)
        assert proof is not None, "a frozen log has a fork proof"
        return link.send_effect(self.proof_message(link, log, proof))

    def proof_message(self, link: JournalLink, log: Log, proof: bytes) -> messages.Entries:
        assert log.frozen_at is not None
        message = messages.Entries(log.id, log.frozen_at, (), None, proof)
        return self.vouched(link, log.name.author, message)

    def vouched(
        self, link: JournalLink, author: bytes, message: messages.Entries, *, again: bool = False
    ) -> messages.Entries:
        """Return `message` with the certificates that the peer needs to accept `author`'s entries.

        These are the agent's attestation and its node's fleet membership. They are normally sent
        once per connection, unless `again` is true.
        """
        attestation = membership = None
        # A peer that takes all writers would mistake an agent without an attestation for a node.
        may_begin_log = not message.start or message.proof is not None
        if again or may_begin_log or author not in link.attested:
            attestation = self._store.authors.attestation(author)
            if message.has_room_for_membership:
                membership = self._store.authors.membership(self._store.authors.node_of(author))
        if (attestation or membership) and len(link.attested) < messages.ROWS_MAX:
            link.attested.add(author)
        return replace(message, attestation=attestation, membership=membership)

    def fork_found(self, log: Log, proof: bytes, *, is_new: bool) -> list[Effect]:
        """Build the messages that tell peers that `log`'s author signed conflicting histories.

        If `is_new`, also report the conflict to the operator. Further proofs for the same log are
        not reported, because an author can produce any number of them.
        """
        assert log.frozen_at is not None
        effects: list[Effect] = []
        if is_new:
            name = log.name
            effects.append(ForkFound(name.author, name.journal, name.epoch, log.frozen_at))
        for link in self.links.values():
            if self.is_shared(link, log.name):
                effects.append(link.send_effect(self.proof_message(link, log, proof)))
        return effects

    def spread(
        self,
        log: Log,
        message: messages.Entries,
        now_s: float,
        *,
        but: bytes | None = None,
        is_complete: bool = True,
    ) -> list[Effect]:
        """Push new entries along the broadcast tree, and notify one other peer a little later.

        Peers known to have the entries are skipped. While this node is still catching up on the log
        (`is_complete` is false), nothing is pushed and only the one notification is sent.
        """
        writer = journal, author = (log.name.journal, log.name.author)
        is_for_everyone = self.admission.passes_on(journal, author)
        node = self._store.authors.node_of(author)
        sharing = [
            link
            for link in self.links.values()
            if journal in link.shared
            and self.carries(link, journal, node)
            and (is_for_everyone or self._relays(link, journal, node))
        ]
        eager = self.tree.eager(writer, [link.peer for link in sharing]) if is_complete else []
        effects: list[Effect] = []
        lazy: list[bytes] = []
        for link in sharing:
            if link.peer == but or writer in link.refused:
                continue
            if link.known.get(log.id, 0) >= message.end:
                continue
            if link.peer not in eager:
                lazy.append(link.peer)
                continue
            if log.id in link.catching_up:  # it would have to discard entries that follow a gap
                link.announce(log.id, now_s)
                continue
            link.note_size(log.id, message.end)
            link.pushed[log.id] = message.end
            effects.append(link.send_effect(self.vouched(link, author, message)))
        if lazy:
            self.links[self.tree.next_lazy(lazy)].announce(log.id, now_s)
        return effects

    def set_eager(self, link: JournalLink, log: Log, *, is_eager: bool) -> None:
        """Set whether future entries from the writer of `log` are pushed to the peer on `link`."""
        self.tree.learn((log.name.journal, log.name.author), link.peer, is_eager=is_eager)

    def report_duplicate_push(self, link: JournalLink, log: Log) -> list[Effect]:
        """Tell a peer that this node already had the entries of `log` that it pushed.

        This is sent at most once per journal and author in each rate limit period.
        """
        if not remember(link.budget.repeated, (log.name.journal, log.name.author)):
            return []
        return [link.send_effect(Have((Row(log.id, log.size, tag(log)),), None))]

    def announcement(self, link: JournalLink) -> list[Effect]:
        """Build the message that tells the peer on `link` which logs have new entries.

        Logs on which the peer has caught up are omitted.
        """
        logs = [log for log in map(self._store.log, sorted(link.news)) if log is not None]
        link.news.clear()
        link.announce_at = math.inf
        rows = []
        for log in logs:
            if self.is_shared(link, log.name) and link.known.get(log.id, 0) < log.size:
                if len(link.announced) >= KNOWN_MAX:
                    link.announced.clear()
                link.announced.add(log.id)
                rows.append(Row(log.id, log.size, tag(log)))
        return [link.send_effect(Have(tuple(rows), None))] if rows else []


def parts(rows: Sequence[Row]) -> Iterator[Have]:
    """Split sorted log summaries into `Have` messages whose ranges together cover all log IDs."""
    first = FIRST_LOG
    for at in range(0, max(len(rows), 1), ROWS_MAX):
        part = tuple(rows[at : at + ROWS_MAX])
        last = LAST_LOG if at + ROWS_MAX >= len(rows) else part[-1].log
        yield Have(part, (first, last))
        first = (int.from_bytes(last) + 1).to_bytes(LOG_ID_BYTES + 1)[1:]


def rows_to_send(mine: Iterable[Row], theirs: Have) -> list[Row]:
    """Return the summaries in `mine` of logs that the peer lacks, is behind on, or disagrees on.

    `theirs` is the peer's own list. Only log IDs within its bounds are compared.
    """
    assert theirs.bounds is not None
    first, last = theirs.bounds
    known = {row.log: row for row in theirs.rows}
    needed = []
    for row in mine:
        if first <= row.log <= last:
            other = known.get(row.log)
            if other is None or (other != row and row.size >= other.size):
                needed.append(row)
        if len(needed) == ROWS_MAX:
            break
    return needed
