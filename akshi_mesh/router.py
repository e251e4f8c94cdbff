"""Route messages between peer links and the sync engine.

    Links ──LinkSink──▶ MessageRouter ─▶ SyncEngine      messages from peers
    Links ◀── send ──── MessageRouter ◀─ EngineOutput    messages to peers, after a commit
                             └─▶ handlers                envelopes for other services

The trio task that reads a message also passes it to the engine. Receipts, checkpoints and messages
to this node itself are batched, and `run` flushes them as soon as no other task is ready. A burst
of messages therefore shares one signature, while a single message is not delayed.

While the disk is not writable, messages stay in the links, which applies backpressure to peers and
loses nothing. Link events are queued and delivered later, in order.

`CommitWindow` implements group commit. Changes that arrive within 2 ms share a transaction:

    API, links, agents ── commit(change) ──▶ WINDOW_S ──▶ one transaction ──▶ callers resume

A change is a synchronous function. The changes in a transaction run in a single event loop step,
and their callers resume only after the commit, so uncommitted state is never read or sent.

If a change or the commit fails, the transaction is rolled back and each change is retried in its
own transaction. A change can therefore run twice, and must have no side effects outside the
transaction. Each caller sees only the failure of its own change.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn, Protocol, cast

import structlog
import trio

from akshi_mesh.transport.base import Messages
from akshi_mesh.transport.errors import BUG
from akshi_mesh.transport.links import Links
from akshi_mesh.transport.screening import HelloScreen, HelloVerdict
from identity.envelope import Envelope, Kind
from identity.errors import IdentityError, Malformed
from identity.keys import Did
from sandbox.pacing.rate import TokenBucket, charge
from sandbox.pacing.signal import Signal
from sandbox.pacing.time_slice import time_slice
from sync.engine import SyncEngine, TakenMessages
from sync.errors import DatabaseDamaged, StorageUnavailable, StoreFull, StoreUnreadable
from sync.hook import Hook
from sync.journal.messages import ForkFound
from sync.messages import ENVELOPE, HELLO, SYNC, Hello, unpack_hello
from sync.support import OLDEST_RELEASE, UNNAMED_RELEASE, WriteFailure, is_before, release_refusal
from sync.tasks.events import StartAttempt

log = structlog.get_logger()

LOCAL_MESSAGES_MAX = 1_024  # queued messages to this node itself; the engine retries the rest
# CPU time per event loop step. Sync messages get more expensive as journals grow, and an agent
# can send its own node any number of large tasks.
TURN_S = 0.005
# The same for storing tasks and results. Those in one step share a transaction, an fsync and their
# messages, so that a batch of short tasks takes an eighth less CPU time than with TURN_S.
TASKS_TURN_S = 0.015
WINDOW_S = 0.002  # Measured: a longer window adds more latency than it saves in commits.
FORGERIES_MAX = 3  # bad signatures of one peer before it is banned
BAN_S = 600.0  # the first ban; each further one lasts twice as long
BAN_S_MAX = 24 * 3600.0
ERROR_PAUSE_S = 1.0  # delay before retrying a failed disk write
LINES_BURST = 60  # log lines about refused envelopes and bugs of one peer
LINES_PER_S = 0.5
REFUSALS_KEPT = 256  # distinct reasons that `status` shows; further ones are only logged


class GenerationCheck(Protocol):
    """Tells the current machine of a device from one that a restore has replaced."""

    def screen_for(self, peer: bytes) -> HelloScreen | None:
        """Return the check that a hello must pass before its link is used, if any."""

    def handle_hello(self, peer: bytes, hello: Hello) -> bool:
        """Handle a hello on a link, and return False if that has closed the link."""


class TaskRunner(Protocol):
    """The interface through which the sync engine has agents run their tasks."""

    @property
    def ongoing(self) -> int:
        """The number of tasks in progress."""

    def start(self, attempt: StartAttempt) -> None: ...

    def cancel(self, task_id: bytes) -> None: ...


class LinkObserver(Protocol):
    """A service that is notified when a peer connects, disconnects or can accept more data."""

    def link_up(self, peer: bytes) -> None: ...

    def link_room(self, peer: bytes) -> None:
        """Resume sending to `peer`, whose send buffer has space again."""

    def link_down(self, peer: bytes) -> None: ...


# Receives the peer and its envelope, and returns a rejection reason or None. Raises IdentityError
# for an envelope that a correct peer would never send.
EnvelopeHandler = Callable[[bytes, Envelope], str | None]


class MessageRouter:
    """Routes messages between peer connections and the engine that syncs tasks and journals.

    Attributes:
        on_revocation: called with a revoked public key and its revocation; returns whether this
            node knows the key.
        error: the reason why the node cannot write to its disk, or None.
        growths: how often a journal has gained entries.
        growth_observers: each is called with the name of a journal that has new entries.
        on_fork: called with the proof that an author has forked a journal.
        generations: refuses a machine that a restore has replaced. Set by the backups feature.
        window: batches the engine's database changes into shared commits. It is only available once
            the router has been connected to the engine.
        on_message: the handler for each message type in the sync lane. A handler is called with the
            peer and the message body, and may raise an IdentityError.
        farewell_types: the types in `on_message` that are also handled without a link, because a
            peer that no longer trusts this node sends them without a hello.
    """

    def __init__(self, *, me: bytes) -> None:
        self._me = me
        self._local: deque[bytes] = deque()
        self._work = Signal()
        self._timer = trio.CancelScope()  # at its deadline, `run` wakes up
        self._waiting: dict[bytes | str, set[Callable[[Any], None]]] = {}
        self._forgeries: dict[bytes, int] = {}
        self._bans: dict[bytes, float] = {}  # the length of each peer's last ban
        self._log_limits: dict[bytes | None, TokenBucket] = {}  # None: all unknown callers
        self.refusals: dict[str, int] = {}
        self.growths = 0
        self.is_linked: set[bytes] = set()
        self.error: StorageUnavailable | None = None
        self._writable = trio.Event()  # set when the disk can be written again
        self._deferred: deque[tuple[bytes, Callable[[], None]]] = deque()  # link events, by peer
        self._handlers: dict[Kind, EnvelopeHandler] = {}
        self._observers: list[LinkObserver] = []
        self._engine_goes_first: set[bytes] = set()  # peers; see `link_room`
        self.on_revocation: Hook[[bytes, bytes], bool] = Hook(lambda _author, _proof: False)
        self.growth_observers: list[Callable[[str], None]] = []
        self.on_fork: Hook[[ForkFound], None] = Hook(lambda _: None)
        self.generations: GenerationCheck | None = None
        self.on_message: dict[int, Callable[[bytes, bytes], None]] = {}
        self.farewell_types: set[int] = set()

    def connect(self, engine: SyncEngine, links: Links, attempts: TaskRunner) -> None:
        """Attach the sync engine, the peer links and the task runner. Call once, before `run`."""
        self._engine = engine
        self._links = links
        self._attempts = attempts
        self.window = CommitWindow(engine, is_busy=self._is_busy)

    def _is_busy(self) -> bool:
        """Return whether several tasks are running, or several tasks or journals are watched."""
        return len(self._waiting) > 1 or self._attempts.ongoing > 1

    async def commit[ResultT](self, change: Callable[[], ResultT]) -> ResultT:
        """Run the database update `change`, possibly sharing a transaction with other updates.

        Return its result once it is committed. See `CommitWindow.commit`.
        """
        return await self.window.commit(change)

    def handle(self, *kinds: Kind, by: EnvelopeHandler) -> None:
        """Register `by` to handle incoming envelopes (signed peer messages) of the given kinds."""
        self._handlers.update(dict.fromkeys(kinds, by))

    def observe_links(self, *observers: LinkObserver) -> None:
        """Register `observers` to be notified, in this order, of peers' connection events."""
        self._observers += observers

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Run the sync engine's timers and send its batched messages, until cancelled."""
        task_status.started()
        self._deliver_or_defer(self._me, partial(self._engine.link_up, self._me))
        while True:
            with trio.move_on_at(self._engine.deadline) as self._timer:
                await self._work.wait()
            # Other tasks that are ready run first, so that their receipts join this flush.
            await trio.lowlevel.checkpoint()
            if not self._try_writing(self._do_due_work):
                await trio.sleep(ERROR_PAUSE_S)
                self._work.notify()

    def _do_due_work(self) -> None:
        if self.error is not None:
            self._engine.touch()
            log.info("store.well", why="the node can write to its disk again")
            self.error = None
            self._engine.report_write_failure(None)
            self._writable.set()
        if trio.current_time() >= self._engine.deadline:
            self._engine.wake()
        if self._local:
            # Half for verifying signatures, half for applying.
            is_late = time_slice(TURN_S / 2)
            bodies = [(ENVELOPE, body) for body in self._local]
            handled = self._engine.messages(self._me, bodies, is_late=is_late)
            for _ in range(handled):
                self._local.popleft()
        if self._local:
            self._work.notify()
        self._engine.flush()

    def _try_writing(self, act: Callable[[], None]) -> bool:
        """Retry any deferred connection events, then call `act`. Return False on a storage error.

        Nothing is lost after such an error, because the messages involved have not been
        acknowledged. Database corruption is not caught, and stops the node.
        """
        try:
            self._deliver_deferred()
            act()
        except StorageUnavailable as failure:
            self._note_error(failure)
            return False
        return True

    def _deliver_deferred(self) -> None:
        while self._deferred:
            event = self._deferred[0]
            event[1]()
            if self._deferred and self._deferred[0] is event:  # the call may have ended the link
                self._deferred.popleft()

    def _note_error(self, failure: StorageUnavailable) -> None:
        if self.error is None or str(self.error) != str(failure):
            log.error("store.trouble", why=str(failure), hint=failure.hint)
        if self.error is None:
            self._writable = trio.Event()
        self.error = failure
        is_full = isinstance(failure, StoreFull)
        self._engine.report_write_failure(WriteFailure.DISK_FULL if is_full else WriteFailure.OTHER)
        self._work.notify()  # `run` then tries the disk again

    def screen_connection(self, peer: bytes) -> HelloScreen | None:
        """Return the check that a new connection with `peer` must pass before it is used.

        Queued tasks leave as soon as a link is up, and a peer that is too old would run them.
        Waiting for the hello costs a round trip, so a peer with a recent release is spared.
        """
        other = self.generations.screen_for(peer) if self.generations else None
        if self._engine.support.is_recent(peer):
            return other

        def judge(body: bytes) -> HelloVerdict:
            # This comes first, because a superseded machine's release says nothing about its key.
            verdict = other.judge(body) if other else HelloVerdict(None)
            try:
                why = None if verdict.refusal else self._refuse_release(peer, unpack_hello(body))
            except Malformed as failure:
                why = str(failure)
            return HelloVerdict(why) if why else verdict

        def on_farewell(messages: Messages) -> None:
            if other:  # without a hello, the sender may be a superseded machine
                return
            for message_type, body in messages:
                if message_type in self.farewell_types:
                    self._pass_on(peer, message_type, body)

        return HelloScreen(partial(self._engine.hello_for, peer), judge, on_farewell)

    def _refuse_release(self, peer: bytes, hello: Hello) -> str | None:
        """If the release in `hello` is too old, store it for `peers` and return the refusal."""
        if not is_before(hello.release, OLDEST_RELEASE):
            return None
        release = hello.release or UNNAMED_RELEASE
        support = self._engine.support
        if support.release_of(peer) != release:
            log.warning("peer.too_old", did=str(Did(peer)), why=release_refusal(release))
            with suppress(StorageUnavailable), self._engine.transaction():
                support.remember(peer, hello)
        return release_refusal(release)

    # --- LinkSink ---------------------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        log.info("link.up", did=str(Did(peer)))
        self.is_linked.add(peer)
        if link := self._links.link_to(peer):
            link.start_slowly()
        self._deliver_or_defer(peer, partial(self._engine.link_up, peer))
        for observer in self._observers:
            observer.link_up(peer)

    def link_down(self, peer: bytes, why: str) -> None:
        log.info("link.down", did=str(Did(peer)), why=why)
        self.is_linked.discard(peer)
        self._engine_goes_first.discard(peer)
        for observer in self._observers:
            observer.link_down(peer)
        # Drop the queued events of the ended link.
        self._deferred = deque(
            (whose, deliver) for whose, deliver in self._deferred if whose != peer
        )
        self._deliver_or_defer(peer, partial(self._engine.link_down, peer))

    def link_room(self, peer: bytes) -> None:
        # Whoever sends first fills the buffer, so the engine and the observers alternate.
        self._engine_goes_first ^= {peer}
        if peer in self._engine_goes_first:
            self._engine.send_waiting(peer)
        for observer in self._observers:
            observer.link_room(peer)
        self._deliver_or_defer(peer, partial(self._engine.link_room, peer))

    def _deliver_or_defer(self, peer: bytes, deliver: Callable[[], None]) -> None:
        """Call `deliver` to pass a link event to the sync engine.

        If the disk is not writable, queue the call until it is.
        """
        if not self._try_writing(deliver):
            self._deferred.append((peer, deliver))

    async def messages(self, peer: bytes, messages: Messages) -> Messages:
        if messages[0][0] == HELLO:  # the first message on each link
            with suppress(Malformed):
                hello = unpack_hello(messages[0][1])
                if self.generations and not self.generations.handle_hello(peer, hello):
                    return []
                if why := self._refuse_release(peer, hello):  # the peer has been downgraded
                    self._links.close(peer, why)
                    return []
                self._links.note_epoch(peer, hello.epoch)
                self._links.widen(peer)
        # The engine does not time `on_message` handlers, so end the batch at the first such
        # message.
        ends = (at for at, (kind, _) in enumerate(messages, 1) if kind in self.on_message)
        turn = messages[: next(ends, None)] if messages[0][0] >= SYNC else messages
        handled = 0
        # The link gives its peer no new credit until the engine has the messages.
        while not handled:
            try:
                self._deliver_deferred()
                handled = await self._take(peer, turn)
            except StorageUnavailable as failure:
                self._note_error(failure)
                await self._writable.wait()
        if messages[0][0] >= SYNC:
            for message_type, body in messages[:handled]:
                if message_type in self.on_message:
                    self._pass_on(peer, message_type, body)
        return messages[handled:]

    async def _take(self, peer: bytes, messages: Messages) -> int:
        """Pass a peer's messages to the sync engine, and return how many it handled.

        The engine stops early to avoid blocking the event loop, but handles at least one.
        """
        if len(messages) == 1 and messages[0][0] in self.on_message:
            return 1  # the engine would only commit an empty transaction
        is_late = time_slice(TASKS_TURN_S if messages[0][0] == ENVELOPE else TURN_S)
        # Journal messages can be slow to process, so they are kept out of group commits.
        if messages[0][0] != ENVELOPE or not self.window.is_shared:
            return self._engine.messages(peer, messages, is_late=is_late)
        read = self._engine.read(peer, messages, is_late=is_late)

        def take() -> TakenMessages:
            began_s = time.thread_time()
            try:
                return self._engine.take(read, is_late=bool)
            finally:  # The link only measures CPU time up to its next await.
                self._links.charge(peer, 1_000 * (time.thread_time() - began_s))

        taken = await self.commit(take)
        for complain in taken.complaints:
            complain()
        return taken.handled

    def _pass_on(self, peer: bytes, message_type: int, body: bytes) -> None:
        try:
            self.on_message[message_type](peer, body)
        except IdentityError as refusal:  # The peer may run a newer release, so keep the link.
            self.refused(peer, str(refusal))

    def report_link_bug(self, peer: bytes | None, bug: Exception) -> None:
        """Count and log an unexpected exception from the connection to `peer`.

        If the node's state may be inconsistent, re-raise it instead, to stop the node (ADR 0032).
        """

        def is_fatal(one: Exception) -> bool:
            is_of_disk = isinstance(one, DatabaseDamaged | StoreUnreadable)
            return is_of_disk or one is self._engine.effect_failure

        if ExceptionGroup("link", [bug]).subgroup(is_fatal):
            raise bug
        self._count(BUG)
        if self._may_log(peer):
            log.error("link.bug", did=str(Did(peer)) if peer else "", exc_info=bug)

    def note(self, event: str, **facts: str | int | float) -> None:
        log.warning(event, **facts)

    # --- EngineOutput -----------------------------------------------------------------------------

    def send(self, peer: bytes, message_type: int, body: bytes) -> bool:
        if peer != self._me:
            return self._links.send(peer, message_type, body, has_more=self.window.is_shared)
        if message_type == ENVELOPE:
            if len(self._local) >= LOCAL_MESSAGES_MAX:
                return False
            self._local.append(body)
            self._work.notify()
        return True

    def is_in_transit(self, peer: bytes, sent_at: float) -> bool:
        """Return whether a message sent to `peer` at `sent_at`, or its answer, may still arrive."""
        link = self._links.link_to(peer)
        return link is not None and link.is_in_transit(sent_at)

    def start(self, attempt: StartAttempt) -> None:
        self._attempts.start(attempt)

    def cancel(self, task_id: bytes) -> None:
        self._attempts.cancel(task_id)

    def changed(self, what: bytes | str) -> None:
        for on_change in self._waiting.get(what, ()):
            on_change(what)

    async def wait_changed(self, subjects: Iterable[bytes | str]) -> None:
        """Wait until any of `subjects`, which are task IDs or journal names, next changes.

        Earlier changes are not reported, so check the current state first.
        """
        event = trio.Event()
        with self.watching(subjects, lambda _subject: event.set()):
            await event.wait()

    @contextmanager
    def watching[SubjectT: bytes | str](
        self, subjects: Iterable[SubjectT], on_change: Callable[[SubjectT], None]
    ) -> Iterator[None]:
        """Call `on_change` with each of `subjects` that changes during the block."""
        subjects = set(subjects)
        for subject in subjects:
            self._waiting.setdefault(subject, set()).add(on_change)
        try:
            yield
        finally:
            for subject in subjects:
                if waiting := self._waiting.get(subject):
                    waiting.discard(on_change)
                    if not waiting:
                        del self._waiting[subject]

    def grew(self, journal: str) -> None:
        log.debug("journal.grew", journal=journal)
        self.growths += 1
        self.changed(journal)
        for observer in self.growth_observers:
            observer(journal)

    def misbehaved(self, peer: bytes, why: str, *, forged: bool) -> None:
        log.warning("peer.misbehaved", did=str(Did(peer)), why=why)
        self._count(f"misbehaved: {why}")
        if forged:
            self._forgeries[peer] = self._forgeries.get(peer, 0) + 1
            if self._forgeries[peer] < FORGERIES_MAX:
                return
            self._forgeries[peer] = 0
        ban_s = min(self._bans.get(peer, BAN_S / 2) * 2, BAN_S_MAX)
        self._bans[peer] = ban_s
        self._links.ban(peer, for_s=ban_s, why=why)

    def refused(self, peer: bytes, why: str) -> None:
        """Count a rejected message from `peer`, and log `why`, subject to a per-peer rate limit."""
        self._count(why)
        if self._may_log(peer):
            log.warning("envelope.refused", did=str(Did(peer)), why=why)

    def _may_log(self, peer: bytes | None) -> bool:
        now_s = trio.current_time()
        lines = self._log_limits.get(peer)
        if lines is None:  # only trusted peers get here, so the dict stays small
            lines = TokenBucket(burst=LINES_BURST, per_s=LINES_PER_S, now_s=now_s)
            self._log_limits[peer] = lines
        return lines.take(now_s)

    def fork_found(self, fork: ForkFound) -> None:
        did = str(Did(fork.author))
        log.error("journal.forked", author=did, journal=fork.journal, index=fork.index)
        self._count(f"fork proved: {did} in {fork.journal} at {fork.index}")
        self.on_fork(fork)

    def revoked(self, author: bytes, revocation: bytes) -> None:
        if not self.on_revocation(author, revocation):
            self._count("revocation of an unknown key")

    def deliver_to_operator(self, peer: bytes, opened: Envelope) -> None:
        why = self._handlers[opened.kind](peer, opened)
        if why is not None:
            self.refused(peer, why)

    def flush_soon(self) -> None:
        # Most transactions leave nothing to flush, and one round of `run` costs 60 µs (measured).
        if self._engine.journals.may_have_unsealed:
            self._work.notify()
        elif (due_at := self._engine.deadline) < self._timer.deadline:
            if due_at <= trio.current_time():
                self._work.notify()
            else:
                self._timer.deadline = due_at

    def _count(self, why: str) -> None:
        if why in self.refusals or len(self.refusals) < REFUSALS_KEPT:
            self.refusals[why] = self.refusals.get(why, 0) + 1


