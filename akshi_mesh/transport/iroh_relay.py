"""Open and accept links on one iroh relay, through a helper process.

    node ◀─ sockets ─▶ helper ◀── QUIC, direct or through the relay ──▶ the peer's helper

Each QUIC stream carries the same handshake and records as TCP, so iroh's own authentication is not
relied on. If the helper exits, its links close and it is restarted. Each relay has its own helper,
because an iroh endpoint only listens on one relay.

Spec: docs/spec/iroh.md.
"""

import itertools
import json
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
import trio

from akshi_mesh.transport.authenticator import Authenticator
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost, NoAddressAnswers
from akshi_mesh.transport.iroh_gate import GateVerdict, IrohGate
from akshi_mesh.transport.iroh_library import require_iroh
from akshi_mesh.transport.iroh_offline import dns_fingerprint, explain_offline
from akshi_mesh.transport.iroh_side.frames import FRAME, IrohFrame, OfflineCause, frame
from akshi_mesh.transport.limits import THROUGH, StrangerLogLimit
from identity.keys import SigningKey
from sandbox.errors import JailMissing
from sandbox.formats.hints import RunOn
from sandbox.jail.policy import JailPolicy
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.rate import LoopShare, settle
from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.runtimes.native.side_program import running_side, side_policy

log = structlog.get_logger()

OPEN_S: Final = 8.0  # QUIC handshake timeout; a relay does not report absent peers
DIALS_MAX: Final = 16  # concurrent dials; others wait
STREAMS_MAX: Final = 128  # the process has 256 descriptors
SILENT_S: Final = 60.0  # then the helper is restarted; it sends a heartbeat every 5 to 10 s
OFFLINE_S: Final = 120.0  # an idle helper is replaced after this long without its relay
END_S: Final = 0.5  # time for the helper to close its connections cleanly
PAUSE_FIRST_S: Final = 0.5
PAUSE_MAX_S: Final = 30.0
STABLE_S: Final = 30.0  # the backoff resets after the helper runs this long
QUIC_PORT: Final = 7842  # where a relay with TLS tells an endpoint its public address
_BUFFER_BYTES: Final = 1 << 20  # per stream socket; larger chunks cost the helper less CPU
_AGAIN: Final = (
    "the node restarts it automatically; for alternatives, see docs/howto/connections.md"
)
_NO_JAIL: Final = (
    'to get one, read the line "programs" of: akshi-node doctor; to do without it,'
    ' write minimum = "process" under [sandbox], then: akshi-node restart'
)
_MAIN: Final = "akshi_mesh.transport.iroh_side.main"


@dataclass(frozen=True, slots=True)
class IrohAccess:
    """The settings that a node needs to use iroh relays, which it does through a helper process.

    Attributes:
        key: the node's signing key. Its public key is the node's ID on a relay.
        hidden: paths that must not be visible in the helper process's sandbox (jail).
        is_trusted: returns whether an incoming connection's key is trusted.
        is_expected: returns whether an untrusted key may connect to present a credential.
        needs_jail: False if the owner lets the helper run without a sandbox if none is available.
        token: returns the access token for a relay, or "". Raises BrokerLost.
        is_token_outdated: returns whether a relay's stored token differs from the given one.
            Unlike `token`, it writes no audit record. Raises BrokerLost.
    """

    key: SigningKey
    hidden: Sequence[str]
    is_trusted: Callable[[bytes], bool]
    is_expected: Callable[[bytes], bool]
    needs_jail: bool = True
    token: Callable[[BrokerUrl], str] = lambda _url: ""
    is_token_outdated: Callable[[BrokerUrl, str], bool] = lambda _url, _token: False


class IrohStream(FastSocketStream):
    """The node's end of a socket that the iroh helper forwards over QUIC."""

    def __init__(self, ours: socket.socket, leave: Callable[[], object]) -> None:
        super().__init__(ours)
        self.is_direct = False  # True while the packets bypass the relay
        self.is_open = False
        self.settled = trio.Event()  # set once opening has succeeded or failed
        self._leave = leave

    def close(self) -> None:
        self._leave()
        self.settled.set()
        super().close()


