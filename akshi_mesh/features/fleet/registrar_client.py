"""Send requests to the registrar, through a fleet broker or directly."""

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import trio

from akshi_mesh.api.errors import Denied, PeerSilent
from akshi_mesh.features.fleet.invitation import RegistrarContact
from akshi_mesh.features.fleet.messages import RegistrarAnswer, RegistrarRequest, seal_request
from akshi_mesh.transport.address import Address
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.brokers import load_client
from akshi_mesh.transport.circuit import ABSENT, subject_name
from akshi_mesh.transport.errors import BrokerLost, HandshakeFailed, LoginRefused
from akshi_mesh.transport.wire import LENGTH_BYTES
from identity.keys import SigningKey
from sandbox.formats.hints import RunOn, run_on
from sandbox.pacing.backoff import Backoff

ANSWER_S: Final = 6.0  # per path; the registrar waits for a new mailbox before it responds
STARTING_S: Final = 4.0  # time for a newly started broker or registrar to open its port
PAUSE_FIRST_S: Final = 0.2
PAUSE_MAX_S: Final = 2.0
LOOK_AT_REGISTRAR: Final = (
    f"check that the registrar and its broker are running; {run_on('the registrar')} akshi-node "
    "doctor"
)

Exchange = Callable[[bytes], Awaitable[bytes]]


class NoAnswer(Exception):
    """The registrar did not respond on one network path."""


def subject_of(registrar: bytes, sender: str) -> str:
    """Return the NATS subject on which `sender` sends requests to the fleet's registrar.

    `sender` is the node's name within NATS subjects, or ``*`` to match all nodes.
    """
    return f"akshi.registrar.{subject_name(registrar)}.{sender}"


@asynccontextmanager
async def own_session(access: BrokerAccess, holder: bytes) -> AsyncIterator[BrokerSession]:
    """Open a short-lived NATS session, identified by the public key `holder`. Raises BrokerLost."""
    name = subject_name(holder)
    connect = await load_client()
    async with connect(access, f"akshi.inbox.{name}.none") as connection:
        session = BrokerSession(connection, name)

        async def read() -> None:
            with suppress(BrokerLost):
                while True:
                    for delivery in await connection.receive():
                        session.take(delivery)
            session.end()

        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            try:
                yield session
            except Exception as raised:  # raised again below, outside of an exception group
                failure = raised
            nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def exchange_over_nats(
    session: BrokerSession, registrar: bytes, holder: bytes, message: bytes
) -> bytes:
    """Send `message` to the fleet's registrar over NATS, and return the response.

    `holder` is the public key that `session` is logged in as.
    """
    subject = subject_of(registrar, subject_name(holder))
    answer = await session.request(subject, message, within_s=ANSWER_S)
    if answer.status:
        there = "is not connected to" if answer.status == ABSENT else "did not respond through"
        raise NoAnswer(f"it {there} the broker {session.url}")
    return answer.data


async def exchange_over_tcp(address: Address, message: bytes) -> bytes:
    """Send `message` to the registrar over TCP, and return the response."""
    data = bytearray()
    try:
        with trio.fail_after(ANSWER_S):
            async with await trio.open_tcp_stream(address.host, address.port) as stream:
                await stream.send_all(len(message).to_bytes(LENGTH_BYTES) + message)
                while len(data) < LENGTH_BYTES + int.from_bytes(data[:LENGTH_BYTES]):
                    if not (more := await stream.receive_some()):
                        raise NoAnswer(f"{address} closed the connection")
                    data += more
    except (OSError, UnicodeError, trio.TooSlowError, trio.BrokenResourceError) as failure:
        raise NoAnswer(f"{address} did not respond") from failure
    return bytes(data[LENGTH_BYTES:])


def _takes_no_connection(failure: BaseException) -> bool:
    cause = failure.__cause__
    return isinstance(failure, OSError) or (cause is not None and _takes_no_connection(cause))


@dataclass(frozen=True, slots=True)
class BrokerLogin:
    """Credentials for a fleet's NATS brokers."""

    holder: bytes  # the public key of the node or invitation that they were issued to
    text: str  # the contents of the NATS credentials file