class SharedCommit(Protocol):
    """A callback that runs a database update, possibly batched with others, and commits it."""

    async def __call__[ResultT](self, make: Callable[[], ResultT], /) -> ResultT: ...


@dataclass(slots=True, eq=False)
class Change:
    """A database change in a group commit, with its eventual result or exception."""

    make: Callable[[], object]
    result: object = None
    failure: Exception | None = None
    used_s: float = 0.0  # CPU time spent in `make`


def commit_together(
    engine: SyncEngine, waiting: Sequence[Change], *, is_late: Callable[[], bool]
) -> int:
    """Apply the `waiting` database changes in one transaction, and return how many were handled.

    The remaining changes are left unhandled once `is_late()` returns True. Each result or exception
    is stored on its `Change` object. If the shared transaction fails, each change in it is retried
    in a transaction of its own.
    """
    made = 0
    commits = engine.commits
    try:
        with engine.transaction():
            for change in waiting:
                made += 1
                began_s = time.thread_time()
                change.result = change.make()
                change.used_s = time.thread_time() - began_s
                if is_late():
                    break
    except Exception as failure:  # Even a bug must reach only the caller whose change raised it.
        # An error after the commit comes from its effects, so the changes must not be retried.
        is_committed = engine.commits != commits
        made = max(made, 1)  # Make progress even if the transaction fails before the first change.
        for change in waiting[:made]:
            if made == 1 or is_committed:
                change.failure = failure
            else:
                _commit_alone(engine, change)
    return made


