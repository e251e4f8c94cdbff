"""Keep the broker's mailboxes and revocations in sync with the fleet's member list.

The member list is the source of truth. The broker is reconciled with it after every change and
reconnect, with retries. The broker can therefore start after the registrar, or lose its data.
"""

import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.features.fleet import mail_quotas
from akshi_mesh.features.fleet.host import FleetHost
from akshi_mesh.features.fleet.messages import PAGE_MAX
from akshi_mesh.features.fleet.registrar import Registrar
from akshi_mesh.features.fleet.registrar_client import own_session
from akshi_mesh.features.fleet.server_config import FOLDER
from akshi_mesh.process.containment import contained
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.circuit import ABSENT, DENIED
from akshi_mesh.transport.errors import BrokerLost, MailRefused
from akshi_mesh.transport.jetstream import API, FLEET_API
from akshi_mesh.transport.revocation_lists import store_list
from identity.keys import Did
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal

log = structlog.get_logger()

PAUSE_FIRST_S: Final = 0.5
PAUSE_MAX_S: Final = 15.0
MAILBOX_S: Final = 3.0  # how long a join waits for its mailbox
ACCOUNT_S: Final = 3.0  # timeout for an account request
_OK: Final = 200
_STATUS_MAX: Final = 599  # JetStream error codes are higher


class BrokerChore:
    """A background job that runs on request, and retries with backoff until it succeeds."""

    def __init__(self, event: str, work: Callable[[], Awaitable[None]]) -> None:
        self.error = ""  # why the last attempt failed
        self.hint = ""  # a suggested fix, if JetStream reported a cause
        self._event = event
        self._work = work
        self._due = Signal()
        self._next_tried = trio.Event()

    def make_due(self) -> None:
        self._due.notify()

    async def wait_for_attempt(self) -> str:
        """Request a new run of the job and wait for it. Return its error, or "" on success."""
        self.make_due()
        await self._next_tried.wait()
        return self.error

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        failures = 0
        while True:
            with trio.move_on_after(backoff.pause_s(failures + 1) if self.error else float("inf")):
                await self._due.wait()
            tried = self._next_tried
            self._next_tried = trio.Event()
            before = self.error
            error = "see this node's log"
            with contained(self._event):
                try:
                    await self._work()
                    error = ""
                except (BrokerLost, MailRefused) as failure:
                    error = str(failure)
                    code = failure.code if isinstance(failure, MailRefused) else 0
                    is_named = code == DENIED or code > _STATUS_MAX
                    self.hint = (is_named and failure.hint) or ""
                    if error != before:
                        log.warning(self._event, why=error)
            self.error = error
            tried.set()
            failures = failures + 1 if error else 0


