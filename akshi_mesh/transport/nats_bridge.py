"""One connection to a NATS server: nats-py on an asyncio thread, for a caller on trio.

    trio   publish ─▶ outbox ─▶ ┐ thread: nats-py logs in, parses, and pings
           receive ◀─ inbox  ◀─ ┘ over `nats_wire.py`

The bridge never reconnects and keeps nothing for a later connection, since that would hide a loss.
The thread never waits for trio: if the inbox is full, it drops the message. Only a node that has a
broker imports this file.
"""

import asyncio
import base64
import logging
import re
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import trio
from nats.aio.client import DEFAULT_MAX_PAYLOAD_SIZE, PING_PROTO, Client
from nats.errors import StaleConnectionError
from nats.protocol.command import pub_cmd, sub_cmd, unsub_cmd
from nats.protocol.parser import AWAITING_CONTROL_LINE

from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_liveness import LOGIN_S, BrokerLiveness
from akshi_mesh.transport.broker_session import SLOW_S
from akshi_mesh.transport.circuit import DENIED, FRAME_BYTES_MAX, BrokerMessage
from akshi_mesh.transport.errors import BrokerLost, LoginRefused
from akshi_mesh.transport.nats_wire import INFO_S, LINE_BYTES_MAX, LateInfo, NatsWire, WatchedSocket
from identity.keys import SigningKey
from sandbox.formats.plain_text import replace_unprintable
from sandbox.pacing.signal import Signal

CONNECT_S: Final = 10  # for the TCP connect, and again for the broker's first byte
# nats-server allows 2 s for the TLS handshake and for authorization, but its timer starts first.
SERVER_LOGIN_S: Final = 1.5
PING_S: Final = 2  # detects a frozen server within 8 s, unless data is still crossing
PAYLOAD_BYTES_MIN: Final = 512
PAYLOAD_BYTES_MAX: Final = 8 << 20  # the most that NATS recommends; others may send so much
RECEIVE_BUFFER_BYTES: Final = 2 << 20  # a link's widest window; the kernel may grant less
INBOX_BYTES_MAX: Final = 16 << 20
MESSAGE_COST_BYTES: Final = 512  # memory overhead per queued message
BATCH_MAX: Final = 64  # messages per event loop step
_WHY_CHARS_MAX: Final = 200
_LOOK: Final = "check that nats-server is running there, and that this machine can reach it"
_RAISE_TIMEOUTS: Final = (
    f"on a slow link, set `timeout: {LOGIN_S}` in the `tls` and `authorization` blocks of the "
    "nats-server configuration"
)
_SIGNATURE_CHARS: Final = 86  # length of a JWT signature; dashes may follow on the same line
_DENIED_SUBJECT: Final = re.compile(r' to "([^"]+)"')
_OF_MAIL: Final = ("_r_.akshi.", "akshi.inbox.", "$js.")  # links work without these
_STATUS: Final = re.compile(rb"NATS/1\.0 ([0-9]{3})")
_UNFILLED: Final = re.compile(rb"Nats-Pending-Messages: ([0-9]{1,9})")
_VERSION: Final = re.compile(r"[0-9A-Za-z.+-]{1,40}")
_SEED: Final = re.compile(r"SU[A-Z2-7]{56}")

logging.getLogger("nats").addHandler(logging.NullHandler())  # the node reports each failure itself


@asynccontextmanager
async def connect(access: BrokerAccess, subject: str) -> AsyncIterator[NatsBridge]:
    """Log in to a broker and subscribe to `subject` for the duration of the block.

    Raises:
        BrokerLost: the broker is unreachable, or rejected the credentials.
    """
    try:
        bridge = await _started(access, subject, info_s=INFO_S)
    except LateInfo:
        bridge = await _started(access, subject, info_s=None)
    try:
        yield bridge
    finally:
        await bridge.stop()


async def _started(access: BrokerAccess, subject: str, *, info_s: float | None) -> NatsBridge:
    bridge = NatsBridge(access, subject, info_s=info_s)
    connected = await _open_socket(access)
    try:
        await bridge.start(connected)
    except BaseException:
        await bridge.stop()
        raise
    return bridge