def _commit_alone(engine: SyncEngine, change: Change) -> None:
    try:
        with engine.transaction():
            change.result = change.make()
    except Exception as failure:  # raised to its caller by `commit`
        change.failure = failure


def _go_on_waiting(_raise_cancel: object) -> trio.lowlevel.Abort:
    return trio.lowlevel.Abort.FAILED


class CommitWindow:
    """Batches database changes into group commits. Start it with ``nursery.start(window.run)``.

    Unless `is_busy()` reports several tasks in progress, a change is committed immediately.
    """

    def __init__(self, engine: SyncEngine, *, is_busy: Callable[[], bool]) -> None:
        self._engine = engine
        self._is_busy = is_busy
        self._is_running = False
        self._waiting: list[tuple[Change, trio.lowlevel.Task]] = []
        self._opened = Signal()

    @property
    def is_shared(self) -> bool:
        """Whether a new change would be batched instead of committed immediately."""
        return self._is_running and (bool(self._waiting) or self._is_busy())

    async def commit[ResultT](self, make: Callable[[], ResultT]) -> ResultT:
        """Call `make` in a database transaction, and return its result after the commit.

        This cannot be cancelled. If a shared transaction fails, `make` is called again on its own.
        """
        if not self.is_shared:
            with self._engine.transaction():
                return make()
        change = Change(make)
        self._waiting.append((change, trio.lowlevel.current_task()))
        self._opened.notify()
        # Equivalent to waiting for a `trio.Event` in a shielded scope, at a quarter of the cost.
        await trio.lowlevel.wait_task_rescheduled(_go_on_waiting)
        charge(1_000 * change.used_s)
        if change.failure is not None:
            raise change.failure
        return cast(ResultT, change.result)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Commit pending changes in batches, until cancelled. Later changes commit immediately.

        The commits run in this trio task, rather than in that of one of the callers, for two
        reasons. No caller's time budget is charged for other callers' changes, and the agent tasks
        that a commit starts do not inherit a caller's context variables.
        """
        self._is_running = True
        task_status.started()
        try:
            while True:
                await self._opened.wait()
                await trio.sleep(WINDOW_S)
                left = len(self._waiting)
                while left > 0:
                    left -= self._commit_some()
                    if left > 0:
                        await trio.lowlevel.checkpoint()
                if self._waiting:
                    self._opened.notify()
        finally:
            self._is_running = False
            while self._waiting:
                self._commit_some()

    def _commit_some(self) -> int:
        """Commit as many changes as fit in one event loop step, and return their count."""
        changes = [change for change, _ in self._waiting]
        made = commit_together(self._engine, changes, is_late=time_slice(TASKS_TURN_S))
        for _, caller in self._waiting[:made]:
            trio.lowlevel.reschedule(caller)
        del self._waiting[:made]
        return made
