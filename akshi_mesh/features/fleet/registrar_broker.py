"""Keep the fleet's own broker in step with the roll: a mailbox for each member, and revocations.

The roll is the truth. After each change and each new connection, the broker is brought up to it,
and a failure is tried again. So the broker may start later than the registrar, or lose its files.
"""

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.features.fleet.host import FleetHost
from akshi_mesh.features.fleet.messages import PAGE_MAX
from akshi_mesh.features.fleet.registrar import Registrar
from akshi_mesh.features.fleet.registrar_client import own_session
from akshi_mesh.process.containment import contained
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost, MailRefused
from akshi_mesh.transport.jetstream import FLEET_API
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal

log = structlog.get_logger()

PAUSE_FIRST_S: Final = 0.5
PAUSE_MAX_S: Final = 15.0
MAILBOX_S: Final = 3.0  # for which a join waits for its mailbox
ACCOUNT_S: Final = 3.0  # for a server to answer about the account
_OK: Final = 200


class BrokerChore:
    """Work that is done whenever it is due, and again until it succeeds.

    Attributes:
        trouble: why the last attempt has failed; empty if it has not.
    """

    def __init__(self, event: str, work: Callable[[], Awaitable[None]]) -> None:
        self.trouble = ""
        self._event = event
        self._work = work
        self._due = Signal()
        self._next_tried = trio.Event()

    def make_due(self) -> None:
        self._due.notify()

    async def wait_tried(self) -> str:
        """Wait for an attempt that begins after this call, and return `trouble`."""
        self.make_due()
        await self._next_tried.wait()
        return self.trouble

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        task_status.started()
        backoff, failures = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S), 0
        while True:
            with trio.move_on_after(
                backoff.pause_s(failures + 1) if self.trouble else float("inf")
            ):
                await self._due.wait()
            tried, self._next_tried = self._next_tried, trio.Event()
            before, trouble = self.trouble, "see the log of this node"
            with contained(self._event):
                try:
                    await self._work()
                    trouble = ""
                except (BrokerLost, MailRefused) as failure:
                    trouble = str(failure)
                    if trouble != before:
                        log.warning(self._event, why=trouble)
            self.trouble = trouble
            tried.set()
            failures = failures + 1 if trouble else 0


class RegistrarBroker:
    """The registrar's work at the broker. It does nothing unless the broker is the fleet's own."""

    def __init__(
        self,
        host: FleetHost,
        registrar: Callable[[], Registrar | None],
        sessions: Callable[[], list[BrokerSession]],
    ) -> None:
        self.account = BrokerChore("fleet.account_not_sent", self._send_account)
        self.mailboxes = BrokerChore("fleet.mailboxes_not_made", self._match_mailboxes)
        self._host = host
        self._any_registrar = registrar
        self._sessions = sessions
        self._has_read_account = False
        self._removed_until_ms = 0

    def make_due(self) -> None:
        self.account.make_due()
        self.mailboxes.make_due()

    async def make_mailbox(self, member: bytes) -> None:
        """Make the mailbox of a new member now, or else later."""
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
        session, roll, began_ms = self._session(registrar), registrar.roll, self._host.now_ms()
        replicas = registrar.enrolment.servers
        await jetstream.make_stream(session, replicas=replicas, api=FLEET_API)
        for state in ("left", "revoked"):
            for row in roll.ended_since(state, self._removed_until_ms):
                if roll.get(row.key) == row:  # else it has joined again
                    await jetstream.remove_mailbox(session, row.key, api=FLEET_API)
        self._removed_until_ms = began_ms - 1
        info = await jetstream.ask(session, f"{FLEET_API}.STREAM.INFO.{jetstream.STREAM}")
        if info.get("state", {}).get("consumer_count") == roll.count():
            return
        after = b""
        while rows := roll.page("", after=after, limit=PAGE_MAX, renewed_after_ms=0):
            for row in rows:
                await jetstream.make_mailbox(session, row.key, replicas=replicas, api=FLEET_API)
            after = rows[-1].key

    async def _send_account(self) -> None:
        """Send the account to the first server that takes it; that one tells the others."""
        if (registrar := self._registrar()) is None:
            return
        urls, failures = registrar.enrolment.contact.brokers, list[BrokerLost]()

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
            if not self._has_read_account:
                subject = f"$SYS.REQ.ACCOUNT.{accounts.account_name}.CLAIMS.LOOKUP"
                stored = await session.request(subject, within_s=ACCOUNT_S)
                registrar.follow_broker(accounts.revoked_in(stored.data))
            now_s = self._host.now_ms() // 1_000
            jwt = accounts.account_jwt(registrar.roll.revoked_logins(now_s), now_s).encode()
            if len(jwt) > session.payload_bytes_max:
                raise BrokerLost("the revocations exceed its max_payload")
            answer = await session.request("$SYS.REQ.CLAIMS.UPDATE", jwt, within_s=ACCOUNT_S)
        with suppress(ValueError, LookupError, TypeError, RecursionError):
            if json.loads(answer.data)["data"]["code"] == _OK:
                self._has_read_account = True
                return
        raise BrokerLost("it does not take the fleet's account; is it run with the fleet's file?")