async def _open_socket(access: BrokerAccess) -> WatchedSocket:
    first = access.proxy or access.url.address
    who = "the proxy: " if access.proxy else ""
    try:
        with trio.fail_after(CONNECT_S):
            connected = (await trio.open_tcp_stream(first.host, first.port)).socket
            if not access.is_slow:
                return WatchedSocket(fileno=connected.detach())
            # If our first window is large, the server's kernel accepts a whole message at once, so
            # its write deadline does not run out. That takes a buffer size set before connecting,
            # which disables autotuning, and is therefore only for slow links.
            with connected, trio.socket.socket(connected.family) as wide:
                wide.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
                wide.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                await wide.connect(connected.getpeername())
                return WatchedSocket(fileno=wide.detach())
    except trio.TooSlowError as failure:
        raise BrokerLost(f"{who}no answer within {CONNECT_S} s", hint=_LOOK) from failure
    except (OSError, UnicodeError) as failure:
        why = "no such host" if isinstance(failure, socket.gaierror) else "could not connect"
        raise BrokerLost(who + why, hint=_LOOK) from failure


class NatsBridge:
    """A NATS connection for trio code, backed by an asyncio client in a separate thread.

    Call its public methods only from trio.
    """

    def __init__(self, access: BrokerAccess, subject: str, *, info_s: float | None) -> None:
        self.url = access.url
        self.payload_bytes_max = 0  # known after the login
        self.refusal = self.version = ""
        self._info_s = info_s
        self._access = access
        self._subject = subject
        self._trio = trio.lowlevel.current_trio_token()
        self._event = Signal()
        self._lost: BrokerLost | None = None
        self._inbox: deque[BrokerMessage] = deque()
        self._put_bytes = self._taken_bytes = 0  # each thread writes one of them
        self._outbox: deque[bytes] = deque()
        self._is_trio_called = self._is_thread_called = False
        self._liveness = BrokerLiveness(time.monotonic())  # only the thread changes it

    @property
    def lag_s(self) -> float:
        return max(0.0, time.monotonic() - self._liveness.confirmed_at - PING_S)

    async def start(self, connected: WatchedSocket) -> None:
        """Start the thread, and return once the subscription is active. Raises BrokerLost."""
        self._connected_at = time.monotonic()  # on a busy machine, the thread starts much later
        self._loop = asyncio.new_event_loop()
        self._task = self._loop.create_task(self._serve(connected))
        threading.Thread(target=self._run, args=(connected,), name="broker", daemon=True).start()
        while not self.payload_bytes_max:
            await self._wait_event()

    async def stop(self) -> None:
        """Send what is queued, close the connection, and end the thread."""
        self._call_thread(self._task.cancel)
        with trio.move_on_after(1, shield=True), suppress(BrokerLost):
            while True:
                await self._wait_event()

    def publish(self, subject: str, data: bytes, reply: str = "") -> None:
        """Queue a message. It is silently dropped if the connection is lost."""
        self._queue(pub_cmd(subject, reply, data))

    def subscribe(self, number: int, subject: str, queue: str = "") -> None:
        self._queue(sub_cmd(subject, queue, number))

    def unsubscribe(self, number: int) -> None:
        self._queue(unsub_cmd(number, 0))

    def _queue(self, command: bytes) -> None:
        if self._lost is None:
            self._outbox.append(command)
            if not self._is_thread_called:
                self._is_thread_called = True
                self._call_thread(self._send)

    async def receive(self) -> list[BrokerMessage]:
        """Wait for messages, and return the next batch. Raises BrokerLost."""
        if self._inbox:
            await trio.lowlevel.checkpoint()
        while not self._inbox:
            await self._wait_event()
        batch = [self._inbox.popleft() for _ in range(min(len(self._inbox), BATCH_MAX))]
        self._taken_bytes += sum(map(_cost_bytes, batch))
        return batch

    async def _wait_event(self) -> None:
        if self._lost is not None:
            raise self._lost
        await self._event.watch().wait()

    def _wake(self) -> None:
        self._is_trio_called = False
        self._event.notify()

    def _call_thread(self, function: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # its loop has ended
            self._loop.call_soon_threadsafe(function)

    # --- in the thread ----------------------------------------------------------------------------

    def _run(self, connected: socket.socket) -> None:
        lost = BrokerLost("the broker closed the connection", hint=_LOOK)
        try:
            with connected, asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.get_loop().run_until_complete(self._task)
        except (Exception, asyncio.CancelledError) as failure:
            # A broker can make nats-py raise anything.
            lost = _explained(failure, self._access)
        finally:
            lost.was_slow = self._liveness.delay_s > SLOW_S
            self._lost = lost
            self._call_trio()

    async def _serve(self, connected: WatchedSocket) -> None:
        self._wire = wire = await NatsWire.over(connected)
        client = _Client(wire, self._put, self._liveness, self._access)
        try:
            await self._open(client)
            self.version = client.version
            self.payload_bytes_max = client.payload_bytes_max
            self._call_trio()
            await client.wait_lost()
        finally:
            wire.close()
            await wire.wait_closed()

    async def _open(self, client: _Client) -> None:
        """Complete the handshakes and the login, and explain a timeout on either side."""

        def end_if_silent() -> None:
            if not self._wire.socket.read_at:
                timeout.reschedule(0)

        timer = self._loop.call_later(CONNECT_S, end_if_silent)
        try:
            async with asyncio.timeout(LOGIN_S) as timeout:
                await self._wire.open(self._access, info_s=self._info_s)
                await self._log_in(client)
        except TimeoutError as failure:
            if not self._wire.socket.read_at:
                raise
            raise BrokerLost(f"the login took more than {LOGIN_S} s", hint=_LOOK) from failure
        except (OSError, EOFError) as failure:
            # nats-server gives no reason when a handshake times out.
            is_early = time.monotonic() - self._connected_at < SERVER_LOGIN_S
            if is_early or isinstance(failure, ssl.SSLCertVerificationError):
                raise
            kind = "TLS handshake" if self.url.has_tls else "authorization"
            why = f"the broker closed the connection, probably because of its {kind} timeout"
            raise BrokerLost(why, hint=_RAISE_TIMEOUTS) from failure
        finally:
            timer.cancel()

    async def _log_in(self, client: _Client) -> None:
        url = self._access.url
        await client.connect(
            f"nats://{url.address}",
            allow_reconnect=False,
            connect_timeout=LOGIN_S,
            error_cb=self._note_error,
            tls=self._access.tls() if url.has_tls else None,
            **_login_options(self._access.login),
        )
        await client.subscribe(self._subject)
        await asyncio.sleep(0)  # nats-py's flusher writes SUB; `flush` would write its PING first
        await client.flush(LOGIN_S)  # the account's max_payload arrives before the PONG
        if client.payload_bytes_max < PAYLOAD_BYTES_MIN:
            raise BrokerLost(
                f"the broker's max_payload is below {PAYLOAD_BYTES_MIN}",
                hint="raise it in the nats-server configuration",
            )

    async def _note_error(self, error: Exception) -> None:
        if "permissions violation" not in str(error):  # only this error keeps the connection open
            return
        subject = found[1] if (found := _DENIED_SUBJECT.search(str(error))) else ""
        if not subject.startswith(_OF_MAIL):
            self.refusal = _text(error)
        self._put(BrokerMessage(subject, b"", DENIED, subscription=0))

    def _put(self, delivery: BrokerMessage) -> None:
        if self._put_bytes - self._taken_bytes < INBOX_BYTES_MAX:
            self._put_bytes += _cost_bytes(delivery)
            self._inbox.append(delivery)
            if not self._is_trio_called:
                self._call_trio()

    def _call_trio(self) -> None:
        self._is_trio_called = True
        with suppress(trio.RunFinishedError):
            self._trio.run_sync_soon(self._wake)

    def _send(self) -> None:
        self._is_thread_called = False
        if count := len(self._outbox):
            self._wire.writelines([self._outbox.popleft() for _ in range(count)])


class _Client(Client):
    """A nats-py client that runs over an existing connection and passes each message to `put`.

    It never connects to other servers that the broker advertises.
    """

    def __init__(
        self,
        wire: NatsWire,
        put: Callable[[BrokerMessage], None],
        liveness: BrokerLiveness,
        access: BrokerAccess,
    ) -> None:
        super().__init__()
        self.version = ""
        self.payload_bytes_max = DEFAULT_MAX_PAYLOAD_SIZE
        self._message_bytes_max = PAYLOAD_BYTES_MAX if access.takes_large else FRAME_BYTES_MAX
        self._is_metered = access.is_metered
        self._wire = wire
        self._put = put
        self._liveness = liveness
        wire.check = self._check_buffer

    async def wait_lost(self) -> None:
        """Wait until nats-py stops reading, and raise its reason if it has one."""
        assert self._reading_task is not None, "it is connected"
        await asyncio.wait([self._reading_task])
        if self.last_error is not None:
            raise self.last_error

    def _check_buffer(self) -> None:
        is_line = self._ps.state == AWAITING_CONTROL_LINE
        size = len(self._ps.buf) if is_line else self._ps.needed
        if size > (LINE_BYTES_MAX if is_line else PAYLOAD_BYTES_MAX):
            raise ConnectionAbortedError("the broker sent a message that is too long")

    async def _ping_interval(self) -> None:
        """Ping like nats-py, which would count a ping behind slow data as unanswered."""
        while not self.is_closed:
            await asyncio.sleep(PING_S)
            now = time.monotonic()
            if self._liveness.is_stale(now, read_at=self._wire.socket.read_at):
                await self._process_op_err(StaleConnectionError())
                return
            written_bytes = self._wire.written_bytes
            if self._is_metered() and self._liveness.skip_if_idle(now, written_bytes=written_bytes):
                continue
            if self._liveness.may_ping(now):
                self._liveness.pinged(now, written_bytes=written_bytes)
                self._wire.write(PING_PROTO)

    async def _process_pong(self) -> None:
        if self._pongs:  # the login's `flush`
            await super()._process_pong()
        else:
            self._liveness.ponged(time.monotonic())

    async def _connect_to_server(self, _server: Any) -> None:
        self._transport = self._wire
        self._transport_encrypted = self._wire.is_encrypted

    async def _process_info(self, info: dict[str, Any], *_args: Any, **_options: Any) -> None:
        """Record the server's version and payload limit, ignoring advertised cluster members."""
        if isinstance(version := info.get("version"), str) and _VERSION.fullmatch(version):
            self.version = version
        limit = info.get("max_payload", self.payload_bytes_max)
        self.payload_bytes_max = limit if isinstance(limit, int) else 0

    async def _process_msg(
        self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes
    ) -> None:
        if len(data) <= self._message_bytes_max:
            status = int(found[1]) if headers and (found := _STATUS.match(headers)) else 0
            unfilled = int(found[1]) if status and (found := _UNFILLED.search(headers)) else None
            to = subject.decode("latin-1")
            back = reply.decode("latin-1")
            self._put(BrokerMessage(to, data, status, back, sid, unfilled))


def _cost_bytes(delivery: BrokerMessage) -> int:
    return MESSAGE_COST_BYTES + len(delivery.subject) + len(delivery.reply) + len(delivery.data)


def _login_options(login: str) -> dict[str, Any]:
    """Return the options of nats-py for a credentials file, ``USER:PASSWORD`` or a token."""
    _, is_file, rest = login.partition("BEGIN NATS USER JWT")
    if is_file and (seed := _SEED.search(rest.partition("USER NKEY SEED")[2])):
        *signed, signature = rest.lstrip("- \r\n").split(".", 2)
        jwt = ".".join((*signed, signature[:_SIGNATURE_CHARS]))
        # Never the node's key: the broker chooses the text that is signed.
        key = SigningKey(base64.b32decode(seed[0] + "======")[2:34])
        return {
            "user_jwt_cb": jwt.encode,
            "signature_cb": lambda nonce: base64.b64encode(key.sign(nonce.encode())),
        }
    user, has_password, password = login.partition(":")
    return {"user": user, "password": password} if has_password else {"token": login or None}


def _explained(failure: BaseException, access: BrokerAccess) -> BrokerLost:
    if isinstance(failure, BrokerLost):
        return failure
    if isinstance(failure, ssl.SSLCertVerificationError):
        hint = "if a private CA signed it, start the node with SSL_CERT_FILE=ca.pem"
        return BrokerLost(f"its certificate is not valid: {failure.verify_message}", hint=hint)
    if isinstance(failure, TimeoutError):
        hint = _LOOK if access.url.has_tls else f"{_LOOK}; if that port begins with TLS, use tls://"
        return BrokerLost(f"no answer within {CONNECT_S} s", hint=hint)
    why = _text(failure)
    if re.search("authorization|authentication(?! timeout)", why, re.IGNORECASE):
        hint = f"akshi-node secrets set broker --agent broker --endpoint {access.url.origin}"
        why = (
            "the broker rejected the credentials"
            if access.login
            else "the broker requires credentials"
        )
        return LoginRefused(why, hint=access.hint or hint)
    is_late = "authentication timeout" in why.lower()
    return BrokerLost(why, hint=_RAISE_TIMEOUTS if is_late else _LOOK)


def _text(failure: BaseException) -> str:
    """Sanitize and shorten an error message, which may contain text from the broker."""
    text = str(failure).removeprefix("nats: ")[:_WHY_CHARS_MAX]
    return replace_unprintable(text, "") or type(failure).__name__
