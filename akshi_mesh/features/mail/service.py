"""Pass incoming mail to the engine, and report when all mailboxes have been read."""

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.mail.mailbox import POLL_S, FetchProgress, Mailbox, ReadWatch
from akshi_mesh.features.mail.operations import MailboxInfo, MailStatus
from akshi_mesh.features.mail.poster import Poster
from akshi_mesh.process.machine_clock import now, slept_s
from akshi_mesh.router import TURN_S
from akshi_mesh.transport.broker_liveness import WRITE_DEADLINE
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl, nats_only
from akshi_mesh.transport.circuit import BrokerMessage, key_of_name, subject_name
from akshi_mesh.transport.jetstream import MAIL_SUBJECT
from akshi_mesh.transport.limits import StrangerLogLimit
from akshi_mesh.transport.mail_message import MailCipher, MailMessage
from identity.errors import Malformed
from sandbox.pacing.rate import settle
from sandbox.pacing.time_slice import time_slice
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import StorageUnavailable
from sync.tasks.events import MailRead

log = structlog.get_logger()

TABLES: Final = ()  # the engine tracks what has been posted
HELD_S: Final = 5.0  # the longest that mailed tasks wait for the rest of the mailbox
_STALL_HINT: Final = (
    "mail needs a link of 8 kbit/s; if nats-server logs a slow consumer, set "
    f"`{WRITE_DEADLINE}` in its configuration"
)


