"""Verify entries from peers, and store them if their author is allowed.

    size, form ─▶ already known? ─▶ shared, admitted ─▶ signature ─▶ entries ─▶ root ─▶ quota

A message is stored completely or not at all, so unverified entries are never buffered.
"""

from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from identity.attestation import Attestation, open_attestation
from identity.envelope import own_payload
from identity.errors import Expired, FromTheFuture, IdentityError
from identity.membership import Membership
from sync.clock import Moment
from sync.errors import JournalError
from sync.hook import Hook
from sync.journal.entry import (
    Checkpoint,
    ForkProof,
    LogName,
    base_journal,
    has_tombstones,
    is_erasures,
    is_tombstone,
    leaves_of,
    times_of,
    tombstone_of,
)
from sync.journal.erasures import with_tombstones
from sync.journal.members import EntrySource, MemberPolicy
from sync.journal.messages import Entries, Policy
from sync.journal.patch_erasures import PatchErasures
from sync.journal.quota import Full, NodeQuotas
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Batch, Log
from sync.journal.terms import JournalNode
from sync.journal.tree.trees import JournalTrees
from sync.merkle import Frontier

HOLES_MAX: Final = 256  # gaps per log; entries that would add another are not stored
WITHHELD_MAX: Final = 16_384  # per log; further tombstones wait until their erasures have arrived
CLAIMS_MAX: Final = 4_096  # past this, messages show the agent's key instead of its node's


@dataclass(frozen=True, slots=True)
class Stored:
    """A peer's message changed a log: it added entries, proved that the log has forked, or both."""

    log: Log
    times: tuple[int, ...] = ()
    proof: ForkProof | None = None
    has_tombstones: bool = False


@dataclass(frozen=True, slots=True)
class NothingNew:
    """All entries in the message were already stored."""


@dataclass(frozen=True, slots=True)
class Gap:
    """Received entries could not be appended, because earlier ones are missing from our log.

    `size` is the index just past the received entries, so the sender has at least that many.
    """

    size: int


@dataclass(frozen=True, slots=True)
class NotAdmitted:
    """The received entries were not stored, because their author may not write to the journal.

    A later attestation of the author by a trusted node could change that.
    """

    log: LogName


@dataclass(frozen=True, slots=True)
class Diverges:
    """The entries contradict our log: the peer is lying, or the author signed two histories."""

    log: Log


@dataclass(frozen=True, slots=True)
class ProtocolViolation:
    """The message breaks the protocol."""

    why: str


type Intake = Stored | NothingNew | Gap | NotAdmitted | Full | Diverges | ProtocolViolation


