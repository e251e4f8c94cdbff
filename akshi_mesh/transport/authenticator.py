"""Authenticate both ends of a stream with the Noise handshake.

    dial    message 1 →     message 2 ←     first record →          ready to send
    admit   message 1 ←     message 2 →     first record ←          ready, the link is live
                  └─ an untrusted caller gets no response

An untrusted caller receives zero bytes. Its DID is logged, along with the command to trust it.
During a flood, the node skips both the log line and the Diffie-Hellman operation that reveals the
DID. A replayed message 1 gets a message 2 in response, but changes nothing.

Handshake timestamps increase strictly, per peer and direction. The table stores the last timestamp
sent to each peer and the highest one accepted from it. Both are written before use, so a replayed
message 1 is refused even after a crash.
"""

import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from akshi_mesh.transport.base import (
    REGISTRAR_PREFIX,
    Connection,
    GrantExchange,
    InvitationExchange,
    LinkSink,
    MemberExchange,
    Messages,
    NoInvitations,
    NoMembers,
    TimestampStore,
)
from akshi_mesh.transport.errors import (
    BUG,
    CallerRefused,
    DialFailed,
    HandshakeFailed,
    MalformedRecord,
    NoAddressAnswers,
    NotReached,
    StaleTimestamp,
    Stranger,
    Unanswered,
    key_shared,
)
from akshi_mesh.transport.handshake import (
    MESSAGE_1_BYTES_MAX,
    MESSAGE_2_BYTES_MAX,
    TIMESTAMP_AHEAD_MAX,
    TIMESTAMP_MAX,
    VERSIONS,
    Card,
    Initiation,
    Initiator,
    Keys,
    Reason,
    Refusal,
    Responder,
    common_version,
)
from akshi_mesh.transport.limits import (
    NAMED_PER_MINUTE_MAX,
    GrantCheckLimit,
    HalfOpen,
    StrangerLogLimit,
    site_of,
    source_of,
)
from akshi_mesh.transport.wire import LENGTH_BYTES, READY, RecordReader, RecordWriter, pack
from identity.keys import Did, SigningKey
from sandbox.formats.hints import RunOn
from sandbox.pacing.rate import LoopShare
from sync.errors import StorageUnavailable
from sync.hook import Hook
from sync.storage.database import Database

INITIATION_S: Final = 1.0  # the time limit for message 1
ANSWER_S: Final = 5.0  # the time limit for message 2, and for the first record after it
_CHUNK_BYTES: Final = 4_096
_NO_TICKET: Final = 0  # for callers that are exempt from the half-open limit
SCHEMA = """
CREATE TABLE IF NOT EXISTS stamps (
    peer BLOB PRIMARY KEY,
    sent INTEGER NOT NULL DEFAULT 0,
    accepted INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID
"""
log = structlog.get_logger()


class _ForRegistrar(Exception):
    """An incoming connection sent a request to the fleet's membership service, not a handshake."""

    def __init__(self, message: bytes) -> None:
        self.message = message


async def _no_registrar(_request: bytes) -> None:
    """Ignore a request to the fleet's membership service, until a handler is set."""


