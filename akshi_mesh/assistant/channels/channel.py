"""Run one channel: keep its messenger connected, and move messages in both directions.

    messenger ─▶ `_receive` ─▶ inbox ─▶ `InboxHandler` ─▶ commands, approvals, `MessageQueue`
    messenger ◀─ `ChatOutbox` ◀─ `AnswerCollector`, `PostCollector`, `ChatApprovals`, notices

Each arrow is a loop that retries on its own, so a failure in one direction does not stop the other.
"""

import math
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.assistant.channels.approvals import ChatApprovals
from akshi_mesh.assistant.channels.chat_commands import ChatCommands
from akshi_mesh.assistant.channels.inbound import InboxHandler
from akshi_mesh.assistant.channels.keys import MessageKind
from akshi_mesh.assistant.channels.menu import CommandMenu
from akshi_mesh.assistant.channels.message_queue import MessageQueue
from akshi_mesh.assistant.channels.messenger import (
    Messenger,
    MessengerFailed,
    SessionLost,
    get_kind,
)
from akshi_mesh.assistant.channels.outbound import AnswerCollector, PostCollector
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.rendering import TextSpan, node_messages
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.channels.operations import MESSENGERS, PAIRING_S, PairingCandidate
from akshi_mesh.presentation.escape import readable
from akshi_mesh.process.machine_clock import wall_ms
from sandbox.errors import first_of, place_of
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.errors import DatabaseDamaged

KINDS: Final = {name: get_kind(name) for name in MESSENGERS}
BACKOFF: Final = Backoff(1.0, 60.0)
TYPING_S: Final = 4.0  # Telegram shows "typing" for five seconds
POLLED_MS: Final = 600_000  # how often an idle channel records that it was online
REPORT_MS: Final = 3_600_000  # the same failure is logged at most this often
CANDIDATE_WAIT_S: Final = 5.0
SKIPPED: Final = (
    "Skipped your messages from before the restore, because they may have been answered already. "
    "Send them again if they still matter."
)
log = structlog.get_logger()


class ChatPairing:
    """The state of a pairing in progress. It is never stored."""

    def __init__(self) -> None:
        self.link = ""
        self.candidate: PairingCandidate | None = None
        self.failure: MessengerFailed | None = None
        self.has_link = trio.Event()  # each event is also set by a failure
        self.has_candidate = trio.Event()
        self.is_confirmed = trio.Event()

    def fail(self, failure: MessengerFailed) -> None:
        self.failure = failure
        self.has_link.set()
        self.has_candidate.set()

    def check(self) -> None:
        """Raise BadRequest if the pairing has failed or expired."""
        if self.failure is not None:
            raise BadRequest(str(self.failure), hint=self.failure.hint)

    async def wait(self) -> PairingCandidate | None:
        with trio.move_on_after(CANDIDATE_WAIT_S):
            await self.has_candidate.wait()
        self.check()
        return self.candidate