class Admission:
    """Decides whose journal entries this node stores.

    It accepts entries from this node, from nodes that the policy allows, and from fleet members
    with a membership certificate. An agent is treated like the node that runs it. Anyone else's
    entries are *relayed*, and are accepted only from a peer that may send those of all writers,
    or that has a permit for their author.
    """

    def __init__(
        self, store: JournalStore, policy: Policy, members: MemberPolicy, *, me: bytes, network: str
    ) -> None:
        self._store = store
        self._policy = policy
        self._members = members
        self._me = me
        self._network = network
        # The node that claims each rejected author. This is only used in messages to the user.
        self.claims: dict[bytes, bytes] = {}
        # A tree link carries every erasure log, because a ruling needs a neighbor's word anyway.
        self.is_tree_link: Hook[[str, bytes], bool] = Hook(lambda _journal, _peer: False)
        self._new_author: bytes | None = None  # the last new author whose attestation was stored

    def admits(self, journal: str, author: bytes) -> bool:
        return self.admits_node(journal, self._store.authors.node_of(author))

    def admits_node(self, journal: str, node: bytes) -> bool:
        base = base_journal(journal)
        if node == self._me or self._policy.author_admitted(base, node):
            return True
        # A node that may no longer write, such as a reader, may still erase what it wrote.
        is_former = is_erasures(journal) and self._store.has_log_from(base, node)
        return is_former and self.may_erase(base, node)

    def may_erase(self, journal: str, author: bytes, *, if_approved: bool = False) -> bool:
        """Return whether the node of `author` may delete that author's entries here.

        The owner's approval stands in for missing trust, but does not override a block.
        """
        node = self._store.authors.node_of(author)
        if node == self._me:
            return True
        membership = self._latest(node, self._store.authors.membership(node))
        if membership is not None and self._members.is_revoked(membership):
            return False
        if author != node and self._policy.is_barred(journal, author):
            return False  # see `_may_relay`
        is_vouched = if_approved or membership is not None
        return self._policy.may_erase(journal, node, is_member=is_vouched)

    def holds_for_owner(self, journal: str, node: bytes) -> bool:
        """Return whether `journal` has erasures, and an erasure by `node` needs approval."""
        base = base_journal(journal)
        return (
            is_erasures(journal)
            and not self.may_erase(base, node)
            and self.may_erase(base, node, if_approved=True)
            and self._store.has_log_from(base, node)
        )

    def passes_on(self, journal: str, author: bytes) -> bool:
        """Return whether `author`'s logs in `journal` may be forwarded to peers.

        Logs of former fleet members may be forwarded too.
        """
        node = self._store.authors.node_of(author)
        return self.admits_node(journal, node) or self._store.authors.membership(node) is not None

    def takes(self, journal: str, author: bytes, source: EntrySource) -> bool:
        """Return whether this node accepts `author`'s entries in `journal` from `source`.

        `source` is the sending peer, and the fleet membership certificate sent with the entries.
        """
        node = self._store.authors.node_of(author)
        return self._takes_without_permit(journal, author, node, source) or self._is_permitted(
            journal, author, node, source
        )

    def permit_for(self, log: LogName, source: EntrySource) -> JournalNode | None:
        """Return the permit that accepted entries of `log` count against, if they need one."""
        if not source.permits or is_erasures(log.journal):
            return None
        node = self._store.authors.node_of(log.author)
        if self._takes_without_permit(log.journal, log.author, node, source):
            return None
        return JournalNode(log.journal, node)

    def _takes_without_permit(
        self, journal: str, author: bytes, node: bytes, source: EntrySource
    ) -> bool:
        return (
            self._takes_node(journal, node, source)
            or self._may_relay(journal, author, node, source)
            or (author == node and self.holds_for_owner(journal, node))
            or (is_erasures(journal) and self.is_tree_link(base_journal(journal), source.peer))
        )

    def _is_permitted(self, journal: str, author: bytes, node: bytes, source: EntrySource) -> bool:
        journal = base_journal(journal)
        if (journal, node) not in source.permits:
            return False
        return author == node or not self._policy.is_barred(journal, author)  # see `_may_relay`

    def relay_of(self, log: LogName, source: EntrySource) -> bytes | None:
        """Return the peer that relayed accepted entries, or None if their author may write."""
        if not (log.journal in source.all_writers or source.permits or is_erasures(log.journal)):
            return None
        node = self._store.authors.node_of(log.author)
        return None if self._takes_node(base_journal(log.journal), node, source) else source.peer

    def _takes_node(self, journal: str, node: bytes, source: EntrySource) -> bool:
        return self.admits_node(journal, node) or self._takes_member(journal, node, source)

    def _may_relay(self, journal: str, author: bytes, node: bytes, source: EntrySource) -> bool:
        journal = base_journal(journal)
        if journal not in source.all_writers:
            return False
        # The author's key counts too, because a barred node could pose as a new node's agent.
        if any(self._policy.is_barred(journal, key) for key in {author, node}):
            return False
        membership = self._latest(node, source.chain, self._store.authors.membership(node))
        return membership is None or not (
            self._members.is_reader(membership, journal) or self._members.is_revoked(membership)
        )

    def _takes_member(self, journal: str, node: bytes, source: EntrySource) -> bool:
        journal = base_journal(journal)
        membership = self._latest(node, source.chain, self._store.authors.membership(node))
        if membership is None or self._members.is_reader(membership, journal):
            return False
        return self._members.is_keeper(source.peer, journal) or self._members.may_write(
            membership, journal
        )

    def keep_membership(self, author: bytes, source: EntrySource) -> None:
        """Store the newest known membership for `author`'s node."""
        node = self._store.authors.node_of(author)
        if chains := {self._members.chain_of(node), source.chain or b""} - {b""}:
            kept = self._store.authors.membership(node)
            latest = None if chains == {kept} else self._latest(node, kept, *sorted(chains))
            if latest is not None and latest.raw != kept:
                self._store.authors.keep_membership(node, latest.raw)

    def _latest(self, node: bytes, *chains: bytes | None) -> Membership | None:
        opened = (self._members.open(chain, node) for chain in chains if chain)
        return max(filter(None, opened), key=lambda membership: membership.issued_ms, default=None)

    def take_attestation(
        self, attestation: bytes, log: LogName, now: Moment, source: EntrySource
    ) -> None:
        """Verify a node's signed statement that it runs the agent that wrote `log`.

        The statement is stored if the agent countersigned it and the node may write to the journal.

        Raises:
            IdentityError: The attestation is malformed or has a bad signature.
        """
        if attestation == self._store.authors.attestation(log.author) and self.admits(
            log.journal, log.author
        ):
            return  # it accompanies each of the agent's logs, and was verified with the first
        attested = self._open_attestation(attestation, log, now, source)
        if attested is None or attested.agent != log.author:
            return
        if not attested.is_mutual:  # without the agent's signature, a node could claim any agent
            if len(self.claims) < CLAIMS_MAX:
                self.claims.setdefault(log.author, attested.node)
            return
        before = self._store.authors.vouched_by(log.author)
        # If an agent signed for two nodes, the first one keeps it while it is admitted.
        is_free = (
            before in (None, attested.node)
            or not self._store.authors.is_mutual(log.author)
            or not self.passes_on(log.journal, log.author)
        )
        is_of_use = self._takes_node(log.journal, attested.node, source) or (
            before in (None, attested.node)
            and (
                self._may_relay(log.journal, log.author, attested.node, source)
                or self._is_permitted(log.journal, log.author, attested.node, source)
            )
        )
        if not is_of_use and len(self.claims) < CLAIMS_MAX:
            self.claims[log.author] = attested.node
        if is_free and is_of_use:
            self._store.authors.keep_attestation(
                log.author, attested.node, attestation, is_mutual=True
            )
            if before is None:
                self._new_author = log.author

    def _open_attestation(
        self, attestation: bytes, log: LogName, now: Moment, source: EntrySource
    ) -> Attestation | None:
        """Verify an attestation that `source` sent. Return None outside its validity period.

        Nobody renews the attestation of a removed agent. An expired one therefore still introduces
        an unknown agent if it comes from the agent's node, a keeper or a peer that relays all
        writers or has a permit, or if this node signed it.
        """
        try:
            return open_attestation(attestation, network=self._network, now_ms=now.wall_ms)
        except FromTheFuture:
            return None
        except Expired:
            if self._store.authors.vouched_by(log.author) is not None:
                return None
        issued_ms = own_payload(attestation)[0]
        try:
            expired = open_attestation(attestation, network=self._network, now_ms=issued_ms)
        except Expired:
            return None
        is_vouched = (
            expired.node in (source.peer, self._me)
            or log.journal in source.all_writers
            or (log.journal, expired.node) in source.permits
            or self._members.is_keeper(source.peer, log.journal)
        )
        return expired if is_vouched else None

    def forget_unused(self) -> None:
        """Delete the attestation that `take_attestation` last stored, if its agent has no log.

        An attestation states which node runs an agent. Agent keys cost nothing to create, so unused
        attestations could otherwise fill the disk.
        """
        if self._new_author is not None:
            self._store.authors.forget_attestation(self._new_author)
            self._new_author = None