@dataclass(eq=False, repr=False, kw_only=True)
class Authenticator:
    """Turns streams into authenticated connections.

    Attributes:
        invitations: returns the object that checks invitations from untrusted nodes. By default, no
            invitation is accepted.
        members: returns the object that presents and checks fleet memberships. By default, no
            membership is accepted.
        ask_registrar: handles a request to the fleet's registrar, which arrives instead of the
            usual first handshake message. Returns the response, or None.
        on_stranger: called with the key and the source of an untrusted caller, at a limited rate.
        former_devices: returns {key: name} for the owner's devices that are no longer trusted.
        is_owed_farewell: returns True if an untrusted key may complete the handshake, only to
            receive last messages (`farewell.py`).
        farewell: returns those messages.
        shut: while it is set, nobody is admitted or dialed. It has the reason, and a hint.
    """

    key: SigningKey
    network: str  # handshakes with nodes of other networks fail
    timestamps: TimestampStore
    grants: GrantExchange
    sink: LinkSink  # notified about refused callers
    is_trusted: Callable[[bytes], bool]
    refusal: Callable[[Initiation], Refusal | None]  # returns why to refuse a trusted caller
    wall_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self.invitations: Hook[[], InvitationExchange] = Hook(NoInvitations)
        self.members: Hook[[], MemberExchange] = Hook(NoMembers)
        self.ask_registrar: Hook[[bytes], Awaitable[bytes | None]] = Hook(_no_registrar)
        self.on_stranger: Hook[[bytes, str], None] = Hook(lambda _peer, _source: None)
        self.former_devices: Hook[[], Mapping[bytes, str]] = Hook(dict)
        self.is_owed_farewell: Hook[[bytes], bool] = Hook(lambda _peer: False)
        self.farewell: Hook[[bytes], Messages] = Hook(lambda _peer: [])
        self.shut: tuple[str, str] | None = None
        self._looks = GrantCheckLimit()
        self._half_open = HalfOpen()
        # Each has its own limit, so that a flood of one kind does not hide the others.
        self._named = StrangerLogLimit(lines_max=NAMED_PER_MINUTE_MAX)
        self._lines = StrangerLogLimit()
        self._lines_of_noise = StrangerLogLimit()
        self._lines_of_peers = StrangerLogLimit()
        self._scopes: dict[int, trio.CancelScope] = {}
        self._share: LoopShare | None = None  # the share of the loop for all callers together

    # --- outgoing ---------------------------------------------------------------------------------

    async def dial(
        self, peer: bytes, connect: Callable[[], Awaitable[trio.abc.Stream]], address: str
    ) -> Connection:
        """Open a stream with `connect`, and return an authenticated connection to `peer`.

        `address` is the peer's address, for use in error messages and status output.

        Raises:
            NoAddressAnswers: no answer in time; also raised by `connect`.
            DialFailed: the peer refuses, or another node answers.
        """
        try:
            return await self._dial(peer, connect, address, above=0)
        except StaleTimestamp as stale:
            # This node's clock was set back, or its timestamps were lost. The peer's claim is
            # authenticated, but it may still be a lie.
            ahead = stale.highest - self.wall_ms() * 1_000
            if ahead > TIMESTAMP_AHEAD_MAX:  # our timestamps could never be lowered again
                days = ahead // TIMESTAMP_AHEAD_MAX
                raise DialFailed(
                    f"the peer has seen a timestamp from this node that is {days} days ahead "
                    "of our clock",
                    hint="compare `date` on both machines;"
                    " if both are right, let the other node dial this one",
                ) from stale
            return await self._dial(peer, connect, address, above=stale.highest)

    async def _dial(
        self,
        peer: bytes,
        connect: Callable[[], Awaitable[trio.abc.Stream]],
        address: str,
        *,
        above: int,
    ) -> Connection:
        stream = connection = None
        try:
            stream = await connect()
            connection = await self._introduce(stream, peer, address, above)
        except (HandshakeFailed, MalformedRecord) as failure:
            raise NotReached(f"something other than {Did(peer)} answered at {address}") from failure
        except DialFailed:
            raise
        except Exception as bug:
            self.sink.report_link_bug(peer, bug)
            raise NotReached(BUG) from bug
        finally:
            if stream is not None and connection is None:
                await trio.aclose_forcefully(stream)
        return connection

    async def _introduce(
        self, stream: trio.abc.Stream, peer: bytes, address: str, above: int
    ) -> Connection:
        """Perform the handshake on an outgoing `stream`, and return the authenticated connection.

        The handshake's anti-replay timestamp will be greater than `above`.
        """
        now_ms = self.wall_ms()
        buffer = bytearray()
        timestamp = self.timestamps.next_timestamp(peer, above=above)
        dialling = Initiator(
            key=self.key,
            peer=peer,
            network=self.network,
            ephemeral_secret=secrets.token_bytes(32),
        )
        shown = self.grants.chain_for(peer)
        secret = self.invitations().secret_for(peer)
        # Message 1 has a single field for either a grant or a membership card.
        has_card = not shown and not secret and self.members().exchanges_membership_with(peer)
        if has_card:
            shown = Card(self.members().own_chain()).encode()
        try:
            with trio.fail_after(ANSWER_S):
                await _send_message(stream, dialling.initiate(timestamp, shown, secret))
                message = await _receive_message(stream, buffer, bytes_max=MESSAGE_2_BYTES_MAX)
        except trio.TooSlowError as failure:
            raise NoAddressAnswers(f"no answer within {ANSWER_S:.0f} s") from failure
        if message is None:  # a node that does not trust the caller closes without an answer
            command = f"akshi-node trust add {self.key.did}"
            raise Unanswered(
                "no answer: it may not trust this node, or be in a network other than"
                f" {self.network!r}",
                hint=f"{RunOn.OTHER_MACHINE} {command}",
            )
        keys = dialling.settle(message, now_ms)
        if self.members().has_fleets and not secret:
            # A fleet member may be dialed before it is trusted, so it must prove its membership
            # now.
            self._check_listener(peer, keys.chain)
        writer, reader = _halves(keys)
        try:
            await stream.send_all(writer.seal(pack(READY, b""), trio.current_time()))
        except trio.BrokenResourceError as failure:
            raise HandshakeFailed(
                "the connection broke after message 2 of the handshake"
            ) from failure
        return Connection(peer, address, stream, writer, reader, reader.feed(bytes(buffer)))

    def _check_listener(self, peer: bytes, chain: bytes) -> None:
        """Raise DialFailed unless the dialed peer is trusted.

        The fleet membership `chain` that it presented is stored first, since that may make it
        trusted.
        """
        why = self.members().take(peer, chain) if chain else "it presented no membership"
        if not self.is_trusted(peer):
            did = Did(peer)
            raise DialFailed(f"not trusted: {did}: {why}", hint=f"akshi-node trust add {did}")

    # --- incoming ---------------------------------------------------------------------------------

    async def admit(
        self, stream: trio.abc.Stream, source: str, *, is_limited: bool = False
    ) -> Connection | None:
        """Authenticate the incoming connection `stream`. Return it, or None if it is refused.

        `source` is the remote IP address, or ``through DID`` for a relayed connection. On refusal,
        `stream` is closed and the reason is logged.

        `is_limited` means that the source already limits the number and rate of its connections. In
        that case, a node that belongs to or trusts a fleet skips its own limit on pending
        handshakes, because many members may connect through one source at once.
        """
        if self.shut is not None:
            await trio.aclose_forcefully(stream)
            return None
        if is_limited and self.members().has_fleets:
            return await self._admit_or_close(stream, source, _NO_TICKET)
        admitted = self._half_open.arrive(source_of(source), trio.current_time())
        if isinstance(admitted, str):
            self._note("link.crowded", name=source, source=source, why=admitted)
            await trio.aclose_forcefully(stream)
            return None
        if admitted.dropped is not None:
            self._scopes[admitted.dropped].cancel()
        with trio.CancelScope() as scope:
            self._scopes[admitted.ticket] = scope
            return await self._admit_or_close(stream, source, admitted.ticket)
        return None

    async def _admit_or_close(
        self, stream: trio.abc.Stream, source: str, ticket: int
    ) -> Connection | None:
        connection = None
        try:
            connection = await self._admit(stream, source, ticket)
        except _ForRegistrar as request:
            await self._answer_request(stream, request.message)
        except Exception as bug:
            self.sink.report_link_bug(None, bug)
        finally:
            self._scopes.pop(ticket, None)
            self._half_open.leave(ticket)
            if connection is None:
                await trio.aclose_forcefully(stream)
        return connection

    def _may_connect(self, key: bytes) -> bool:
        return self.is_trusted(key) or self.is_owed_farewell(key)

    def _may_look(self, source: str, ticket: int) -> bool:
        return ticket == _NO_TICKET or self._looks.may_look(source_of(source), trio.current_time())

    async def _admit(self, stream: trio.abc.Stream, source: str, ticket: int) -> Connection | None:
        is_named = False
        why_not = ""

        def asks_name(static: bytes) -> bool:
            nonlocal is_named
            is_named = self._may_name(static, source)
            return is_named

        def is_granted(key: bytes, chain: bytes) -> bool:
            nonlocal why_not
            if card := Card.in_place_of(chain):
                why = (
                    self.members().why_not(key, card.chain)
                    if card.chain
                    else "it is not a fleet member"
                )
            else:
                why = self.grants.why_not(key, chain)
            why_not = why or ""
            return not why_not

        def is_invited(key: bytes, invitation: bytes) -> bool:
            nonlocal why_not
            why_not = self.invitations().why_not(key, invitation) or ""
            return not why_not

        def read(answering: Responder, message: bytes) -> Initiation:
            return answering.read(
                message,
                is_trusted=self._may_connect,
                asks_name=asks_name,
                asks_grant=lambda: self._may_look(source, ticket),
                is_granted=is_granted,
                is_invited=is_invited,
            )

        self._share = share = self._share or LoopShare()
        await share.settle()
        try:
            with share.charged():
                initiation, connection = await self._answer(stream, source, ticket, read)
        except Stranger as stranger:
            self._note_stranger(stranger.claimed, source, why_not, is_named=is_named)
        except CallerRefused as refused:
            why = str(refused)
            if self._lines_of_peers.may_write(f"{refused.peer.hex()} {why}", trio.current_time()):
                self.sink.note("link.refused", did=str(Did(refused.peer)), source=source, why=why)
        except (HandshakeFailed, MalformedRecord) as failure:
            self._note("link.garbled", name=source, source=source, why=str(failure))
        else:
            # Only store credentials after the first record, which a replay cannot produce.
            self._take_shown(connection.peer, initiation.grant)
            if initiation.proof:
                self.invitations().take(connection.peer, initiation.invitation)
            # The caller is authenticated and present. Check again, since trust may have changed
            # since message 1.
            if self._may_connect(connection.peer) and self.timestamps.accept(
                connection.peer, initiation.timestamp
            ):
                return connection
        return None

    async def _answer_request(self, stream: trio.abc.Stream, request: bytes) -> None:
        with trio.move_on_after(ANSWER_S):
            if answer := await self.ask_registrar(request):
                await _send_message(stream, answer)

    def _take_shown(self, peer: bytes, shown: bytes) -> None:
        if card := Card.in_place_of(shown):
            if card.chain:
                self.members().take(peer, card.chain)
        elif shown:
            self.grants.take(peer, shown)

    async def _answer(
        self,
        stream: trio.abc.Stream,
        source: str,
        ticket: int,
        read: Callable[[Responder, bytes], Initiation],
    ) -> tuple[Initiation, Connection]:
        """Perform the handshake on an incoming `stream`, and return (first message, connection).

        `read` decrypts and checks the first message, and `ticket` identifies the pending handshake.
        This also waits for the initiator's first encrypted data, which proves that the handshake
        was not replayed.
        """
        answering = Responder(
            key=self.key, network=self.network, ephemeral_secret=secrets.token_bytes(32)
        )
        buffer = bytearray()
        try:
            with trio.fail_after(INITIATION_S):
                message = await _receive_message(stream, buffer, bytes_max=MESSAGE_1_BYTES_MAX)
            if message is None:
                raise HandshakeFailed("the connection closed before message 1 of the handshake")
            if message.startswith(REGISTRAR_PREFIX):
                raise _ForRegistrar(message)
            initiation = read(answering, message)
            self._half_open.message_1_arrived(ticket)
            version = common_version(initiation.versions)
            refusal = self.refusal(initiation) if version else Refusal(Reason.VERSION, VERSIONS)
            why = ""
            # Check the invitation even for a trusted caller, or a forged one would appear to work.
            if initiation.proof and not refusal:
                why = self.invitations().why_not(initiation.key, initiation.invitation) or ""
                refusal = Refusal(Reason.INVITATION) if why else None
            with trio.fail_after(ANSWER_S):
                if version is None or refusal:
                    assert refusal is not None, "no common version is a refusal"
                    await _send_message(stream, answering.refuse(refusal))
                    raise CallerRefused(
                        initiation.key, why=why or Reason(refusal.reason).name.lower()
                    )
                chain = self.members().own_chain() if Card.in_place_of(initiation.grant) else b""
                answer, keys = answering.accept(version, chain)
                await _send_message(stream, answer)
                writer, reader = _halves(keys)
                arrived = await _first_record(stream, reader, bytes(buffer))
        except trio.TooSlowError as failure:
            raise HandshakeFailed("the handshake was too slow") from failure
        if arrived[0][0] != READY:
            raise MalformedRecord("the first message after the handshake is not READY")
        return initiation, Connection(initiation.key, source, stream, writer, reader, arrived[1:])

    def report_untrusted_caller(self, key: bytes, source: str) -> None:
        """Report an untrusted caller that was refused before its handshake, at a limited rate."""
        self._note_stranger(key, source, "", is_named=False)

    def _note_stranger(
        self, claimed: bytes | None, source: str, why_not: str, *, is_named: bool
    ) -> None:
        if claimed == self.key.public_key:
            failure = key_shared("this node")
            why = str(failure)
            hint = failure.hint or ""
            self._note("node.key_shared", name=claimed, source=source, why=why, hint=hint)
        elif claimed and (is_named or self._may_name(claimed, source)):
            self.on_stranger(claimed, source)
            if not self._lines.may_write(claimed, trio.current_time(), source=site_of(source)):
                return
            did = str(Did(claimed))
            facts = {"why": why_not} if why_not else {}
            hint = f"akshi-node trust add {did}"
            if name := self.former_devices().get(claimed):  # it may have been stolen
                facts = {"why": why_not or f"{name} is no longer one of your devices"}
                hint = "akshi-node devices list"
            self.sink.note("link.stranger", did=did, source=source, hint=hint, **facts)

    def _may_name(self, stranger: bytes, source: str) -> bool:
        return self._named.may_write(stranger, trio.current_time(), source=site_of(source))

    def _note(self, event: str, *, name: bytes | str, source: str, **facts: str) -> None:
        if self._lines_of_noise.may_write(name, trio.current_time(), source=site_of(source)):
            self.sink.note(event, source=source, **facts)


