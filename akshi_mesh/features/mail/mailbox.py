"""Read this node's mailbox on one broker, and check whether a peer has one there.

    find or create the mailbox ──▶ wait for mail ──▶ fetch ──commit──▶ acknowledge
              ▲                      │     ▲                               │
              └────── timeout ───────┘     └───────────────────────────────┘

A cluster keeps a pull request open after its node has gone, and mail that is delivered to it stays
locked for `ACK_WAIT_S`. So the long pull that waits for mail has no room for a message: the broker
ends it with a status instead. Only the short pull that follows takes messages.

nats-server disconnects a client if a write to it blocks for 10 s. So a fetch first allows only
one message of the largest size, which fits in the server's socket buffer, and grows with the rate.

Everything that the broker sends is untrusted. Messages wait in a short queue and get a limited
share of the event loop. A message that does not fit in the queue is redelivered.
"""

import json
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Final, NamedTuple, NoReturn

import trio

from akshi_mesh.transport import jetstream
from akshi_mesh.transport.broker_session import REQUEST_S, BrokerSession
from akshi_mesh.transport.circuit import DENIED, FRAME_BYTES_MAX, BrokerMessage, subject_name
from akshi_mesh.transport.errors import MailRefused
from akshi_mesh.transport.jetstream import NO_CONSUMER, NO_STREAM, NS, STREAM
from akshi_mesh.transport.metered import RARELY_S
from sandbox.formats.hints import run_on
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import LoopShare

BATCH: Final = 16  # messages per pull
PULL_S: Final = 20  # how long the broker keeps a long pull open
FETCH_S: Final = 0.2  # the same for a short pull; a node takes longer than this to restart
FETCH_BYTES_MIN: Final = FRAME_BYTES_MAX + 1_024  # the broker also counts a message's subjects
CROSSING_S: Final = jetstream.ACK_WAIT_S / 2  # how long the messages of one fetch should take
GROWTH_MAX: Final = 4  # per fetch, because a rate limit lets a first burst through at full speed
STALL_S: Final = 120.0  # the largest message takes up to 90 s at 8 kbit/s
PAUSE_FIRST_S: Final = 0.5  # initial backoff after a refusal; doubles each time
PAUSE_MAX_S: Final = 10.0
POLL_S: Final = 0.2  # interval for checking whether the mailbox is empty
FRESH_S: Final = 1.0  # how long an "empty" result stays valid
TIMEOUT_S: Final = 30.0  # reconnecting after a suspend takes up to 20 s
_ACK: Final = f"{jetstream.ACKS}."
TOO_LARGE: Final = 409  # the status that ends a pull if the next message exceeds its `max_bytes`
_UPGRADE: Final = (
    f"upgrade the fleet's registrar, and start it; {run_on('the registrar')} akshi-node doctor"
)


@dataclass(frozen=True, slots=True)
class Pull:
    """A request for up to `batch` messages within `open_s`. A `bytes_max` of 0 means no limit."""

    batch: int
    open_s: float
    bytes_max: int = 0

    def encode(self) -> bytes:
        fields = {"batch": self.batch, "expires": int(self.open_s * NS)}
        return json.dumps(fields | {"max_bytes": self.bytes_max}).encode()


WAIT: Final = Pull(1, PULL_S, bytes_max=1)
_METERED_WAIT: Final = Pull(1, RARELY_S, bytes_max=1)
FETCH: Final = Pull(BATCH, FETCH_S, FETCH_BYTES_MIN)
# nats-server 2.9 postpones a redelivery that finds only pulls without room, so those need this one.
_AWAIT_REDELIVERY: Final = Pull(1, PULL_S)


class _Pulled(NamedTuple):
    """The messages and bytes that a pull delivered, and the status that ended it, or 0."""

    messages: int
    size_bytes: int
    status: int = 0


@dataclass(slots=True)
class FetchProgress:
    """Tracks how long this node has waited for a message from one broker, across connections."""

    waiting_since: float = math.inf
    was_cut: bool = False  # whether a connection has ended since then

    def reset(self, waiting_since: float = math.inf) -> None:
        self.waiting_since = waiting_since
        self.was_cut = False

    def stall(self, now_s: float) -> str:
        """Describe why waiting mail is not arriving, or return an empty string."""
        waited_s = now_s - self.waiting_since
        why = f"mail is waiting, but none has arrived for {waited_s:.0f} s"
        if self.was_cut and waited_s >= 0:
            return f"{why}, and the connection was lost during the download"
        return why if waited_s >= STALL_S else ""