@dataclass(eq=False, repr=False)
class RegistrarClient:
    """Sends a node's requests to the registrar, the node that manages its fleet's membership.

    Attributes:
        logins: broker credentials to try in order, if the user has stored none for that broker.
        sessions: returns the open broker sessions, each with the key that it is logged in as.
    """

    key: SigningKey
    contact: RegistrarContact
    now_ms: Callable[[], int]
    logins: Sequence[BrokerLogin] = ()
    access: Callable[[BrokerUrl], BrokerAccess] = BrokerAccess
    sessions: Callable[[], Sequence[tuple[BrokerSession, bytes]]] = tuple

    async def ask(self, request: RegistrarRequest, *, timeout_s: float = 0.0) -> RegistrarAnswer:
        """Try every path to the registrar, retrying for `timeout_s`. Return the first response.

        If no path even accepts a connection, give up after at most STARTING_S.

        Raises:
            Denied: the registrar refused, or every broker rejected the credentials.
            PeerSilent: the registrar is unreachable.
        """
        began = trio.current_time()
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        tries = 0
        while True:
            failures: list[Exception] = []
            for exchange in self._ways():
                try:
                    return await self.ask_by(exchange, request)
                except (NoAnswer, BrokerLost) as failure:
                    failures.append(failure)
            refusals = [error for error in failures if isinstance(error, LoginRefused)]
            if refusals and len(refusals) == len(self.contact.brokers):
                raise self._refused(refusals[0])
            is_closed = all(map(_takes_no_connection, failures))
            until = began + (min(timeout_s, STARTING_S) if is_closed else timeout_s)
            if (left_s := until - trio.current_time()) <= 0:
                why = (
                    "; ".join(dict.fromkeys(map(str, failures)))
                    or "no address or broker is known for it"
                )
                raise PeerSilent(f"the registrar cannot be reached: {why}", hint=LOOK_AT_REGISTRAR)
            tries += 1
            await trio.sleep(min(left_s, backoff.pause_s(tries)))

    async def ask_by(self, exchange: Exchange, request: RegistrarRequest) -> RegistrarAnswer:
        """Send `request` to the fleet's registrar, using the transport function `exchange`.

        Raises Denied, NoAnswer, or whatever `exchange` raises.
        """
        message, open_answer = seal_request(
            replace(request, at_ms=self.now_ms()),
            self.key,
            self.contact,
            ephemeral=secrets.token_bytes(32),
        )
        try:
            answer = open_answer(await exchange(message))
        except HandshakeFailed as failure:
            raise NoAnswer("the response did not come from the registrar") from failure
        if answer.refusal:
            raise Denied(f"the registrar refused: {answer.refusal}", hint=answer.hint)
        return answer

    def _ways(self) -> list[Exchange]:
        own = {
            session.url: partial(exchange_over_nats, session, self.contact.registrar, holder)
            for session, holder in self.sessions()
            if session.url in self.contact.brokers
        }
        ways: list[Exchange] = list(own.values())
        ways += [partial(self._at_broker, url) for url in self.contact.brokers if url not in own]
        return ways + [partial(exchange_over_tcp, address) for address in self.contact.addresses]

    async def _at_broker(self, url: BrokerUrl, message: bytes) -> bytes:
        try:
            access = self.access(url)
            logins = [] if access.login else [login for login in self.logins if login.text]
            *first, last = logins or [BrokerLogin(self.key.public_key, access.login)]
            for login in first:
                with suppress(LoginRefused):
                    return await self._logged_in(access, login, message)
            return await self._logged_in(access, last, message)
        except BrokerLost as lost:
            raise type(lost)(f"the broker {url}: {lost}", hint=lost.hint) from lost

    async def _logged_in(self, access: BrokerAccess, login: BrokerLogin, message: bytes) -> bytes:
        async with own_session(replace(access, login=login.text), login.holder) as session:
            return await exchange_over_nats(session, self.contact.registrar, login.holder, message)

    def _refused(self, refusal: LoginRefused) -> Denied:
        holders = [login.holder for login in self.logins if login.text]
        if not holders:
            return Denied(str(refusal), hint=refusal.hint or "")
        if holders == [self.key.public_key]:
            why = f"{refusal}: this node was revoked, or has been offline for too long"
            return Denied(why, hint=f"{RunOn.REGISTRAR} akshi-node fleet members --all")
        why = f"{refusal}: the invitation has expired, or was ended or revoked"
        return Denied(why, hint=f"{RunOn.REGISTRAR} akshi-node fleet invites")