def _halves(keys: Keys) -> tuple[RecordWriter, RecordReader]:
    return RecordWriter(keys.send, trio.current_time()), RecordReader(keys.receive)


async def _send_message(stream: trio.abc.Stream, message: bytes) -> None:
    try:
        await stream.send_all(len(message).to_bytes(LENGTH_BYTES, "big") + message)
    except trio.BrokenResourceError:
        # The other end closed. The caller's next read gets any data that it sent before that.
        return


async def _receive_message(
    stream: trio.abc.Stream, buffer: bytearray, *, bytes_max: int
) -> bytes | None:
    """Return the next handshake message, or None if the other end closed without a byte."""
    while True:
        if len(buffer) >= LENGTH_BYTES:
            end = LENGTH_BYTES + int.from_bytes(buffer[:LENGTH_BYTES], "big")
            if end > LENGTH_BYTES + bytes_max:
                raise HandshakeFailed("a handshake message is too long")
            if len(buffer) >= end:
                message = bytes(buffer[LENGTH_BYTES:end])
                del buffer[:end]
                return message
        try:
            data = await stream.receive_some(_CHUNK_BYTES)
        except trio.BrokenResourceError:
            data = b""
        if not data:
            if buffer:
                raise HandshakeFailed("the connection closed within a handshake message")
            return None
        buffer += data