@dataclass(eq=False, repr=False)
class MailService:
    """Sends and receives mail: messages that a broker stores for nodes that are offline.

    Start `run` and `poster.run` once, and `serve` for each broker connection.

    Attributes:
        urls: returns the brokers of the node, in order.
        waiting: returns the peers with envelopes in the outbox.
        is_of_fleet: returns whether a broker uses the NATS accounts of this node's fleet.
        catch_up: gets the revocations that this node has missed.
        slept_s: returns the seconds that this machine was suspended.
    """

    mesh: SyncEngine
    cipher: MailCipher
    trust: TrustedNodes
    _: KW_ONLY
    urls: Callable[[], Sequence[BrokerUrl]]
    waiting: Callable[[], Sequence[bytes]]
    find_member: Callable[[str], Awaitable[object]]
    catch_up: Callable[[BrokerSession], Awaitable[None]]
    is_of_fleet: Callable[[BrokerUrl], bool] = lambda _url: False
    clock: Callable[[], Moment] = now
    slept_s: Callable[[], float] = slept_s
    flushed: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint

    def __post_init__(self) -> None:
        self._mail = self.mesh.tasks.mail
        self._to_me = f"{MAIL_SUBJECT}.{subject_name(self.mesh.me)}."
        self._mailboxes: list[Mailbox] = []
        self._watches: dict[BrokerUrl, ReadWatch] = defaultdict(ReadWatch)
        self._progress: dict[BrokerUrl, FetchProgress] = defaultdict(FetchProgress)
        self._fleet_turn = trio.Lock()  # unrelated brokers must not be able to delay each other
        self._wanted = trio.lowlevel.ParkingLot()  # wakes the trio tasks that serve `_watches`
        self._held = trio.Event()  # set when tasks arrive by mail
        self._all_read = trio.Event()
        self._lines = StrangerLogLimit()
        self.poster = Poster(
            self.mesh,
            self.cipher,
            mailboxes=self._connected,
            trust=self.trust,
            find_member=self.find_member,
            clock=self.clock,
            flushed=self.flushed,
        )
        self._mail.notify = self.poster.notify
        self._mail.is_read = self.is_read

    async def status(self) -> MailStatus:
        found = []
        for mailbox in self._connected():
            await mailbox.tried.wait()
            error = mailbox.error or mailbox.denial
            hint = (error and error.hint) or ""
            found.append(MailboxInfo(str(mailbox.session.url), str(error or ""), hint))
        stalls = tuple(
            MailboxInfo(str(url), why, _STALL_HINT)
            for url in self.urls()
            if (why := self._progress[url].stall(trio.current_time()))
        )
        return MailStatus(tuple(found), len(self.poster.unposted), stalls)

    def error(self, peer: bytes) -> tuple[str, str]:
        """Return (reason, hint) if mail to `peer` is stuck, or two empty strings."""
        error = self.poster.errors.get(peer)
        return ("", "") if error is None else (str(error), error.hint or "")

    def is_read(self) -> bool:
        """Return whether the caller may assume that all incoming mail has been read.

        This is true once each mailbox was recently seen empty, or has timed out. The call also
        starts a new check of any mailbox that was not recently seen empty.
        """
        now_s = trio.current_time()
        asleep_s = self.slept_s()
        answers = [self._watches[url].is_read(now_s, slept_s=asleep_s) for url in self.urls()]
        self._wanted.unpark_all()
        return all(answers)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Release the tasks that arrived by mail once all pending mail is read, until cancelled.

        These tasks are held back because a later message in the mailbox may cancel them. They are
        held for at most HELD_S seconds.
        """
        task_status.started()
        while True:
            await self._held.wait()
            with trio.move_on_after(HELD_S):
                await self._all_read.wait()
            self._held = trio.Event()
            self._all_read = trio.Event()
            try:
                self.mesh.handle_task_event(MailRead())
            except StorageUnavailable:  # the router reports it
                self._held.set()

    async def serve(self, session: BrokerSession) -> None:
        """Read the mailbox at a broker while it is connected."""
        is_caught_up = False

        async def take(message: BrokerMessage, is_last: bool) -> bool:
            nonlocal is_caught_up
            if not is_caught_up:  # a sender may have been revoked while this node was away
                await self.catch_up(session)
                is_caught_up = True
            return await self._take(message, is_last)

        mailbox = Mailbox(
            session,
            self.mesh.me,
            take=take,
            made=self._made,
            found=self._found,
            is_of_fleet=self.is_of_fleet(session.url),
            progress=self._progress[session.url],
            turn=self._fleet_turn if self.is_of_fleet(session.url) else trio.Lock(),
        )
        self._mailboxes.append(mailbox)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(mailbox.run)
                await self._watch(mailbox, self._watches[session.url])
        finally:
            self._mailboxes.remove(mailbox)
            mailbox.progress.was_cut = True
            mailbox.tried.set()

    async def _watch(self, mailbox: Mailbox, watch: ReadWatch) -> NoReturn:
        while True:
            while not watch.is_wanted:
                await self._wanted.park()
            asleep_s = self.slept_s()
            await mailbox.wait_empty()
            if math.isclose(self.slept_s(), asleep_s, abs_tol=1):
                watch.found_empty(trio.current_time())
            await trio.sleep(POLL_S)

    def _connected(self) -> list[Mailbox]:
        return [box for url in self.urls() for box in self._mailboxes if box.session.url == url]

    def _found(self) -> None:
        self.poster.notify_all(self.waiting())

    def _made(self) -> None:
        with suppress(StorageUnavailable), self.mesh.transaction():
            self._mail.repost_all()

    async def _take(self, message: BrokerMessage, is_last: bool) -> bool:
        """Decrypt a mail message from the broker, and pass its contents to the sync engine.

        Return whether to acknowledge the message, which is False only if it could not be stored.
        `is_last` means that the mailbox has no more messages.
        """
        try:
            if (opened := self._open(message)) is not None:
                await self._hand_over(*opened)
        except StorageUnavailable as error:
            self._note(str(error))
            return False
        if is_last and self._held.is_set():
            self._all_read.set()
        return True

    async def _hand_over(self, peer: bytes, mail: MailMessage) -> None:
        left = mail.envelopes
        while left and self.trust.is_trusted(peer):
            is_late = time_slice(TURN_S)
            left = left[self.mesh.receive_mail(peer, mail.hello, left, is_late=is_late) :]
            self._held.set()
            await settle()

    def _open(self, message: BrokerMessage) -> tuple[bytes, MailMessage] | None:
        """Decrypt a mail message. Return (sender, mail) if it is authentic and trusted."""
        peer = key_of_name(message.subject.removeprefix(self._to_me))
        why = None
        if peer is not None and peer != self.mesh.me and self.trust.may_dial(peer):
            try:
                mail = self.cipher.decrypt(message.data, sender=peer)
            except Malformed as wrong:
                why = wrong.why
            else:
                why = self.trust.members.take(peer, mail.chain) if mail.chain else None
                if self.trust.is_trusted(peer):
                    return peer, mail
        self._note(why or "its sender is not trusted")
        return None

    def _note(self, why: str) -> None:
        if self._lines.may_write(why, trio.current_time()):
            log.warning("mail.refused", why=why)


def build(node: NodeContext) -> MailService:
    service = MailService(
        node.mesh,
        MailCipher(node.key, network=node.network),
        node.trust,
        urls=lambda: nats_only(node.config.mesh.brokers),
        waiting=node.tasks.outbox.peers,
        find_member=lambda who: node.fleet.find_member(who),
        catch_up=node.revocations.catch_up,
        is_of_fleet=lambda url: bool(node.fleet.broker_login(url)),
        flushed=node.flusher.wait,
    )

    def use(config: Config) -> None:
        node.mesh.tasks.mail.is_used = bool(nats_only(config.mesh.brokers))

    use(node.config)
    node.follow(use)
    node.mail = service
    node.links.brokers.serve(service.serve)
    node.early_runs += [service.poster.run, service.run]
    return service
