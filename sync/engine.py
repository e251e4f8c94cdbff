"""Run the task engine and the journal engine in one database transaction.

    link ──message──▶ SyncEngine ─▶ tasks, journals ─▶ rows       all in one transaction
                          └──after the commit──▶ EngineOutput     send, run, cancel, report

Nothing here blocks. `EngineOutput` performs effects only after the outermost transaction commits,
so a failed transaction has none. The node runs this code under trio, and the simulator runs it as
discrete events.

If a transaction calls `require_flush`, messages to peers are also held until it is fsynced. A peer
therefore never sees a result, receipt or entry that a power loss could undo.

Each envelope costs one signature check (40 µs), and each batch one transaction (12 µs).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from identity import envelope
from identity.attestation import open_revocation
from identity.blobs import SCHEME
from identity.envelope import Kind
from identity.errors import (
    BadSignature,
    Expired,
    FromTheFuture,
    IdentityError,
    Malformed,
    UnknownKind,
    WrongAudience,
)
from sync.clock import Moment
from sync.errors import MalformedTask
from sync.held import HeldMessages, Send, WaitingAnswers
from sync.hook import Hook
from sync.journal import messages as journal_events
from sync.journal.engine import JournalEngine
from sync.messages import (
    ENVELOPE,
    HELLO,
    SYNC,
    Hello,
    InTransit,
    LinkDown,
    LinkRoom,
    LinkUp,
    pack_hello,
    unpack_hello,
)
from sync.metering import METERED, Metering
from sync.peer_clocks import PeerClocks
from sync.storage.database import Database
from sync.support import (
    FEATURE_NAMES,
    OLDEST_RELEASE,
    RELEASE,
    SCHEMA,
    UNNAMED_RELEASE,
    Announces,
    Feature,
    PeerSupport,
    WriteFailure,
    is_before,
    release_refusal,
)
from sync.tasks import events as task_events
from sync.tasks.engine import TaskEngine
from sync.tasks.lifetime import has_mark
from sync.tasks.mail import needs_link
from sync.tasks.messages import clock_ahead

Effect = task_events.Effect | journal_events.Effect
# Task envelopes, which are accepted only directly from their author.
_ACKNOWLEDGED = {Kind.TASK, Kind.RESULT, Kind.CANCEL, Kind.QUESTION, Kind.REPLY}
# Approval requests and decisions, and operators' audit reconciliation queries.
_FOR_OPERATORS = {Kind.APPROVAL_REQUEST, Kind.APPROVAL, Kind.RECONCILE, Kind.RECONCILED}
_DIRECT = {Kind.RECEIPT, Kind.PROGRESS, Kind.PIECE} | _ACKNOWLEDGED | _FOR_OPERATORS
_BY_MAIL = {Kind.RECEIPT} | _ACKNOWLEDGED
_BLOB = SCHEME.encode()


class EngineOutput(Protocol):
    """The interface through which the sync engine sends messages and reports events.

    It performs the side effects of committed transactions. Its methods neither block nor raise.
    """

    def send(self, peer: bytes, message_type: int, body: bytes) -> bool:
        """Queue a message for the link; return False if there is no link or its queue is full."""

    def start(self, attempt: task_events.StartAttempt) -> None: ...

    def cancel(self, task_id: bytes) -> None: ...

    def changed(self, task_id: bytes) -> None: ...

    def grew(self, journal: str) -> None: ...

    def misbehaved(self, peer: bytes, why: str, *, forged: bool) -> None:
        """Disconnect and temporarily ban a peer that violated the protocol.

        `forged` means that it sent a bad signature, which leads to a ban only if it recurs.
        """

    def refused(self, peer: bytes, why: str) -> None:
        """Tell the operator that a signed message from `peer` was rejected for the reason `why`.

        Unlike `misbehaved`, this does not imply that the peer violated the protocol.
        """

    def fork_found(self, fork: journal_events.ForkFound) -> None: ...

    def revoked(self, author: bytes, revocation: bytes) -> None:
        """Stop trusting the key `author`, which its owner revoked.

        `revocation` is the signed proof.
        """

    def deliver_to_operator(self, peer: bytes, opened: envelope.Envelope) -> None:
        """Deliver a verified message from `peer` that is addressed to this node's operator.

        Such messages concern approvals or audit log checks, rather than tasks or journals.
        """

    def flush_soon(self) -> None:
        """Schedule a call to `SyncEngine.flush` for after the queued messages have been handled."""


@dataclass(frozen=True, slots=True)
class _HelloArrived:
    peer: bytes
    hello: Hello


_FromPeers = journal_events.Received | journal_events.Informed | _HelloArrived


@dataclass(frozen=True, slots=True)
class ReadMessages:
    """A batch of messages from one peer that has been parsed and verified, but not yet applied.

    Each event comes with the position of its message in the batch, from 1. See also
    `TakenMessages`.
    """

    peer: bytes
    now: Moment
    events: Sequence[tuple[int, task_events.Event | _FromPeers]]
    complaints: Sequence[Callable[[], None]]
    handled: int


@dataclass(frozen=True, slots=True)
class TakenMessages:
    """The result of applying a batch of messages from one peer.

    Attributes:
        handled: The number of messages consumed.
        complaints: Callbacks that report the rejected messages. Call them after the commit.
    """

    handled: int
    complaints: Sequence[Callable[[], None]]


class SyncEngine:
    """One node's task and journal engines, driven by link events, messages and timers."""

    def __init__(
        self,
        *,
        me: bytes,
        network: str,
        epoch: bytes,
        database: Database,
        tasks: TaskEngine,
        journals: JournalEngine,
        output: EngineOutput,
        clock: Callable[[], Moment],
        clock_with_sleep: Callable[[], Moment] | None = None,
    ) -> None:
        self.me = me
        self.tasks = tasks
        self.journals = journals
        database.create([SCHEMA])
        self.support = PeerSupport(database, me=me)
        tasks.lifetimes.peer_lacks_support.fill(
            partial(self.support.lacks, feature=Feature.TASK_EXTENSION)
        )
        journals.cut_off.understands.fill(
            partial(self.support.supports, feature=Feature.JOURNAL_CUT_OFF)
        )
        # Returns True to drop a verified envelope for now, as if it had been lost (ADR 0028). It is
        # called for cancellations and for envelopes that may refer to a blob.
        self.defer_until_blobs_arrive: Hook[[bytes, envelope.Envelope], bool] = Hook(
            lambda _peer, _opened: False
        )
        # Called inside the transaction that starts an attempt, so its writes are atomic with the
        # start.
        self.on_start: Hook[[task_events.StartAttempt], None] = Hook(lambda _attempt: None)
        # Requests an fsync, after which `release_held` is called. Returns False if there is no
        # flusher, in which case messages are not held.
        self.request_flush: Hook[[], bool] = Hook(bool)
        # The last exception raised while performing effects. A rollback cannot repair this, because
        # the transaction had already committed.
        self.effect_failure: Exception | None = None
        self._network = network
        self.clocks = PeerClocks(clock_with_sleep or clock)
        self._pack_hello = partial(pack_hello, epoch, RELEASE)
        self.hello = self._pack_hello(FEATURE_NAMES)  # for mail; on a link, it also has the time
        self.generation = b""  # for the hello on a link; see docs/spec/generations.md
        self._announced_for: Mapping[bytes, Announces] = {}
        self._agent_names: Mapping[bytes, frozenset[str]] = {}
        self.write_failure: WriteFailure | None = None
        self.write_failures: dict[bytes, WriteFailure] = {}  # as reported by connected peers
        self._database = database
        self._output = output
        self._clock = clock
        self._depth = 0
        self._pending_effects: list[Effect] = []  # effects to perform after the commit
        self._is_stale = True  # the task engine's in-memory state must be reloaded
        self._is_flushing = False
        # Links that filled up while effects were performed. The next transaction handles them.
        self._full: list[task_events.LinkFull] = []
        self._answers = WaitingAnswers()
        self._held = HeldMessages()

    # --- transactions ---------------------------------------------------------------------------

    @contextmanager
    def transaction(self, *, fsync: bool = False) -> Iterator[None]:
        """Run the block in a database transaction.

        Side effects, such as outgoing messages, are performed after the outermost transaction
        commits. If the block fails, its changes and side effects are discarded, and the next
        transaction reloads the task engine's in-memory state from the database.
        """
        mark = len(self._pending_effects)
        self._depth += 1
        try:
            with self._database.transaction(fsync=fsync):
                if self._is_stale and self._depth == 1:
                    self.after_commit(self.tasks.load(self._clock()))
                    self._is_stale = False
                while self._full:
                    self.after_commit(self.tasks.handle(self._full.pop(0), self._clock()))
                yield
        except BaseException:
            del self._pending_effects[mark:]
            self._is_stale = True
            self.tasks.rolled_back()
            self.journals.rolled_back()
            raise
        finally:
            self._depth -= 1
        if self._depth == 0:
            self._perform_pending()

    def after_commit(self, effects: list[task_events.Effect] | list[journal_events.Effect]) -> None:
        """Queue side effects, such as outgoing messages, until the transaction commits."""
        assert self._depth, "effects require an open transaction"
        for effect in effects:
            if isinstance(effect, task_events.DropStaged):
                self.journals.drop_staged(effect.task_id)
                continue
            if isinstance(effect, task_events.StartAttempt):
                self.on_start(effect)
            self._pending_effects.append(effect)

    def handle_task_event(self, event: task_events.Event) -> None:
        with self.transaction():
            self.after_commit(self.tasks.handle(event, self._clock()))

    def handle_journal_event(self, event: journal_events.Event) -> None:
        with self.transaction():
            self.after_commit(self.journals.handle(event, self._clock()))

    def defer_flush(self) -> None:
        """Let the open transaction commit without an fsync. The caller must wait for the fsync."""
        self._database.defer_flush()

    @property
    def commits(self) -> int:
        """The number of transactions that have committed."""
        return self._database.commits

    @property
    def failures(self) -> int:
        """The number of statements that have failed because of the disk."""
        return self._database.failures

    def touch(self) -> None:
        """Test that the database is writable by rewriting a page. Raises if the disk is full."""
        with self.transaction():
            self._database.touch()

    # --- time -----------------------------------------------------------------------------------

    @property
    def deadline(self) -> float:
        """The time on the monotonic clock when `wake` is next due; ``inf`` if never."""
        return min(self.tasks.deadline, self.journals.deadline)

    def wake(self) -> None:
        now = self._clock()
        with self.transaction():
            self.after_commit(self.tasks.wake(now))
            if self.journals.deadline <= now.mono_s:
                self.after_commit(self.journals.wake(now))

    def flush(self) -> None:
        """Send batched work: acknowledgments for each peer, and newly written journal entries.

        Sending them in batches takes only one signature per peer and one per journal log.
        """
        now = self._clock()
        is_settled = not (self._is_stale or self._full or self.journals.may_have_unsealed)
        if is_settled and self.tasks.deadline > now.mono_s:
            return  # most calls have nothing to send, and even an empty transaction takes time
        self._is_flushing = True
        try:
            with self.transaction():
                self.after_commit(self.tasks.flush(now))
                self.after_commit(self.journals.flush(now))
        finally:
            self._is_flushing = False
        if self.journals.has_more:
            self._output.flush_soon()

    # --- links ----------------------------------------------------------------------------------

    def watch_transit(self, is_in_transit: InTransit) -> None:
        """Repeat no envelope or journal request for as long as `is_in_transit` returns True."""
        self.tasks.watch_transit(is_in_transit)
        self.journals.watch_transit(is_in_transit)

    def link_up(self, peer: bytes) -> None:
        """Greet a newly connected peer, and notify the task and journal engines."""
        self._greet(peer)
        self.handle_task_event(LinkUp(peer))
        if peer != self.me:
            self.handle_journal_event(LinkUp(peer))

    def clock_stepped(self) -> None:
        """Send the new time to connected peers after this machine's clock jumped."""
        for peer in list(self.clocks.greeted):
            self._greet(peer)

    def announce_for(self, peers: Mapping[bytes, Announces]) -> None:
        """Tell `peers`, and no others, that this node announces their posts to the owner."""
        changed = {peer for peer, _ in self._announced_for.items() ^ peers.items()}
        self._announced_for = peers
        for peer in filter(self.tasks.is_linked, changed):
            self._greet(peer)

    def advertise_agents(self, peers: Mapping[bytes, frozenset[str]]) -> None:
        """Add names that describe this node's agents to the hellos of `peers`, and no others."""
        changed = {peer for peer, _ in self._agent_names.items() ^ peers.items()}
        self._agent_names = peers
        for peer in filter(self.tasks.is_linked, changed):
            self._greet(peer)

    def report_write_failure(self, failure: WriteFailure | None) -> None:
        """Tell connected peers why this node accepts no messages, or that it does again."""
        if failure is not self.write_failure:
            self.write_failure = failure
            self.journals.tallies.doubt_all()  # messages that it cannot store may be waiting
            for peer in self.clocks.greeted - {self.me}:
                self._greet(peer)

    @property
    def metering(self) -> Metering:
        return self.journals.metering

    def set_metered(self, *, is_on: bool) -> None:
        """Ask all peers for quiet links, or stop asking."""
        if is_on != self.metering.is_on:
            self.metering.is_on = is_on
            for peer in list(self.metering.peers):
                self._greet(peer)

    def hello_for(self, peer: bytes) -> bytes:
        """Return the hello that `peer` gets on a link."""
        announces = self._announced_for.get(peer)
        names = FEATURE_NAMES | {announces.value} if announces else FEATURE_NAMES
        names |= self._agent_names.get(peer, frozenset())
        if self.metering.is_on:
            names |= {METERED}
        if self.write_failure:
            names |= {self.write_failure.value}
        return self._pack_hello(names, wall_ms=self._clock().wall_ms, generation=self.generation)

    def _greet(self, peer: bytes) -> None:
        self._output.send(peer, HELLO, self.hello_for(peer))

    def link_down(self, peer: bytes) -> None:
        self.clocks.link_down(peer)
        self.metering.peers.pop(peer, None)
        self.write_failures.pop(peer, None)
        self._answers.drop(peer)
        self._held.drop(peer)
        self.handle_task_event(LinkDown(peer))
        self.handle_journal_event(LinkDown(peer))

    def send_waiting(self, peer: bytes) -> None:
        """Send the queued receipts and journal responses to `peer`, until its link is full."""
        self._answers.send(peer, self._output.send)

    def link_room(self, peer: bytes) -> None:
        self.send_waiting(peer)
        self.handle_task_event(LinkRoom(peer))
        self.handle_journal_event(LinkRoom(peer))

    def message(self, peer: bytes, message_type: int, body: bytes) -> None:
        """Handle one message from the authenticated `peer`."""
        self.messages(peer, [(message_type, body)])

    def messages(
        self,
        peer: bytes,
        messages: Sequence[tuple[int, bytes]],
        *,
        is_late: Callable[[], bool] = bool,
    ) -> int:
        """Handle a batch of messages from one peer, in order and in one transaction.

        If the transaction fails, no message takes effect or is acknowledged. A protocol violation
        discards the remaining messages and closes the link.

        Returns:
            The number of messages consumed. Processing stops early if `is_late()` is true after
            a message, and the caller must pass the rest again.
        """
        read = self.read(peer, messages, is_late=is_late)
        with self.transaction():
            taken = self.take(read, is_late=is_late)
        for complain in taken.complaints:
            complain()
        return taken.handled

    def read(
        self, peer: bytes, messages: Sequence[tuple[int, bytes]], *, is_late: Callable[[], bool]
    ) -> ReadMessages:
        """Parse and verify a peer's messages, without changing any task or journal.

        Pass the result to `take` to apply it.
        """
        now = self._clock()
        complaints: list[Callable[[], None]] = []
        high_ms = self.tasks.clock_high_ms(now)
        events: list[tuple[int, task_events.Event | _FromPeers]] = []
        handled = len(messages)
        for number, (message_type, body) in enumerate(messages, start=1):
            try:
                event = self._read(peer, message_type, body, now, high_ms)
            except (UnknownKind, WrongAudience, Expired, FromTheFuture) as refusal:
                complaints.append(partial(self._output.refused, peer, _reason(refusal)))
            except IdentityError as wrong:
                forged = isinstance(wrong, BadSignature)
                complaints.append(partial(self._output.misbehaved, peer, str(wrong), forged=forged))
                # A bad signature alone does not end the link or discard the other messages.
                if not forged:
                    break
            else:
                events += [(number, item) for item in event]
            if is_late():
                handled = number
                break
        return ReadMessages(peer, now, events, complaints, handled)

    def take(self, read: ReadMessages, *, is_late: Callable[[], bool]) -> TakenMessages:
        """Apply messages that the `read` method has verified, in the caller's transaction.

        Stop early if `is_late()` is true after a journal message. After a rollback, this may be
        called again with the same messages.
        """
        complaints = list(read.complaints)
        handled = read.handled
        for number, event in read.events:
            try:
                if not self._dispatch(event, read.now):
                    break
            # The message changed nothing, so there is nothing to roll back.
            except MalformedTask as wrong:
                misbehaved = partial(self._output.misbehaved, read.peer, str(wrong), forged=False)
                complaints.append(misbehaved)
                break
            # Stopping here is safe: `read` has no side effects for journal messages.
            if isinstance(event, journal_events.Received) and is_late():
                handled = number
                break
        return TakenMessages(handled, complaints)

    def _dispatch(self, event: task_events.Event | _FromPeers, now: Moment) -> bool:
        """Pass an event to the task or journal engine. Return False on a protocol violation."""
        if isinstance(event, _HelloArrived):
            self.support.remember(event.peer, event.hello)
            return True
        if not isinstance(event, journal_events.Received | journal_events.Informed):
            self.after_commit(self.tasks.handle(event, now))
            return True
        effects = self.journals.handle(event, now)
        self.after_commit(effects)
        return not any(isinstance(effect, journal_events.Misbehaved) for effect in effects)

    def _read(
        self, peer: bytes, message_type: int, body: bytes, now: Moment, high_ms: int
    ) -> Sequence[task_events.Event | _FromPeers]:
        """Parse a peer's message into events, verifying the signature if the message is an
        envelope.

        A message of an unknown type produces no events.

        Raises:
            IdentityError: the message is invalid and must have no effect.
        """
        if message_type == ENVELOPE:
            unopened = envelope.unopened(body)
            # Revocations are the only envelopes that peers forward on behalf of others.
            if unopened.header[0] is Kind.REVOCATION:
                return self._revocation(peer, body)
            return self._envelope(peer, body, unopened, now, high_ms)
        if message_type == SYNC:
            return (journal_events.Received(peer, body),)
        if message_type == HELLO:
            hello = unpack_hello(body)
            self.metering.note_hello(peer, hello.features)
            if hello.wall_ms is not None:
                self.clocks.heard(peer, hello.wall_ms)
                self.clocks.greeted.add(peer)
            self.write_failures.pop(peer, None)
            for failure in WriteFailure:
                if failure.value in hello.features:
                    self.write_failures[peer] = failure
            return (_HelloArrived(peer, hello), task_events.PeerHello(peer, hello.epoch))
        return ()

    def _revocation(self, peer: bytes, data: bytes) -> Sequence[journal_events.Informed]:
        """Apply a key's revocation. If it is news, `peer` becomes the informant."""
        key = open_revocation(data, network=self._network)
        sharing = self.journals.sharing
        journals = sharing.relayable(peer, key)
        self._output.revoked(key, data)
        if journals:
            journals -= sharing.relayable(peer, key)
        return [journal_events.Informed(peer, key, tuple(sorted(journals)))] if journals else []

    def _envelope(
        self, peer: bytes, data: bytes, unopened: envelope.Unopened, now: Moment, high_ms: int
    ) -> Sequence[task_events.Event]:
        kind, author = unopened.header
        if kind not in _DIRECT or author != peer:
            raise Malformed(
                "envelope",
                f"the peer sent a {kind.value} from another author, or of a kind that is not "
                "sent directly between nodes",
            )
        opening = partial(envelope.open_envelope, unopened, network=self._network, me=self.me)
        try:
            opened = opening(now_ms=now.wall_ms, clock_high_ms=high_ms)
        except Expired as late:
            if kind is Kind.TASK and has_mark(opened := opening(now_ms=late.expires_ms - 1)):
                return (task_events.ExpiredCopyArrived(opened),)
            raise
        except FromTheFuture as early:
            if kind is Kind.RECEIPT:
                self.clocks.heard(peer, early.issued_ms)
            if kind not in _ACKNOWLEDGED:
                raise
            id_ = envelope.envelope_id(data, network=self._network)
            return (task_events.EnvelopeFromFuture(peer, id_, _ahead_min(early)),)
        if kind is Kind.RECEIPT:  # receipts are never resent, so their timestamp is current
            self.clocks.heard(peer, opened.issued_ms)
        if kind in _FOR_OPERATORS:
            self._output.deliver_to_operator(peer, opened)
            return ()
        may_name_blob = kind is not Kind.PIECE and _BLOB in opened.body
        if (kind is Kind.CANCEL or may_name_blob) and self.defer_until_blobs_arrive(peer, opened):
            return ()
        return (task_events.EnvelopeArrived(peer, opened),)

    # --- mail -----------------------------------------------------------------------------------

    def receive_mail(
        self, peer: bytes, hello: bytes, envelopes: Sequence[bytes], *, is_late: Callable[[], bool]
    ) -> int:
        """Handle envelopes that `peer` left in this node's mailbox on a broker.

        Stop early once `is_late()` is true, and return how many envelopes were consumed.

        The commit is fsynced, because the broker deletes the message next. A broker can replay
        mail, so an invalid message does not close the sender's link.
        """
        now = self._clock()
        handled = 0
        refusals: list[str] = []
        with self.transaction(fsync=True):
            try:
                if self.tasks.mail.serves(peer):  # if there is a link, its hello is more recent
                    self._take_mailed_hello(peer, unpack_hello(hello), now)
                for data in envelopes:
                    handled += 1
                    for event in self._posted(peer, data, now):
                        self._dispatch(event, now)
                    if is_late():
                        break
            except (IdentityError, MalformedTask) as wrong:  # the envelope has changed nothing
                refusals.append(f"in a mail message: {_reason(wrong)}")
                handled = handled or len(envelopes)
        for why in refusals:
            self._output.refused(peer, why)
        return handled

    def _take_mailed_hello(self, peer: bytes, hello: Hello, now: Moment) -> None:
        """Store the hello in a mail message. Raises Malformed if its sender is too old."""
        # Mail can be older than the last link, and must not undo a known upgrade.
        if not (is_before(hello.release, OLDEST_RELEASE) and self.support.is_recent(peer)):
            self.support.remember(peer, hello)
        if self.support.is_too_old(peer):  # it posts again until it gets a receipt
            raise Malformed("hello", release_refusal(hello.release or UNNAMED_RELEASE))
        self._dispatch(task_events.PeerHello(peer, hello.epoch), now)

    def _posted(self, peer: bytes, data: bytes, now: Moment) -> Sequence[task_events.Event]:
        """Verify a signed message that arrived through a broker's mailbox, and return its events.

        Raises IdentityError if the message is invalid.
        """
        unopened = envelope.unopened(data)
        kind, author = unopened.header
        if kind not in _BY_MAIL or author != peer or needs_link(data):
            raise Malformed(
                "envelope", f"this {kind.value} cannot be sent by mail (through a broker's mailbox)"
            )
        opening = partial(envelope.open_envelope, unopened, network=self._network, me=self.me)
        try:
            opened = opening(now_ms=now.wall_ms)
        except FromTheFuture:
            if kind not in _ACKNOWLEDGED:
                raise
            return self._envelope(peer, data, unopened, now, 0)
        except Expired as late:
            if kind is not Kind.TASK:
                raise
            opened = opening(now_ms=late.expires_ms - 1)  # accept it, to report the outcome
        if kind is Kind.CANCEL and self.defer_until_blobs_arrive(peer, opened):
            return ()
        if kind is Kind.TASK:
            return (task_events.TaskPosted(opened),)
        return (task_events.EnvelopeArrived(peer, opened),)

    # --- effects --------------------------------------------------------------------------------

    def release_held(self) -> None:
        """Send the outgoing messages that waited for a database fsync, once it has finished."""
        if released := self._held.take(self._database.flushed):
            for effect in released:
                self._perform(effect)
            if self._full:
                self._output.flush_soon()

    def _hold(self, effect: Send) -> bool:
        """Hold back an outgoing message if it must wait for an fsync or for an earlier message.

        Return False if the caller should send the message now.
        """
        database = self._database
        must_wait = database.flushed < database.required or effect.peer in self._held
        # Messages to this node are committed later in the same WAL, so they need not wait.
        if not must_wait or effect.peer == self.me or not self.request_flush():
            return False
        is_kept = self._held.add(effect, until=database.required)
        if not is_kept and isinstance(effect, task_events.SendEnvelope):
            self._full.append(task_events.LinkFull(effect.peer, effect.id))
        return True

    def _perform_pending(self) -> None:
        # Perform all effects of a commit; none of them touches the database.
        effects = self._pending_effects
        self._pending_effects = []
        try:
            for effect in effects:
                if not (isinstance(effect, Send) and self._hold(effect)):
                    self._perform(effect)
        except Exception as failure:
            self.effect_failure = failure
            raise
        if self._full or not self._is_flushing:
            self._output.flush_soon()

    def _perform(self, effect: Effect) -> None:
        match effect:
            case task_events.SendEnvelope(peer, data, is_answer=True):
                self._answers.add(peer, ENVELOPE, data)
                self.send_waiting(peer)
            case task_events.SendEnvelope(peer, data, id):
                if not self._output.send(peer, ENVELOPE, data):
                    self._full.append(task_events.LinkFull(peer, id))
            case task_events.StartAttempt():
                self._output.start(effect)
            case task_events.CancelAttempt(task_id):
                self._output.cancel(task_id)
            case task_events.Changed(task_id):
                self._output.changed(task_id)
            case task_events.TaskRefusal(peer, why):
                self._output.refused(peer, why)
            case journal_events.SendSync(peer, body, is_answer=True):
                self._answers.add(peer, SYNC, body)
                self.send_waiting(peer)
            case journal_events.SendSync(peer, body):
                # If this message is lost, the next reconciliation recovers.
                self._output.send(peer, SYNC, body)
            case journal_events.Misbehaved(peer, why):
                self._output.misbehaved(peer, why, forged=False)
            case journal_events.EntryNotKept(peer, why):
                self._output.refused(peer, why)
            case journal_events.ForkFound():
                self._output.fork_found(effect)
            case journal_events.EntriesAppended(journal):
                self._output.grew(journal)


def _ahead_min(early: FromTheFuture) -> int:
    return round((early.issued_ms - early.now_ms) / 60_000)


def _reason(refusal: Exception) -> str:
    """Describe a rejection without exact timestamps, so that repeated reasons compare equal."""
    if isinstance(refusal, FromTheFuture):
        return clock_ahead(_ahead_min(refusal))
    return "expired before it arrived" if isinstance(refusal, Expired) else str(refusal)
