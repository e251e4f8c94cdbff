"""Carry messages between the links to peers and the sync engine.

    Links ──LinkSink──▶ MessageRouter ─▶ SyncEngine      messages from peers
    Links ◀── send ──── MessageRouter ◀─ EngineOutput    messages to peers, after a commit
                             └─▶ handlers                envelopes of other services

The trio task that reads a message also hands it to the engine. Receipts, checkpoints and messages
to this node itself are collected first. `run` flushes them as soon as no other trio task is ready,
so a burst of messages shares one signature and a single message does not wait.

While the node cannot write to its disk, messages wait in the links, which slows the peers down and
loses nothing. Events of links are queued and handed to the engine later, in order.

Changes that come within 2 ms share one commit, in the router's `CommitWindow`:

    API, links, agents ── commit(change) ──▶ WINDOW_S ──▶ one transaction ──▶ all go on

A change is a function without `await`. The changes of a window run one after another in one turn of
the event loop, and their callers go on after the commit. So nobody can read, answer or send what is
not committed.

If a change fails, or the commit does, everything is rolled back, and each change runs again in a
transaction of its own. So a change may run twice, and must have no effects but those of its
transaction. Only its own failure is raised to its caller.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NoReturn, Protocol, TypeVar, cast

import structlog
import trio

from akshi_mesh.transport.base import Messages
from akshi_mesh.transport.errors import BUG
from akshi_mesh.transport.links import Links
from identity.envelope import Envelope, Kind
from identity.errors import IdentityError, Malformed
from identity.keys import Did
from sandbox.pacing.rate import TokenBucket, charge
from sandbox.pacing.signal import Signal
from sync.engine import SyncEngine, TakenMessages
from sync.errors import DatabaseDamaged, StorageUnavailable, StoreUnreadable
from sync.hook import Hook
from sync.journal.messages import ForkFound
from sync.messages import ENVELOPE, HELLO, SYNC, unpack_hello
from sync.support import Feature
from sync.tasks.events import StartAttempt

log = structlog.get_logger()

LOCAL_MESSAGES_MAX = 1_024  # waiting messages to this node itself; the engine offers others later
# Work on messages or changes in one turn of the loop. The cost of sync messages grows with the
# journals, and an agent may send its own node any number of large tasks.
TURN_S = 0.005
WINDOW_S = 0.002  # measured: beyond it, fewer commits save less than the waiting costs
FORGERIES_MAX = 3  # bad signatures of one peer before it is banned
BAN_S = 600.0  # the first ban; each further one lasts twice as long
BAN_S_MAX = 24 * 3600.0
ERROR_PAUSE_S = 1.0  # between two attempts to write to a disk that failed
LINES_BURST = 60  # log lines about refused envelopes and bugs of one peer
LINES_PER_S = 0.5
REFUSALS_KEPT = 256  # distinct reasons that `status` shows; further ones are only logged

ResultT = TypeVar("ResultT")


class TaskRunner(Protocol):
    """Runs the tasks that the engine starts."""

    @property
    def ongoing(self) -> int:
        """The number of tasks that have started and not ended."""

    def start(self, attempt: StartAttempt) -> None: ...

    def cancel(self, task_id: bytes) -> None: ...


class LinkObserver(Protocol):
    """A service that sends messages to peers when links change."""

    def link_up(self, peer: bytes) -> None:
        """Handle a new link to `peer`."""

    def link_room(self, peer: bytes) -> None:
        """Continue to send to `peer`, whose link was full and has room again."""

    def link_down(self, peer: bytes) -> None:
        """Handle the end of the link to `peer`."""


# Called with the peer and its envelope. Returns the reason of a refusal, or None. Raises an
# IdentityError if a correct peer would never send this envelope.
EnvelopeHandler = Callable[[bytes, Envelope], str | None]


class MessageRouter:
    """The `EngineOutput` of the engine and the `LinkSink` of the transport.

    Attributes:
        on_revocation: called with an author and the revocation; returns True if this node knows
            the key.
        error: the reason why the node cannot write to its disk, or None.
        on_growth: called with the name of a journal that has new entries.
        on_fork: called with the proof that an author has forked a journal.
        window: lets changes of the engine share a commit; it exists once all are connected.
        on_message: by type in the sync lane; called with peer and body, may raise an IdentityError.
    """

    def __init__(self, *, me: bytes) -> None:
        self._me = me
        self._local: deque[bytes] = deque()
        self._work = Signal()
        self._timer = trio.CancelScope()  # at its deadline, `run` wakes up
        self._waiting: dict[bytes | str, set[trio.Event]] = {}
        self._forgeries: dict[bytes, int] = {}
        self._bans: dict[bytes, float] = {}  # the length of each peer's last ban
        self._log_limits: dict[bytes | None, TokenBucket] = {}  # None: all unknown callers
        self.refusals: dict[str, int] = {}
        self.is_linked: set[bytes] = set()
        self.error: StorageUnavailable | None = None
        self._writable = trio.Event()  # set when the disk can be written again
        self._deferred: deque[tuple[bytes, Callable[[], None]]] = deque()  # link events, by peer
        self._handlers: dict[Kind, EnvelopeHandler] = {}
        self._observers: list[LinkObserver] = []
        self._engine_goes_first: set[bytes] = set()  # peers; see `link_room`
        self.on_revocation: Hook[[bytes, bytes], bool] = Hook(lambda _author, _proof: False)
        self.on_growth: Hook[[str], None] = Hook(lambda _journal: None)
        self.on_fork: Hook[[ForkFound], None] = Hook(lambda _: None)
        self.on_message: dict[int, Callable[[bytes, bytes], None]] = {}

    def connect(self, engine: SyncEngine, links: Links, attempts: TaskRunner) -> None:
        """Set the services that the router connects. Call it once, before `run`."""
        self._engine = engine
        self._links = links
        self._attempts = attempts
        self.window = CommitWindow(engine, is_busy=self._is_busy)

    def _is_busy(self) -> bool:
        """Return whether more than one task is under way, for others here or for peers."""
        return len(self._waiting) > 1 or self._attempts.ongoing > 1

    async def commit(self, change: Callable[[], ResultT]) -> ResultT:
        """Make a change of the engine; it may share its commit. See `CommitWindow.commit`."""
        return await self.window.commit(change)

    def handle(self, *kinds: Kind, by: EnvelopeHandler) -> None:
        """Pass envelopes of these kinds to `by`."""
        self._handlers.update(dict.fromkeys(kinds, by))

    def observe_links(self, *observers: LinkObserver) -> None:
        """Notify `observers` of every link, in this order."""
        self._observers += observers

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Drive timers and flushes until cancelled."""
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
            self._writable.set()
        if trio.current_time() >= self._engine.deadline:
            self._engine.wake()
        if self._local:
            until_s = time.perf_counter() + TURN_S / 2  # to verify them; the rest takes as long
            bodies = [(ENVELOPE, body) for body in self._local]
            handled = self._engine.messages(
                self._me, bodies, is_late=lambda: time.perf_counter() >= until_s
            )
            for _ in range(handled):
                self._local.popleft()
        if self._local:
            self._work.notify()
        self._engine.flush()

    def _try_writing(self, act: Callable[[], None]) -> bool:
        """Call `act`; return False if it failed because the disk cannot be written.

        In that case no message was acknowledged or lost. The error of a damaged database is not
        caught here: it ends the node.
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
        self._work.notify()  # `run` then tries the disk again

    # --- LinkSink ---------------------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        log.info("link.up", did=str(Did(peer)))
        self.is_linked.add(peer)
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
        # Who comes first fills the room, so journals and the others take turns.
        self._engine_goes_first ^= {peer}
        if peer in self._engine_goes_first:
            self._engine.send_waiting(peer)
        for observer in self._observers:
            observer.link_room(peer)
        self._deliver_or_defer(peer, partial(self._engine.link_room, peer))

    def _deliver_or_defer(self, peer: bytes, deliver: Callable[[], None]) -> None:
        """Pass an event of a link to the engine, or queue it until the disk can be written."""
        if not self._try_writing(deliver):
            self._deferred.append((peer, deliver))

    async def messages(self, peer: bytes, messages: Messages) -> Messages:
        if messages[0][0] == HELLO:  # the first message on each link
            with suppress(Malformed):
                hello = unpack_hello(messages[0][1])
                self._links.note_epoch(peer, hello.epoch)
                if Feature.WINDOWS.wire_name in hello.features:
                    is_wide = Feature.WIDE_CIRCUITS.wire_name in hello.features
                    self._links.widen(peer, has_wide_circuits=is_wide)
        # The engine does not time the handlers of `on_message`, so such a message ends the turn.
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
        """Pass messages to the engine; return how many it has handled, at least one."""
        until_s = time.perf_counter() + TURN_S

        def is_late() -> bool:
            return time.perf_counter() >= until_s

        # Messages about journals may take long, so they have their turn for themselves.
        if messages[0][0] != ENVELOPE or not self.window.is_shared:
            return self._engine.messages(peer, messages, is_late=is_late)
        read = self._engine.read(peer, messages, is_late=is_late)

        def take() -> TakenMessages:
            began_s = time.thread_time()
            try:
                return self._engine.take(read, is_late=bool)
            finally:  # the link itself measures its work only until it waits
                self._links.charge(peer, 1_000 * (time.thread_time() - began_s))

        taken = await self.commit(take)
        for complain in taken.complaints:
            complain()
        return taken.handled

    def _pass_on(self, peer: bytes, message_type: int, body: bytes) -> None:
        try:
            self.on_message[message_type](peer, body)
        except IdentityError as refusal:  # it may be of a newer node, so the link stays
            self.refused(peer, str(refusal))

    def link_bug(self, peer: bytes | None, bug: Exception) -> None:
        """Count and log `bug`; raise it if the state of the node may be wrong now (ADR 0032)."""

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

    def start(self, attempt: StartAttempt) -> None:
        self._attempts.start(attempt)

    def cancel(self, task_id: bytes) -> None:
        self._attempts.cancel(task_id)

    def changed(self, what: bytes | str) -> None:
        for event in self._waiting.pop(what, ()):
            event.set()

    async def wait_changed(self, subjects: Iterable[bytes | str]) -> None:
        """Wait for the next change of any of these tasks, by id, or journals, by name.

        Check their state before you wait.
        """
        event = trio.Event()
        subjects = set(subjects)
        for one in subjects:
            self._waiting.setdefault(one, set()).add(event)
        try:
            await event.wait()
        finally:
            for one in subjects:
                if waiting := self._waiting.get(one):
                    waiting.discard(event)
                    if not waiting:
                        del self._waiting[one]

    def grew(self, journal: str) -> None:
        log.debug("journal.grew", journal=journal)
        self.changed(journal)
        self.on_growth(journal)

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
        """Count the refusal, and log it unless this peer has caused too many lines."""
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
            self._count("a revocation of a key that nobody here knows")

    def for_people(self, peer: bytes, opened: Envelope) -> None:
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
    """Makes a change, and returns its result once it is committed: `CommitWindow.commit`."""

    async def __call__(self, make: Callable[[], ResultT], /) -> ResultT: ...


class Change:
    """A change that waits for its commit; then it has a result or a failure."""

    __slots__ = ("failure", "make", "result", "used_s")

    def __init__(self, make: Callable[[], object]) -> None:
        self.make = make
        self.result: object = None
        self.failure: Exception | None = None
        self.used_s = 0.0  # the time of `make`


def commit_together(
    engine: SyncEngine, waiting: Sequence[Change], *, is_late: Callable[[], bool]
) -> int:
    """Commit the changes until `is_late` returns true, and return their number."""
    made = 0
    commits = engine.commits
    try:
        with engine.transaction():
            for change in waiting:
                made += 1
                began_s = time.perf_counter()
                change.result = change.make()
                change.used_s = time.perf_counter() - began_s
                if is_late():
                    break
    except Exception as failure:  # also a bug: it belongs to one caller, and not to all
        # After the commit, only a bug in its effects can fail. Then nothing may run again.
        is_committed = engine.commits != commits
        made = max(made, 1)  # the transaction may fail before the first change, and every time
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
    """The shared transactions of one node; start it with ``await nursery.start(window.run)``.

    Args:
        engine: commits the changes, and then performs their effects.
        is_busy: returns whether more than one task is under way. Otherwise a change is committed at
            once, since it would wait for nobody.
    """

    def __init__(self, engine: SyncEngine, *, is_busy: Callable[[], bool]) -> None:
        self._engine = engine
        self._is_busy = is_busy
        self._is_running = False
        self._waiting: list[tuple[Change, trio.lowlevel.Task]] = []
        self._opened = Signal()

    @property
    def is_shared(self) -> bool:
        """Return whether a change that comes now waits for others."""
        return self._is_running and (bool(self._waiting) or self._is_busy())

    async def commit(self, make: Callable[[], ResultT]) -> ResultT:
        """Make a change, and return its result once it is committed.

        Cancelling this has no effect on the change, as if it had been committed at once.
        """
        if not self.is_shared:
            with self._engine.transaction():
                return make()
        change = Change(make)
        self._waiting.append((change, trio.lowlevel.current_task()))
        self._opened.notify()
        # An event in a shielded scope does the same, at four times the cost.
        await trio.lowlevel.wait_task_rescheduled(_go_on_waiting)
        charge(1_000 * change.used_s)
        if change.failure is not None:
            raise change.failure
        return cast(ResultT, change.result)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Commit the changes of each window until cancelled; later ones are committed at once.

        This task commits for all callers, so that none is charged for the work of others, and the
        attempts that begin after a commit inherit nobody's context.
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
        """Commit as many changes as one turn has time for, and return their number."""
        late_s = time.perf_counter() + TURN_S
        changes = [change for change, _ in self._waiting]
        made = commit_together(self._engine, changes, is_late=lambda: time.perf_counter() >= late_s)
        for _, caller in self._waiting[:made]:
            trio.lowlevel.reschedule(caller)
        del self._waiting[:made]
        return made