class EntryReceiver:
    """Verifies the journal entries that peers send, and stores those that are new."""

    def __init__(
        self,
        store: JournalStore,
        admission: Admission,
        quotas: NodeQuotas,
        patches: PatchErasures,
        trees: JournalTrees,
        *,
        network: str,
    ) -> None:
        self._store = store
        self._admission = admission
        self._quotas = quotas
        self._patches = patches
        self._trees = trees
        self._erasures = patches.erasures
        self._network = network

    def take(
        self, message: Entries, source: EntrySource, *, shared: frozenset[str], now: Moment
    ) -> Intake:
        """Verify and store a peer's entries.

        `shared` is the set of journals shared with that peer.
        """
        known = self._store.shared_log(message.log, shared)
        size = known.size if known else 0
        intake = self._take(message, known, source, shared=shared, now=now)
        if not isinstance(intake, Stored):
            self._admission.forget_unused()  # agent keys are free, so they could fill the disk
            return intake
        if not self._admission.relay_of(intake.log.name, source):
            # A stored membership makes this node offer the log on every link.
            self._admission.keep_membership(intake.log.name.author, source)
        log = intake.log
        has_grown = log.size > size
        if has_grown and self._trees.note_stored(log, size, log.size, source.peer, has_grown=True):
            intake = replace(intake, has_tombstones=True)
        if is_erasures(log.name.journal) and intake.times:
            records = message.entries[-len(intake.times) :]
            self._patches.receive(log, message.end - len(records), records, now.wall_ms)
            self._trees.read_now(log)
        return intake

    def supply(self, message: Entries, log: Log, source: EntrySource) -> Stored | Full | None:
        """Store any entries in `message` that were withheld. Their tombstones verify them."""
        entries = {}
        for seq, tombstone in self._store.tombstones.withheld(log, message.start, message.end):
            data = message.entries[seq - message.start]
            if data != tombstone and tombstone_of(data) == tombstone:
                entries[seq] = data
        try:
            times = times_of(list(entries.values()))
        except JournalError:
            return None
        if not entries or not self._admission.takes(log.name.journal, log.name.author, source):
            return None
        if late := self._patches.late(log.name, entries.items()):
            self._patches.erase_late(log.name, late)
            self._store.tombstones.refresh(log, message.start, message.end)
            return self.supply(message, log, source) or Stored(log)
        permit = self._admission.permit_for(log.name, source)
        if permit and not self._store.permits.covers(source.peer, permit, len(entries)):
            return None
        relay = self._admission.relay_of(log.name, source)
        if full := self._quotas.claim_withheld(log.name, relay, entries.values()):
            return full
        if permit:
            self._store.permits.use(source.peer, permit, len(entries))
        self._store.supply(log, entries)
        self._trees.note_stored(log, min(entries), max(entries) + 1, source.peer, has_grown=False)
        return Stored(log, tuple(times))

    def fill(self, message: Entries, log: Log, source: EntrySource) -> Stored | Full | None:
        """Verify and store any entries in `message` that fall within a gap in `log`."""
        holes = self._store.holes.of(log)
        start = max(message.start, log.removed)
        hole = next((gap for gap in holes if start < gap.end and gap.start < message.end), None)
        if hole is None or message.checkpoint is None or message.end > log.size:
            return None
        edge = hole.before
        if message.start > hole.start:
            if message.base is None or not message.entries or len(holes) >= HOLES_MAX:
                return None
            edge = message.base
        inside = hole.end - message.start
        try:
            over = Checkpoint.open(message.checkpoint, network=self._network)
            batch = _batch(replace(message, entries=message.entries[:inside]), edge)
        except JournalError, IdentityError:
            return None
        rest = message.entries[inside:]
        head = batch.frontier.extended(leaves_of(rest))
        if over != Checkpoint(log.name, head.size, head.root, log.previous):
            return None
        if message.end >= hole.end and not (
            batch.frontier == hole.after and self._store.entries.matches(log, hole.end, rest)
        ):
            return None  # these entries are from a different history than our later ones
        claimed = self._claim(log.name, log, batch, source)
        if not isinstance(claimed, Batch):
            return claimed if isinstance(claimed, Full) else None
        filled = self._store.fill(log, hole, edge, claimed, over)
        end = batch.frontier.size
        self._trees.note_stored(filled, batch.start, end, source.peer, has_grown=False)
        return Stored(filled, tuple(batch.times))

    def _claim(
        self, name: LogName, log: Log | None, batch: Batch, source: EntrySource
    ) -> Batch | Full | Gap | NotAdmitted:
        """Charge a verified batch to its quota and permit. Return it without erased entries."""
        may_withhold = has_tombstones(batch.entries)
        if log and may_withhold and self._store.tombstones.count_withheld(log) >= WITHHELD_MAX:
            return Gap(batch.frontier.size)
        batch = self._erasures.mask(name, batch)
        if late := self._patches.late(name, enumerate(batch.entries, batch.start)):
            batch = with_tombstones(batch, late)
        permit = self._admission.permit_for(name, source)
        count = sum(not is_tombstone(data) for data in batch.entries) if permit else 0
        if permit and not self._store.permits.covers(source.peer, permit, count):
            return NotAdmitted(name)
        relay = self._admission.relay_of(name, source)
        claim = partial(self._quotas.claim, name, relay, batch.entries, is_new_log=log is None)
        full = claim()
        if full and is_erasures(name.journal):
            full = claim(is_forced=self._erasures.name_stored_entries(name, batch.entries))
        if permit and not full:
            self._store.permits.use(source.peer, permit, count)
        if late and not full:
            self._patches.erase_late(name, late)
        return full or batch

    def _take(
        self,
        message: Entries,
        log: Log | None,
        source: EntrySource,
        *,
        shared: frozenset[str],
        now: Moment,
    ) -> Intake:
        if log is not None and message.checkpoint is not None:
            beyond_fork = log.frozen_at is not None and message.end > log.frozen_at
            if message.end <= log.size or beyond_fork:
                return NothingNew()
        try:
            if message.checkpoint is not None:
                checkpoint = Checkpoint.open(message.checkpoint, network=self._network)
                if checkpoint.log.id != message.log or checkpoint.size != message.end:
                    return ProtocolViolation(
                        "the checkpoint does not cover the entries sent with it"
                    )
                refused = self._refused(
                    checkpoint.log, message, source, shared, now, is_new=not log
                )
                return refused or self._with_checkpoint(checkpoint, message, log, source)
            assert message.proof is not None, "entries have a checkpoint or a proof"
            proof = ForkProof.parse(message.proof, network=self._network)
            if proof.log.id != message.log:
                return ProtocolViolation("the fork proof is for another log")
            refused = self._refused(proof.log, message, source, shared, now, is_new=not log)
            return refused or self._with_proof(proof, message, log, source)
        except (JournalError, IdentityError) as failure:
            return ProtocolViolation(str(failure))

    def _refused(
        self,
        name: LogName,
        message: Entries,
        source: EntrySource,
        shared: frozenset[str],
        now: Moment,
        *,
        is_new: bool,
    ) -> NotAdmitted | ProtocolViolation | None:
        if name.journal not in shared:
            return NotAdmitted(name)
        if is_erasures(name.journal) and (message.peaks or has_tombstones(message.entries)):
            return ProtocolViolation("records of an erasure log were left out")
        if message.attestation is not None:
            self._admission.take_attestation(message.attestation, name, now, source)
            is_unattested = self._store.authors.vouched_by(name.author) is None
            if is_unattested and self._admission.relay_of(name, source):
                return NotAdmitted(name)  # the agent of a barred node must not pass for a node
        is_taken = self._admission.takes(name.journal, name.author, source)
        if is_taken and (not is_new or self._trees.has_room_for(name, source.peer)):
            return None
        return NotAdmitted(name)

    def _with_checkpoint(
        self, checkpoint: Checkpoint, message: Entries, log: Log | None, source: EntrySource
    ) -> Intake:
        if log is not None and (proof := self._two_heads(log, checkpoint)) is not None:
            return Stored(self._store.freeze(log, proof), (), proof)
        size = 0 if log is None else log.size
        base = message.base if message.start > size else None
        if message.start > size and (base is None or not self._may_skip(log)):
            return Gap(message.end)
        batch = _batch(message, base or (log.frontier if log is not None else Frontier()))
        if batch.frontier.root != checkpoint.root:
            if log is None or not size or base is not None:
                return ProtocolViolation("the entries do not match the signed root")
            return Diverges(log)
        claimed = self._claim(checkpoint.log, log, batch, source)
        if not isinstance(claimed, Batch):
            return claimed
        if log is None:
            log = self._store.create(checkpoint.log, checkpoint.previous, None)
        if base is not None:
            log = self._store.skip(log, base)
        grown = self._checked_at_fork(self._store.extend(log, claimed, checkpoint))
        return Stored(grown, tuple(batch.times), None, has_tombstones(claimed.entries))

    def _may_skip(self, log: Log | None) -> bool:
        return log is None or (log.frozen_at is None and len(self._store.holes.of(log)) < HOLES_MAX)

    def _checked_at_fork(self, log: Log) -> Log:
        """Check a log whose author signed two conflicting histories, and return the updated log.

        Once all entries before the conflict are stored, they must match the common prefix recorded
        in the proof of the conflict. Otherwise the log is marked as disputed.
        """
        raw = self._store.forks.proof(log) if log.size == log.frozen_at else None
        if raw is None:
            return log
        proof = ForkProof.parse(raw, network=self._network)
        return log if proof.frontier == log.frontier else self._store.freeze(log, proof)

    def _with_proof(
        self, proof: ForkProof, message: Entries, log: Log | None, source: EntrySource
    ) -> Intake:
        relay = self._admission.relay_of(proof.log, source)
        fresh: ForkProof | None = None
        if log is None:
            if (full := self._quotas.claim_for_proof(proof.log, relay)) is not None:
                return full
            log = self._store.create(proof.log, proof.previous, None)
        proof = self._two_heads(log, proof.head) or proof
        if self._store.forks.lacks(log, proof):
            log = self._store.freeze(log, proof)
            fresh = proof
        wanted = message.entries and log.frozen_at == proof.index == message.end
        if wanted and message.start <= log.size < message.end:
            batch = _batch(message, log.frontier)
            if proof.frontier is not None and batch.frontier == proof.frontier:
                claimed = self._claim(proof.log, log, batch, source)
                if not isinstance(claimed, Batch):
                    return claimed if fresh is None else Stored(log, (), fresh)
                log = self._checked_at_fork(self._store.extend(log, claimed, None))
                return Stored(log, tuple(batch.times), fresh, has_tombstones(claimed.entries))
            if log.size:
                return Diverges(log)
        return NothingNew() if fresh is None else Stored(log, (), fresh)

    def _two_heads(self, log: Log, head: Checkpoint) -> ForkProof | None:
        """Return a new fork proof if the checkpoint `head` contradicts a stored one, or None.

        They contradict each other if they name different predecessors for `log`. The peer that sent
        `head` is not at fault, since it may not have seen the other checkpoint.
        """
        if log.previous == head.previous:
            return None
        other = self._store.contradicting(log, head)
        if other is None:
            return None
        proof = ForkProof.of_heads(other, head, network=self._network)
        return proof if self._store.forks.lacks(log, proof) else None


def _batch(message: Entries, edge: Frontier) -> Batch:
    """Validate and hash the entries in `message` that come after the first `edge.size` of the log.

    `edge` is the Merkle frontier of those earlier entries.
    """
    fresh = message.entries[edge.size - message.start :]
    times = times_of(fresh)
    leaves = leaves_of(fresh)
    return Batch(times, fresh, leaves, edge.extended(leaves))