@dataclass(eq=False, repr=False)
class IrohRelay:
    """A connection to one iroh relay. `run` supervises its helper process."""

    url: BrokerUrl
    access: IrohAccess
    authenticator: Authenticator
    accept: Callable[[Connection], Awaitable[None]]  # runs the link for an incoming connection
    start: Callable[[Callable[[], Awaitable[None]]], None]  # starts a task that outlives the helper

    def __post_init__(self) -> None:
        self.tried = trio.Event()  # set when the first connection attempt has finished
        self.error: BrokerLost | None = BrokerLost("not connected yet")  # None while connected
        self.pid: int | None = None  # of the running helper or its launcher
        self.no_jail = ""  # why the helper runs without a jail, if it does
        self._source = f"{THROUGH}{self.url}"
        self._gate = IrohGate(
            is_trusted=self.access.is_trusted, is_expected=self.access.is_expected
        )
        self._scope = trio.CancelScope()
        self._control: socket.socket | None = None
        self._streams: dict[int, IrohStream] = {}
        self._numbers = itertools.count(0, 2)
        self._dials = trio.Semaphore(DIALS_MAX)
        self._lines = StrangerLogLimit()
        self._last_words = b""
        # The token and the DNS settings with which the current helper started.
        self._token = ""
        self._dns = b""
        self._offline_deadline = 0.0

    async def run(self) -> None:
        """Run the helper process, restarting it with backoff, until `stop` is called."""
        backoff = Backoff(PAUSE_FIRST_S, PAUSE_MAX_S, jitter=0.5)
        failures = 0
        with self._scope:
            while True:
                began = trio.current_time()
                try:
                    await trio.to_thread.run_sync(require_iroh)
                    if why := await self._serve():
                        self._fail(why, hint=_AGAIN)
                except BrokerLost as lost:
                    self._fail(str(lost), hint=lost.hint)
                except JailMissing as missing:
                    why = f"the iroh process needs the node key but has no jail: {missing.why}"
                    self._fail(why, hint=_NO_JAIL)
                except OSError as failure:
                    self._fail(f"the iroh process did not start: {failure}", hint=_AGAIN)
                failures = 0 if trio.current_time() - began >= STABLE_S else failures + 1
                await trio.sleep(backoff.pause_s(failures + 1))

    def stop(self) -> None:
        """Stop the helper process, closing all links through it."""
        self.error = BrokerLost(f"this node has stopped using the relay {self.url}")
        self._scope.cancel()
        self.tried.set()

    async def dial(self, peer: bytes) -> Connection:
        """Connect to `peer` through this iroh relay. Raises DialFailed on failure."""
        await self.tried.wait()
        async with self._dials:
            return await self.authenticator.dial(peer, partial(self._open, peer), self._source)

    async def _open(self, peer: bytes) -> IrohStream:
        if self.error is None:
            stream = self._add(IrohFrame.DIAL, next(self._numbers), peer)
            if stream is None:
                raise NoAddressAnswers(f"too many links go through {self.url} already")
            if await _wait_open(stream):
                return stream
        if self.error is not None:
            raise NoAddressAnswers(str(self.error), hint=self.error.hint)
        raise NoAddressAnswers(
            f"the peer is not at the relay {self.url}, or does not trust this node",
            hint=f'{RunOn.OTHER_MACHINE} akshi-node run --detach, with "{self.url}" in [mesh]'
            f" brokers; and: akshi-node trust add {self.access.key.did}",
        )

    # --- the process ------------------------------------------------------------------------------

    async def _serve(self) -> str | None:
        """Start the iroh helper process, and handle its events until it stops.

        Return why it failed, or None if this node stopped it in order to start a new one.
        """
        self._last_words = b""
        self._token = self.access.token(self.url)
        self._dns = await trio.to_thread.run_sync(dns_fingerprint)
        self._offline_deadline = trio.current_time() + OFFLINE_S
        control, theirs = socket.socketpair()
        with control, theirs:
            control.setblocking(False)
            jail = await trio.to_thread.run_sync(_policy, self.access.hidden, theirs.fileno())
            side = running_side(jail, needs_jail=self.access.needs_jail)
            async with side as (program, self.no_jail):
                if self.no_jail:
                    log.warning("iroh.unjailed", url=str(self.url), why=self.no_jail)
                self.pid = program.pid
                self._control = control
                try:
                    with suppress(trio.BrokenResourceError):
                        await program.stdin.send_all(self._settings(theirs.fileno()))
                    theirs.close()
                    return await self._attend(program.stdout, program.stderr)
                finally:
                    self.pid = self._control = None
                    for stream in self._streams.values():  # open links see EOF on their sockets
                        stream.settled.set()
                    self._streams = {}
                    control.close()
                    with trio.move_on_after(END_S, shield=True):
                        await program.wait()

    def _settings(self, control: int) -> bytes:
        """Return the JSON settings to write to the stdin of the iroh process.

        They include the node's private key, which command-line arguments or environment variables
        could leak. `control` is the file descriptor of the helper's control socket.
        """
        settings = {
            "seed": self.access.key.seed.hex(),
            "relay": self.url.origin,
            "quic_port": QUIC_PORT if self.url.has_tls else None,
            "token": self._token or None,
            "control": control,
        }
        return json.dumps(settings).encode() + b"\n"

    async def _attend(
        self, stdout: trio.abc.ReceiveStream, stderr: trio.abc.ReceiveStream
    ) -> str | None:
        share = LoopShare()  # `charged` would also apply to the links started here
        with trio.move_on_after(SILENT_S) as silence:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._drain, stderr)
                data = b""
                async for piece in stdout:
                    silence.deadline = trio.current_time() + SILENT_S
                    data += piece
                    whole = len(data) - len(data) % FRAME.size
                    for kind, number, key in FRAME.iter_unpack(data[:whole]):
                        with share:
                            self._take(kind, number, key)
                        await share.settle()
                        if kind == IrohFrame.OFFLINE and await self._needs_new_helper(number):
                            nursery.cancel_scope.cancel()
                            return None
                    data = data[whole:]
                nursery.cancel_scope.deadline = trio.current_time() + 1  # to collect stderr
        if silence.cancelled_caught:
            return f"the iroh process did not answer for {SILENT_S:g} s"
        last_line = self._last_words.decode(errors="replace").strip().rpartition("\n")[2]
        return (
            f"the iroh process has ended: {last_line}"
            if last_line
            else "the iroh process has ended"
        )

    async def _needs_new_helper(self, cause: int) -> bool:
        """Return whether to restart the iroh subprocess, which is offline because of `cause`.

        A restart also closes direct peer connections, which work without the relay. So while any
        connection is open, the subprocess is only restarted if its token or DNS settings changed.
        """
        if not self._streams and trio.current_time() >= self._offline_deadline:
            return True
        if cause == OfflineCause.REFUSED:
            with suppress(BrokerLost):  # a new helper could not read the token either
                if self.access.is_token_outdated(self.url, self._token):
                    return True
        # Network managers replace resolv.conf by renaming, but the jail's bind mount keeps the old
        # file. The helper would query the previous network's DNS server forever.
        return await trio.to_thread.run_sync(dns_fingerprint) != self._dns

    async def _drain(self, stderr: trio.abc.ReceiveStream) -> None:
        with LoopShare().charged():
            async for piece in stderr:
                self._last_words = (self._last_words + piece)[-300:]
                await settle()

    def _take(self, kind: int, number: int, key: bytes) -> None:
        if kind == IrohFrame.CALL:
            self._called(number, key)
        elif kind == IrohFrame.ONLINE:
            if self.error is not None and self._lines.may_write("up", trio.current_time()):
                log.info("broker.up", url=str(self.url))
            self.error = None
            self._offline_deadline = trio.current_time() + OFFLINE_S
            self.tried.set()
        elif kind == IrohFrame.OFFLINE:
            why, hint = explain_offline(number, self.url, has_token=bool(self._token))
            self._fail(why, hint=hint)
        elif (stream := self._streams.get(number)) is None:
            return  # the node has closed it meanwhile
        elif kind in (IrohFrame.OPEN, IrohFrame.FAILED):
            stream.is_open = kind == IrohFrame.OPEN
            stream.settled.set()
        else:
            stream.is_direct = kind == IrohFrame.DIRECT

    def _fail(self, why: str, *, hint: str | None) -> None:
        self.error = BrokerLost(f"no connection to the relay {self.url}: {why}", hint=hint)
        self.tried.set()
        if self._lines.may_write(why, trio.current_time()):
            log.warning("broker.down", url=str(self.url), why=why, hint=hint)

    # --- streams ----------------------------------------------------------------------------------

    def _called(self, number: int, key: bytes) -> None:
        verdict = self._gate.decide(key, trio.current_time())
        if verdict is GateVerdict.STRANGER:
            self.authenticator.report_untrusted_caller(key, self._source)
        if verdict is GateVerdict.PASS and (stream := self._add(IrohFrame.ANSWER, number, key)):
            self.start(partial(self._admit, stream))
        else:
            self._send(frame(IrohFrame.IGNORE, number))

    async def _admit(self, stream: IrohStream) -> None:
        if await _wait_open(stream) and (
            connection := await self.authenticator.admit(stream, self._source, is_limited=True)
        ):
            await self.accept(connection)

    def _add(self, kind: IrohFrame, number: int, peer: bytes) -> IrohStream | None:
        """Create a socket pair for a stream with `peer`, and pass one end to the iroh subprocess.

        Return the other end, or None on failure. `number` is the stream's ID.
        """
        if len(self._streams) >= STREAMS_MAX or number in self._streams:
            return None
        try:
            ours, theirs = socket.socketpair()
        except OSError:
            return None
        with theirs:
            for end in (ours, theirs):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
            if not self._send(frame(kind, number, peer), theirs.fileno()):
                ours.close()
                return None
        # Bind the current dict: a restarted helper reuses stream numbers, but gets a new dict.
        stream = IrohStream(ours, partial(self._streams.pop, number, None))
        self._streams[number] = stream
        return stream

    def _send(self, data: bytes, *descriptors: int) -> bool:
        """Send a control message to the iroh subprocess. Never blocks; False means failure."""
        if self._control is None:
            return False
        try:  # a message this small is never written partially
            socket.send_fds(self._control, [data], descriptors)
        except OSError:
            return False
        return True


async def _wait_open(stream: IrohStream) -> bool:
    """Return True once the QUIC stream opens. Otherwise close `stream` to abort the attempt."""
    is_open = False
    try:
        with trio.move_on_after(OPEN_S):
            await stream.settled.wait()
        is_open = stream.is_open
    finally:
        if not is_open:
            stream.close()
    return is_open


def _policy(hidden: Sequence[str], control: int) -> JailPolicy:
    jail = side_policy(_MAIN, library="iroh", hidden=hidden)
    return jail._replace(
        env=(*jail.env, ("TOKIO_WORKER_THREADS", "2")),  # the default is one per CPU
        network=True,
        sees_routes=True,
        channels=(control,),
    )