class RegistrarBroker:
    """Keeps a fleet's accounts, mailboxes and revocation list up to date on its NATS broker.

    If the fleet uses an existing broker (`fleet init --stock`), only the revocation list is stored.
    """

    def __init__(
        self,
        host: FleetHost,
        registrar: Callable[[], Registrar | None],
        sessions: Callable[[], list[BrokerSession]],
    ) -> None:
        self.account = BrokerChore("fleet.account_not_sent", self._send_account)
        self.mailboxes = BrokerChore("fleet.mailboxes_not_made", self._match_mailboxes)
        self.lists = BrokerChore("fleet.list_not_stored", self._store_list)
        self.muted: dict[bytes, int] = {}  # when each member over its mail quota may send again
        self._host = host
        self._any_registrar = registrar
        self._sessions = sessions
        self._connected = Signal()
        self._has_read_account = False
        self._removed_until_ms = 0

    def make_due(self) -> None:
        self.account.make_due()
        self.mailboxes.make_due()
        self.lists.make_due()
        self._connected.notify()

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (problem, suggested fix) for each current problem with the broker."""
        start = f"run nats-server with its configuration file from {self._host.home.path / FOLDER}"
        if error := self.account.error:
            yield f"could not send revocations to the broker: {error}", start
        elif error := self.lists.error:
            hint = self.lists.hint or (start if self._registrar() else "see the nats-server log")
            yield f"could not store the revocation list on the broker: {error}", hint
        if error := self.mailboxes.error:
            yield f"could not create mailboxes: {error}", self.mailboxes.hint or start
        if (registrar := self._registrar()) is not None:
            for row in filter(None, map(registrar.member_list.get, self.muted)):
                if row.state == "member":
                    why = (
                        f"{row.name} filled the broker's mail storage, and cannot send mail for "
                        "an hour"
                    )
                    yield why, "if that node is malicious: akshi-node fleet revoke NODE"

    async def make_mailbox(self, member: bytes) -> None:
        """Create a new member's mailbox, scheduling a retry if that fails."""
        if (registrar := self._registrar()) is None:
            return
        with trio.move_on_after(MAILBOX_S), suppress(BrokerLost, MailRefused):
            replicas = registrar.enrolment.servers
            await jetstream.make_mailbox(
                self._session(registrar), member, replicas=replicas, api=FLEET_API
            )
            return
        self.mailboxes.make_due()

    def _registrar(self) -> Registrar | None:
        found = self._any_registrar()
        return found if found and found.enrolment.servers else None

    def _session(self, registrar: Registrar) -> BrokerSession:
        for session in self._sessions():
            if session.url in registrar.enrolment.contact.brokers:
                return session
        raise BrokerLost("the registrar has no connection to the broker")

    async def _match_mailboxes(self) -> None:
        if (registrar := self._registrar()) is None:
            return
        session = self._session(registrar)
        member_list = registrar.member_list
        began_ms = self._host.now_ms()
        replicas = registrar.enrolment.servers
        await jetstream.make_stream(session, replicas=replicas, api=FLEET_API)
        for state in ("left", "revoked"):
            for row in member_list.ended_since(state, self._removed_until_ms):
                if member_list.get(row.key) == row:  # otherwise it has just rejoined
                    await jetstream.remove_mailbox(session, row.key, api=FLEET_API)
        self._removed_until_ms = began_ms - 1
        info = await jetstream.ask(session, f"{FLEET_API}.STREAM.INFO.{jetstream.STREAM}")
        if info.get("state", {}).get("consumer_count") == member_list.count():
            return
        after = b""
        while rows := member_list.page("", after=after, limit=PAGE_MAX, renewed_after_ms=0):
            for row in rows:
                await jetstream.make_mailbox(session, row.key, replicas=replicas, api=FLEET_API)
            after = rows[-1].key

    async def _store_list(self) -> None:
        registrar = self._any_registrar()
        if registrar is None or not registrar.enrolment.contact.brokers:
            return
        contact = registrar.enrolment.contact
        servers = registrar.enrolment.servers
        newest = self._host.members.revocations(contact.fleet)
        store = partial(store_list, fleet=contact.fleet, signed=newest.raw if newest else b"")
        if servers:
            await store(self._session(registrar), replicas=servers, api=FLEET_API)
        elif newest is not None:
            refusals = []
            for session in self._sessions():
                if session.url not in contact.brokers:
                    continue
                try:
                    await store(session, replicas=1, api=API)
                except MailRefused as refusal:
                    if refusal.code != ABSENT:  # the mail feature reports missing JetStream
                        refusals.append(refusal)
            if refusals:
                raise refusals[0]

    async def enforce_mail_quotas(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Enforce mail quotas whenever this node is a registrar, until cancelled."""
        task_status.started()
        while True:
            await self._connected.wait()
            while (registrar := self._registrar()) is not None:
                with contained("fleet.mail_not_counted"), suppress(BrokerLost, MailRefused):
                    await self._keep_shares(registrar)
                await trio.sleep(mail_quotas.POLL_S)

    async def _keep_shares(self, registrar: Registrar) -> None:
        now_ms = self._host.now_ms()
        session = self._session(registrar)
        for member in [key for key, until_ms in self.muted.items() if until_ms <= now_ms]:
            del self.muted[member]
            self.account.make_due()
        if not await mail_quotas.is_half_full(session):
            return
        login = registrar.accounts.registrar_login()
        access = replace(self._host.access(session.url), login=login, takes_large=True)
        async with own_session(access, self._host.me) as wide:
            filler = await mail_quotas.find_largest_sender(wide, but=self._host.me)
        if filler is not None:
            log.warning("fleet.mail_filled", did=str(Did(filler)))
            if len(self.muted) < mail_quotas.MUTED_MAX:
                self.muted[filler] = now_ms + mail_quotas.MUTED_MS
                await self.account.wait_for_attempt()
            await mail_quotas.purge_mail_from(session, filler)

    async def _send_account(self) -> None:
        """Send the fleet's NATS account JWT to all of its brokers concurrently.

        Return as soon as one broker accepts the JWT, because that broker passes it to the others.
        """
        if (registrar := self._registrar()) is None:
            return
        urls = registrar.enrolment.contact.brokers
        failures = list[BrokerLost]()

        async def send_to(url: BrokerUrl) -> None:
            try:
                await self._send_account_to(registrar, url)
            except BrokerLost as lost:
                failures.append(BrokerLost(f"the broker {url}: {lost}"))
            else:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(send_to, url)
        if len(failures) == len(urls):
            raise failures[0]

    async def _send_account_to(self, registrar: Registrar, url: BrokerUrl) -> None:
        accounts = registrar.accounts
        access = replace(self._host.access(url), login=accounts.registrar_login(of_system=True))
        async with own_session(access, self._host.me) as session:
            now_s = self._host.now_ms() // 1_000
            if not self._has_read_account:
                stored = await _look_up(session, accounts.account_name)
                registrar.follow_broker(accounts.revoked_in(stored))
            revoked = registrar.member_list.revoked_logins(now_s)
            # These two change with a release, and when a site is removed.
            for name, jwt in (
                (accounts.mail_name, accounts.mail_jwt(now_s)),
                (accounts.system_name, accounts.system_jwt(now_s, revoked=revoked)),
            ):
                if not accounts.have_same_settings(await _look_up(session, name), jwt.encode()):
                    await _update(session, jwt)
            await _update(session, accounts.account_jwt(revoked, now_s, muted=self.muted))
        self._has_read_account = True


async def _look_up(session: BrokerSession, account: str) -> bytes:
    subject = f"$SYS.REQ.ACCOUNT.{account}.CLAIMS.LOOKUP"
    return (await session.request(subject, within_s=ACCOUNT_S)).data


async def _update(session: BrokerSession, jwt: str) -> None:
    if len(jwt) > session.payload_bytes_max:
        raise BrokerLost("the revocations exceed the broker's max_payload")
    answer = await session.request("$SYS.REQ.CLAIMS.UPDATE", jwt.encode(), within_s=ACCOUNT_S)
    with suppress(ValueError, LookupError, TypeError, RecursionError):
        if json.loads(answer.data)["data"]["code"] == _OK:
            return
    raise BrokerLost(
        "the fleet account was rejected; is nats-server using the fleet's configuration file?"
    )