@dataclass(eq=False, repr=False)
class Mailbox:
    """Reads the mailbox of the node `me` for the lifetime of a broker session.

    Attributes:
        take: handles a message, and returns whether to acknowledge it. Its second argument is True
            if no more messages are pending.
        made: called after a missing mailbox is recreated, which means that mail may have been lost.
        found: called when mail starts working.
        is_of_fleet: whether the fleet's registrar, rather than this node, creates the stream and
            mailboxes on this broker.
        turn: held while fetching. Connections to one cluster share it, because a message that is
            slow to cross one of them would be redelivered on the others.
        error: why mail is unavailable on this broker, or None.
        denial: the permission error that prevents fetching or acknowledging mail, or None.
        tried: an event that is set after the first attempt to use the mailbox. Until then, `error`
            is not meaningful.
    """

    session: BrokerSession
    me: bytes
    _: KW_ONLY
    take: Callable[[BrokerMessage, bool], Awaitable[bool]]
    made: Callable[[], None]
    found: Callable[[], None]
    is_of_fleet: bool
    progress: FetchProgress = field(default_factory=FetchProgress)
    turn: trio.Lock = field(default_factory=trio.Lock)

    def __post_init__(self) -> None:
        self.error: MailRefused | None = MailRefused("the broker has not answered yet")
        self.denial: MailRefused | None = None
        self.tried = trio.Event()
        self._was_gone = False
        self._lacks_leader = False  # then a fleet's broker would drop a pull without a status
        self._has_unacknowledged = False
        self._has_missed_mail = False  # the broker announced mail, but did not deliver it
        self._is_pulling = False
        self._last_ack = ""  # the subject of the latest acknowledgment
        self._inbox = self.session.new_inbox()
        self._put, self._deliveries = trio.open_memory_channel[BrokerMessage](2 * BATCH)
        self._share = LoopShare()
        self._api = jetstream.FLEET_API if self.is_of_fleet else jetstream.API
        self._may_make = self._may_ask = not self.is_of_fleet  # until the broker denies it

    async def run(self) -> NoReturn:
        """Read mail until cancelled."""
        failures = 0
        self.session.on_denied.append(self._denied)
        self.session.subscribe(self._inbox, self._arrived)
        while True:
            await self._find()
            if self.error is None and not self._lacks_leader:
                await self._read()
            failures = failures + 1 if self.error else 0
            backoff = Backoff(PAUSE_FIRST_S, RARELY_S if self.session.is_metered() else PAUSE_MAX_S)
            await trio.sleep(backoff.pause_s(failures + 1))

    async def wait_empty(self) -> None:
        """Wait until all mail is read and acknowledged, or the mailbox does not exist."""
        while True:
            try:
                info = await jetstream.ask(self.session, self._info_subject(self.me))
                if not info.get("num_pending") and not info.get("num_ack_pending"):
                    return
            except MailRefused as refusal:
                if refusal.code in jetstream.NO_MAILBOX:
                    return
            await trio.sleep(POLL_S)

    async def require_mailbox(self, peer: bytes) -> None:
        """Check that mail to `peer` can be stored on this broker.

        Raises MailRefused if mail is unavailable here or `peer` has no mailbox. The mailbox check
        is skipped if the broker does not let this node look up other mailboxes.
        """
        if self.error is not None:
            raise MailRefused(
                f"mail is unavailable at {self.session.url}: {self.error}", hint=self.error.hint
            )
        try:
            if self._may_ask:
                await jetstream.ask(self.session, self._info_subject(peer))
        except MailRefused as refusal:
            if refusal.code == NO_CONSUMER:
                hint = "start the peer once with this broker in [mesh] brokers"
                why = f"the peer has no mailbox at {self.session.url}"
                raise MailRefused(why, hint=hint) from refusal
            if refusal.code != DENIED:
                raise
            self._may_ask = False

    def _arrived(self, message: BrokerMessage) -> None:
        # The late status of a pull that timed out must not end the next pull.
        if self._is_pulling or message.reply.startswith(_ACK):
            with suppress(trio.WouldBlock):
                self._put.send_nowait(message)

    def _denied(self, subject: str) -> None:
        if subject.startswith(_ACK.lower()):
            act = "acknowledge mail, so it keeps being redelivered"
        elif ".consumer.msg.next." in subject:
            act = "fetch mail"
        else:
            return
        hint = _UPGRADE if self.is_of_fleet else jetstream.GIVE_SUBJECTS
        self.denial = MailRefused(f"this login may not {act}", hint=hint)

    async def _find(self) -> None:
        try:
            await self._find_or_make()
        except MailRefused as refusal:
            self.error = refusal
        else:
            if self.error is not None:
                self.error = None
                self.found()
        self.tried.set()

    async def _find_or_make(self) -> None:
        try:
            info = await jetstream.ask(self.session, self._info_subject(self.me))
            self._lacks_leader = jetstream.lacks_leader(info)
            self._has_unacknowledged = bool(info.get("num_ack_pending"))
            if not self._has_unacknowledged and not info.get("num_pending"):
                self.progress.reset()
        except MailRefused as refusal:
            if refusal.code not in (NO_STREAM, NO_CONSUMER):
                raise
            self._was_gone = True
            await self._make()
        if self._was_gone:
            self._was_gone = False
            self.made()

    async def _make(self) -> None:
        try:
            if self._may_make:
                await jetstream.make_mailbox(self.session, self.me)
                return
        except MailRefused as refusal:
            if refusal.code != DENIED:
                raise
            self._may_make = False
        hint = (
            "in a fleet, the registrar creates mailboxes, so run `doctor` there; otherwise see "
            "docs/spec/mail.md"
        )
        raise MailRefused("this node has no mailbox, and is not allowed to create one", hint=hint)

    async def _read(self) -> None:
        """Handle mail as it arrives. Return when a pull yields nothing."""
        if self._has_missed_mail and self._has_unacknowledged:
            await self._pull(_AWAIT_REDELIVERY)
        self._has_missed_mail = False
        while True:
            waited = await self._pull(_METERED_WAIT if self.session.is_metered() else WAIT)
            if waited.status != TOO_LARGE and not waited.messages:
                return
            async with self.turn:
                has_fetched = await self._fetch_all()
            if not has_fetched:  # usually, another of this node's connections was faster
                self._has_missed_mail = True
                return

    async def _fetch_all(self) -> bool:
        """Fetch the waiting mail in batches that suit the link. Return whether there was any."""
        if self.progress.waiting_since == math.inf:
            self.progress.reset(trio.current_time())
        pull = FETCH
        messages = 0
        while True:
            began = trio.current_time()
            fetched = await self._pull(pull)
            took_s = trio.current_time() - began
            messages += fetched.messages
            if fetched.messages and took_s > CROSSING_S:
                # These messages may be due for redelivery, and a pull can overtake their
                # acknowledgments inside the broker. So have the broker confirm the last one.
                await self.session.request(self._last_ack)
            is_full = fetched.messages == BATCH
            if not (is_full or (fetched.messages and fetched.status == TOO_LARGE)):
                if fetched.status:
                    self.progress.reset()
                return messages > 0
            growth = CROSSING_S / max(took_s, CROSSING_S / GROWTH_MAX)
            pull = replace(FETCH, bytes_max=max(FETCH_BYTES_MIN, int(growth * fetched.size_bytes)))

    async def _pull(self, pull: Pull) -> _Pulled:
        """Send one pull request to this node's JetStream consumer, and handle each message.

        Return when the batch is complete, or the broker sends a status or does not respond in time.
        """
        subject = f"{self._api}.CONSUMER.MSG.NEXT.{STREAM}.{subject_name(self.me)}"
        count = size_bytes = status = 0
        expected = pull.batch
        self._is_pulling = True
        try:
            self.session.publish(subject, pull.encode(), self._inbox)
            while count < expected:
                message = await self.session.wait(
                    self._deliveries.receive, within_s=pull.open_s + REQUEST_S
                )
                if message is None:
                    break
                if message.reply.startswith(_ACK):
                    count += 1
                    size_bytes += len(message.data)
                    await self._handle(message)
                elif message.unfilled != 0:  # "batch completed" may be about the previous pull
                    # In a cluster, the status overtakes messages that wait for replication.
                    status = message.status
                    expected = pull.batch - (message.unfilled or pull.batch)
            return _Pulled(count, size_bytes, status)
        finally:
            self._is_pulling = False

    async def _handle(self, message: BrokerMessage) -> None:
        is_last = message.reply.endswith(".0")  # the last token is the pending count
        self.progress.reset(math.inf if is_last else trio.current_time())
        with self._share.charged():
            if await self.take(message, is_last):
                self.denial = None  # until the broker reports another denial
                self.session.publish(message.reply, b"")
                self._last_ack = message.reply
        await self._share.settle()

    def _info_subject(self, node: bytes) -> str:
        return f"{self._api}.CONSUMER.INFO.{STREAM}.{subject_name(node)}"


class ReadWatch:
    """Tracks whether this node has read all the mail in its mailbox on one broker."""

    def __init__(self) -> None:
        self.is_wanted = False  # whether a caller of `is_read` waits for the mailbox to be checked
        self._asked_at = self._empty_at = -math.inf
        self._slept_s = 0.0

    def is_read(self, now_s: float, *, slept_s: float) -> bool:
        """Return whether the caller may assume that all mail in the mailbox has been read.

        This is True if the mailbox was found empty in the last FRESH_S seconds. Otherwise, request
        a new check, and return False until it succeeds or TIMEOUT_S seconds pass.

        `slept_s` is the total time that the machine has been suspended. If it has grown since the
        last call, earlier checks are discarded and the timeout restarts.
        """
        has_slept = slept_s - self._slept_s > 1
        self._slept_s = slept_s
        if not has_slept and now_s - self._empty_at <= FRESH_S:
            return True
        if has_slept or not self.is_wanted:
            self.is_wanted = True
            self._asked_at = now_s
            self._empty_at = -math.inf
        return now_s - self._asked_at >= TIMEOUT_S

    def found_empty(self, now_s: float) -> None:
        self.is_wanted = False
        self._empty_at = now_s
