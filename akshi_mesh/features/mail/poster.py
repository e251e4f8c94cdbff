"""Mail the outbox's envelopes to peers that are not connected.

Each such peer gets a trio task, which sleeps until the outbox changes or a retransmission is due.
It exits when nothing is left to send, or when the peer connects.
"""

import math
import secrets
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.mail.mailbox import Mailbox
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.errors import MailRefused
from akshi_mesh.transport.mail_message import MailCipher, MailMessage
from identity.keys import Did
from sandbox.pacing.background import Background
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable

log = structlog.get_logger()

GATHER_S: Final = 0.3  # batches a burst, and gives a direct link a chance to come up
PAUSE_FIRST_S: Final = 1.0  # initial backoff after a refusal; doubles each time
PAUSE_MAX_S: Final = 60.0
POLL_S: Final = 300.0  # poll the wall clock, which keeps running during a suspend
AT_ONCE: Final = 8  # peers being mailed concurrently


@dataclass(eq=False, repr=False)
class Poster:
    """Sends mail to offline peers.

    Attributes:
        mailboxes: returns the mailboxes on connected brokers, in order of preference.
        find_member: looks up a DID at the registrar, for members that have never connected.
        flushed: waits until all commits are on disk.
    """

    mesh: SyncEngine
    cipher: MailCipher
    _: KW_ONLY
    mailboxes: Callable[[], Sequence[Mailbox]]
    trust: TrustedNodes
    find_member: Callable[[str], Awaitable[object]]
    clock: Callable[[], Moment]
    flushed: Callable[[], Awaitable[None]]

    def __post_init__(self) -> None:
        self.errors: dict[bytes, MailRefused] = {}  # why each peer's pending mail is unsent
        self.unposted: set[bytes] = set()  # peers for which something may be due
        self._mail = self.mesh.tasks.mail
        self._events: dict[bytes, Signal] = {}
        self._turns = trio.CapacityLimiter(AT_ONCE)
        self._background = Background()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Send mail until cancelled."""
        try:
            await self._background.run(task_status=task_status)
        finally:
            self._events.clear()

    def notify(self, peer: bytes) -> None:
        """Schedule a check for outgoing mail to `peer`."""
        if peer in self._events:
            self._events[peer].notify()
        elif self._background.is_running and self._mail.serves(peer):
            self._events[peer] = Signal()
            self._background.start_soon(self._serve, peer)
        else:
            return
        self.unposted.add(peer)

    def notify_all(self, peers: Sequence[bytes]) -> None:
        """Schedule a mail check for `peers`, and for every peer that already has pending mail."""
        for peer in (*self._events, *peers):
            self.notify(peer)

    async def _serve(self, peer: bytes) -> None:
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        failures = 0
        while self._mail.serves(peer):
            await trio.sleep(GATHER_S)
            event = self._events[peer].watch()
            try:
                async with self._turns:
                    await self._post_all(peer)
                wait_s = (self._mail.due_ms(peer) - self.clock().wall_ms) / 1_000
            except (MailRefused, StorageUnavailable) as refusal:
                if str(refusal) != str(self.errors.get(peer)):
                    log.info("mail.waits", did=str(Did(peer)), why=str(refusal))
                self.errors[peer] = MailRefused(str(refusal), hint=refusal.hint)
                failures += 1
                wait_s = backoff.pause_s(failures)
            else:
                self.errors.pop(peer, None)
                failures = 0
                if why := self._mail.why_unposted(peer):
                    self.errors[peer] = MailRefused(why)
                elif not event.is_set():
                    self.unposted.discard(peer)
                    if wait_s == math.inf:
                        break
            with trio.move_on_after(min(max(wait_s, PAUSE_FIRST_S), POLL_S)):
                await event.wait()
        del self._events[peer]
        self.unposted.discard(peer)
        self.errors.pop(peer, None)

    async def _post_all(self, peer: bytes) -> None:
        """Send all mail that is due for `peer`. Raises MailRefused or StorageUnavailable."""
        if not self._mail.has_any(peer):
            return
        mailbox = await self._mailbox_of(peer)
        session = mailbox.session
        has_more = True
        subject = jetstream.mail_subject(peer, sender=self.mesh.me)
        encrypt = partial(self.cipher.encrypt, receiver=peer)
        bytes_max = min(session.payload_bytes_max, jetstream.POSTED_BYTES_MAX)
        while has_more and self.trust.may_dial(peer):
            own = self.trust.members.own
            now = self.clock()
            mail = MailMessage(self.mesh.hello, chain=b"" if own is None else own.raw)
            with self.mesh.transaction():
                room_bytes = mail.room_bytes(bytes_max)
                rows, lines, has_more = self._mail.take(peer, now, room_bytes=room_bytes)
                envelopes = [row.data for row in rows]
                envelopes += [self.mesh.tasks.seal_receipt(peer, lines, now)] if lines else []
            if envelopes:
                mail = replace(mail, envelopes=tuple(envelopes))
                data = encrypt(mail, ephemeral_secret=secrets.token_bytes(32))
                # The peer must not see anything that a power loss could still roll back here.
                await self.flushed()
                await jetstream.ask(session, subject, data)
                with self.mesh.transaction():
                    self.mesh.after_commit(self._mail.stored(rows, self.clock()))
                log.debug("mail.posted", did=str(Did(peer)), envelopes=len(envelopes))
            await trio.lowlevel.checkpoint()

    async def _mailbox_of(self, peer: bytes) -> Mailbox:
        """Return this node's `Mailbox` on the first broker where `peer` also has a mailbox.

        Raises MailRefused if there is no such broker, or mail may not be sent to `peer`.
        """
        trust = self.trust
        own = self.trust.members.own
        if not trust.may_dial(peer):
            raise MailRefused("the peer is no longer trusted")
        if own is not None and own.is_over(self.clock().wall_ms) and not trust.has_entry(peer):
            # The peer would drop the message, and the next attempt would be an hour later.
            raise MailRefused("this node's fleet membership has expired", hint="akshi-node doctor")
        if not (trust.is_trusted(peer) or await self.find_member(str(Did(peer)))):
            raise MailRefused("the peer is neither trusted nor known to be a member")
        why = MailRefused("no broker is connected", hint="akshi-node doctor")
        for mailbox in self.mailboxes():
            try:
                await mailbox.require_mailbox(peer)
            except MailRefused as refusal:
                why = refusal
            else:
                return mailbox
        raise why