class RunningChannel:
    """A channel of a running node. With `pairing`, it first pairs a chat."""

    def __init__(
        self, node: NodeContext, store: ChannelStore, pairing: ChatPairing | None = None
    ) -> None:
        kind = KINDS[store.row.messenger]
        self.pairing = pairing
        self.outbox = ChatOutbox(node, store, kind.limits)
        self.failures: dict[str, MessengerFailed] = {}  # the current failure of each loop
        self.menu = CommandMenu(store)
        self._node = node
        self._store = store
        self._open_messenger = partial(kind.connect, node, store.row)
        self._approvals = ChatApprovals(node, store, self.outbox)
        self._answers = AnswerCollector(node, store, self.outbox, self._approvals)
        self._posts = PostCollector(node, store, self.outbox)
        self._queue = MessageQueue(node, store, self.outbox, self._answers, self._approvals)
        commands = ChatCommands(node, store, before_stop=self._queue.drop_waiting)
        self._inbox = InboxHandler(
            node, store, self.outbox, self._approvals, self._answers, commands, self._queue
        )
        self._cursor = store.row.cursor
        self._reported_ms: dict[str, int] = {}  # by reason
        self._announced: set[str] = set()  # the reasons that went to other notification services
        self._owner_wrote = Signal()
        self._scope = trio.CancelScope()
        self._has_ended = trio.Event()

    async def run(self) -> None:
        """Run until `stop` is called, or pairing fails."""
        try:
            with self._scope:
                if self.pairing is None or await self._pair(self.pairing):
                    await self._serve()
        finally:
            if self.pairing is not None and self.pairing.failure is None:  # wake whoever waits
                self.pairing.fail(MessengerFailed("the channel was stopped or removed"))
            self._has_ended.set()

    async def stop(self) -> None:
        self._scope.cancel()
        await self._has_ended.wait()

    async def _pair(self, pairing: ChatPairing) -> bool:
        """Return True once the owner has confirmed a candidate."""
        try:
            with trio.move_on_after(PAIRING_S):
                async with self._open_messenger() as messenger:
                    pairing.link = await messenger.invite()
                    pairing.has_link.set()
                    await self._find_candidate(pairing, messenger)
                    await pairing.is_confirmed.wait()
            if pairing.is_confirmed.is_set():
                return True
            hint = "run the command again"
            pairing.fail(MessengerFailed("the pairing link has expired", hint=hint))
        except Exception as failure:
            pairing.fail(_as_failure(failure))
        return False

    async def _find_candidate(self, pairing: ChatPairing, messenger: Messenger) -> None:
        while True:
            try:
                user = await messenger.wait_invited()
                break
            except MessengerFailed as failure:
                if failure.needs_owner or isinstance(failure, SessionLost):
                    raise
                await trio.sleep(max(failure.retry_s, BACKOFF.first_s))
        number = f"{secrets.randbelow(10**6):06}"
        text = f"To finish pairing, confirm at the terminal that it shows the number {number}."
        (message,) = node_messages([TextSpan(text)], self.outbox.limits)
        await messenger.send_text(user.id, message, {})
        pairing.candidate = PairingCandidate(user.id, readable(user.name[:200]), number)
        pairing.has_candidate.set()

    async def _serve(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._repeat, "answers", self._answers.collect)
            nursery.start_soon(self._repeat, "changes", self._answers.confirmations.collect_late)
            nursery.start_soon(self._repeat, "posts", self._posts.collect)
            nursery.start_soon(self._repeat, "approvals", self._watch_approvals)
            nursery.start_soon(self._repeat, "inbox", self._inbox.handle_next)
            nursery.start_soon(self._repeat, "session", self._run_session)

    async def _watch_approvals(self) -> None:
        self.failures.pop("approvals", None)
        await self._approvals.watch()

    async def _run_session(self) -> None:
        async with self._open_messenger() as messenger, trio.open_nursery() as nursery:
            self.failures.pop("session", None)
            for name, step in (
                ("receive", self._receive),
                ("submit", self._queue.submit_next),
                ("send", self.outbox.deliver_next),
                ("typing", self._show_working),
                ("menu", self.menu.update),
            ):
                nursery.start_soon(self._repeat, name, partial(step, messenger))

    async def _repeat(self, name: str, step: Callable[[], Awaitable[None]]) -> NoReturn:
        """Run `step` forever. After a failure, report it and back off."""
        failures = 0
        while True:
            await trio.lowlevel.checkpoint()
            try:
                await step()
            except Exception as error:
                failure = _as_failure(error)
                self.failures[name] = failure
                if isinstance(failure, SessionLost) and name != "session":
                    raise
                failures += 1
                self._report(failure)
                await trio.sleep(failure.retry_s)
                with trio.move_on_after(BACKOFF.pause_s(failures)):
                    # A message from the owner shows that the messenger works again.
                    await self._owner_wrote.watch().wait()
            else:
                failures = 0
                self.failures.pop(name, None)

    def _report(self, failure: MessengerFailed) -> None:
        why = str(failure)
        now_ms = wall_ms()
        self._reported_ms = {
            reason: at_ms
            for reason, at_ms in self._reported_ms.items()
            if now_ms - at_ms < REPORT_MS
        }
        if failure.needs_owner and why not in self._announced:
            self._announced.add(why)
            name = self._store.name
            self._node.notify.announce_problem(f"channel {name}", f"channel {name}: {why}")
        if why not in self._reported_ms:
            self._reported_ms[why] = now_ms
            log.warning("channel.failed", channel=self._store.name, why=why, hint=failure.hint)

    async def _receive(self, messenger: Messenger) -> None:
        row = self._store.row
        retention_ms = self.outbox.limits.retention_ms or math.inf
        # After that long, the messenger has dropped what the cursor refers to.
        is_stale = wall_ms() - row.polled_ms > retention_ms
        events, cursor = await messenger.receive(row.owner, "" if is_stale else self._cursor)
        now_ms = wall_ms()
        if events or is_stale or now_ms - row.polled_ms > POLLED_MS:
            with self._store.database.transaction():
                if is_stale:
                    hours = (now_ms - row.polled_ms) // 3_600_000
                    self.outbox.say(
                        f"outage {row.polled_ms}",
                        f"This node was offline for {hours} hours. Messages are kept for only a "
                        "day, so older ones may be missing. Send them again if they still matter.",
                    )
                restored_ms = self._store.skipped_before_ms()
                for event in events:
                    if 0 < event.at_ms < restored_ms:
                        self.outbox.say(f"skipped {now_ms // 60_000}", SKIPPED)
                    elif self._store.by_key(f"{MessageKind.OWNER} {event.key}") is None:
                        self._store.receive(asdict(event))
                self._store.update(cursor=cursor, polled_ms=now_ms)
            self._inbox.received.notify()
        self._cursor = cursor
        if events:
            self._owner_wrote.notify()
        await self._node.flusher.wait()  # the next request confirms the cursor

    async def _show_working(self, messenger: Messenger) -> None:
        started = self._answers.started_working.watch()
        waiting = self._approvals.waiting_tasks.values()
        if working := [task for task in self._answers.working if task.id not in waiting]:
            with suppress(MessengerFailed):  # the other loops report the cause
                await messenger.show_working(self._store.row.owner, working[-1].message_id)
        with trio.move_on_after(TYPING_S if self._answers.working else math.inf):
            await started.wait()


def _as_failure(error: Exception) -> MessengerFailed:
    """Describe any error in a channel, which must not stop the node unless it is damaged."""
    first = first_of(error)
    if isinstance(first, DatabaseDamaged):
        raise error
    if isinstance(first, MessengerFailed):
        return first
    return MessengerFailed(f"{type(first).__name__} at {place_of(error)}: {first}"[:300])