async def _first_record(
    stream: trio.abc.Stream, reader: RecordReader, data: bytes
) -> list[tuple[int, bytes]]:
    """Read the first encrypted record after the handshake, and return its (type, body) messages.

    `data` holds the bytes that were already read from `stream`.
    """
    while not (arrived := reader.feed(data)):
        try:
            data = bytes(await stream.receive_some(_CHUNK_BYTES))
        except trio.BrokenResourceError as failure:
            raise HandshakeFailed(
                "the connection broke before the first record arrived to confirm the handshake"
            ) from failure
        if not data:
            raise HandshakeFailed(
                "the connection closed before the first record arrived to confirm the handshake"
            )
    return arrived


class HandshakeTimestamps:
    """The `TimestampStore` in the node's database. Each call is one small transaction."""

    def __init__(self, database: Database, *, clock_us: Callable[[], int]) -> None:
        self._database = database
        self._clock_us = clock_us

    def next_timestamp(self, peer: bytes, *, above: int) -> int:
        """Return a timestamp for `peer` that is higher than `above` and all sent before.

        Raises:
            DialFailed: the node cannot write to its disk, so it must not send a timestamp.
        """
        try:
            return self._raise_sent(peer, above)
        except StorageUnavailable as error:
            raise DialFailed(str(error), hint=error.hint) from error

    def _raise_sent(self, peer: bytes, above: int) -> int:
        with self._database.transaction():
            sent = self._read(peer, "sent")
            # TIMESTAMP_MAX cannot be incremented, so start again from the clock.
            least = (last + 1 for last in (sent, above) if last < TIMESTAMP_MAX)
            timestamp = max(self._clock_us(), *least)
            self._database.execute(
                "INSERT INTO stamps (peer, sent) VALUES (?, ?)"
                " ON CONFLICT (peer) DO UPDATE SET sent = excluded.sent",
                (peer, timestamp),
            )
        return timestamp

    def accept(self, peer: bytes, timestamp: int) -> bool:
        """Store a handshake `timestamp` from `peer`, and return whether the handshake may proceed.

        The result is False if the timestamp is not higher than all earlier ones, which indicates a
        replay. It is also False if the disk is not writable, because the same timestamp could then
        be accepted again after a crash.
        """
        try:
            return self._raise_accepted(peer, timestamp)
        except StorageUnavailable as error:
            log.error("store.trouble", why=str(error), hint=error.hint)
            return False

    def _raise_accepted(self, peer: bytes, timestamp: int) -> bool:
        with self._database.transaction():
            if timestamp <= self._read(peer, "accepted"):
                return False
            self._database.execute(
                "INSERT INTO stamps (peer, accepted) VALUES (?, ?)"
                " ON CONFLICT (peer) DO UPDATE SET accepted = excluded.accepted",
                (peer, timestamp),
            )
        return True

    def highest(self, peer: bytes) -> int:
        return self._read(peer, "accepted")

    def _read(self, peer: bytes, column: str) -> int:
        found = self._database.value(f"SELECT {column} FROM stamps WHERE peer = ?", (peer,))  # noqa: S608 - trusted SQL
        return int(found or 0)
