"""The conversations that start a connection, on any stream: with the driver, and with the server.

Both read exactly the bytes of each message. Nothing is left in a buffer for the relay to lose, and
bytes that precede a TLS handshake can never be taken for encrypted ones.
"""

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

from sandbox.postgres.address import DatabaseAddress, DatabaseTls
from sandbox.postgres.authentication import PasswordExchange, ServerChannel
from sandbox.postgres.errors import (
    INVALID_PASSWORD,
    NOT_PERMITTED,
    PROTOCOL_VIOLATION,
    TOO_MANY_CONNECTIONS,
    DatabaseFailure,
    DatabaseLoginFailed,
    DatabaseUnreachable,
    PasswordRejected,
    StartupRefused,
    protocol_violation,
)
from sandbox.postgres.messages import HEADER_BYTES, message, parse_header, parse_row, sqlstate_of
from sandbox.postgres.roles import check_role, role_check
from sandbox.postgres.startup import (
    GSS_REQUEST,
    TLS_REQUEST,
    CancelKey,
    DriverStartup,
    parse_length,
    parse_opening,
)

OPENING_TIMEOUT_S: Final = 30.0
# A login has about 20 messages, and the role check at most 110.
MESSAGES_MAX: Final = 200
_NAMES_CHARS_MAX: Final = 400  # of the settings in an error
# A bad value, an unknown or malformed name, and a setting that no session can change.
_BAD_SETTING: Final = ("22023", "0A000", "42704", "42602", "55P02")


async def receive_exactly(stream: trio.abc.ReceiveStream, size_bytes: int) -> bytes:
    """Read this many bytes, or raise `trio.BrokenResourceError`."""
    data = bytearray()
    while len(data) < size_bytes:
        more = await stream.receive_some(size_bytes - len(data))
        if not more:
            raise trio.BrokenResourceError
        data += more
    return bytes(data)


# --- with the driver ------------------------------------------------------------------------------


async def read_opening(
    driver: trio.abc.Stream, accept_tls: Callable[[], Awaitable[trio.abc.Stream]]
) -> DriverStartup | CancelKey:
    """Read a driver's request. If it asks for TLS, continue on the stream from `accept_tls`.

    A jail's loopback needs no encryption, but code that was written for a remote server insists.

    Raises:
        StartupRefused: The request is invalid, not allowed, or did not arrive.
    """
    unanswered = {TLS_REQUEST, GSS_REQUEST}
    try:
        with trio.fail_after(OPENING_TIMEOUT_S):
            while True:
                size_bytes = parse_length(await receive_exactly(driver, 4))
                body = await receive_exactly(driver, size_bytes)
                if body not in unanswered:
                    return parse_opening(body)
                if body == TLS_REQUEST:
                    unanswered.clear()
                    await driver.send_all(b"S")
                    driver = await accept_tls()
                else:
                    unanswered.remove(body)
                    await driver.send_all(b"N")
    except trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError:
        raise StartupRefused("the startup packet did not arrive") from None


# --- with the server ------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class FinishedLogin:
    """The outcome of a login whose role has passed the check.

    Attributes:
        greeting: Everything that the driver expects before its first query.
        key: The cancel key in the greeting. Its process ID is real, because drivers compare it with
            the sender of a notification, but its secret is made up.
        server_key: The real key, which must not leave the node. Some poolers send none.
    """

    greeting: bytes
    key: CancelKey
    server_key: CancelKey | None
    checks_password: bool


async def start_session(
    server: trio.abc.Stream,
    channel: ServerChannel,
    address: DatabaseAddress,
    password: str,
    startup: DriverStartup,
) -> FinishedLogin:
    """Log in, and check the role. The caller limits the time, and handles a broken stream."""
    exchange = PasswordExchange(address, password, channel, secrets.token_urlsafe(24).encode())
    await server.send_all(startup.packet_for(address))
    statuses: dict[bytes, bytes] = {}
    server_key = None
    for _ in range(MESSAGES_MAX):
        kind, body = await _receive(server)
        if kind == b"E":
            raise _refusal(sqlstate_of(body), address, startup)
        if kind == b"N":
            continue
        if (kind == b"R") == exchange.is_done:
            raise protocol_violation("a message out of order")
        if kind == b"R":
            reply = await trio.to_thread.run_sync(exchange.respond, body, abandon_on_cancel=True)
            await server.send_all(reply)
        elif kind == b"S":
            name, _, value = body.partition(b"\0")
            statuses[name] = value
        elif kind == b"K":
            server_key = CancelKey.parse(body)
        elif kind == b"Z":
            version = statuses.get(b"server_version", b"")
            check_role(address, await query(server, role_check(version)))
            pid = server_key.pid if server_key else 0
            key = CancelKey(pid, secrets.token_bytes(startup.secret_bytes))
            greeting = _greeting(startup, statuses, key)
            return FinishedLogin(greeting, key, server_key, exchange.was_asked)
        else:
            raise protocol_violation("an unknown message")
    raise protocol_violation("too many messages")


def _greeting(startup: DriverStartup, statuses: dict[bytes, bytes], key: CancelKey) -> bytes:
    accepted = startup.negotiation() + message(b"R", bytes(4))
    reported = b"".join(message(b"S", name + b"\0" + value) for name, value in statuses.items())
    return accepted + reported + message(b"K", bytes(key)) + message(b"Z", b"I")


async def query(server: trio.abc.Stream, sql: str) -> list[tuple[str, ...]]:
    """Run one of the node's own queries about the role, and return its few rows."""
    await server.send_all(message(b"Q", sql.encode() + b"\0"))
    rows: list[tuple[str, ...]] = []
    for _ in range(MESSAGES_MAX):
        kind, body = await _receive(server)
        if kind == b"Z":
            return rows
        if kind == b"D":
            rows.append(parse_row(body))
        elif kind == b"E":
            raise DatabaseLoginFailed(
                f"could not check the database role: the server sent error {sqlstate_of(body)}",
                hint="let the role read pg_catalog.pg_roles and pg_proc; see the server's log",
            )
    raise protocol_violation("too many messages")


async def _receive(server: trio.abc.Stream) -> tuple[bytes, bytes]:
    kind, size_bytes = parse_header(await receive_exactly(server, HEADER_BYTES))
    return kind, await receive_exactly(server, size_bytes)


def _refusal(sqlstate: str, address: DatabaseAddress, startup: DriverStartup) -> DatabaseFailure:
    """Explain a server's error from its code alone."""
    role = repr(address.user)
    names = ", ".join(startup.names_for(address))[:_NAMES_CHARS_MAX]
    kind: type[DatabaseFailure] = DatabaseLoginFailed
    why = f"refused the login with error {sqlstate}"
    hint = "see the server's log for the reason"
    if sqlstate == INVALID_PASSWORD:
        kind = PasswordRejected
        why = f"rejected the password of role {role}"
        hint = "check that the role exists, and store its current password"
    elif sqlstate == "28000":
        why = f"does not let role {role} log in from this node"
        hint = "check that the role has LOGIN, and a line in the server's pg_hba.conf"
        if address.tls is DatabaseTls.OFF:
            hint += "; if that line requires TLS, put sslmode=verify-full into the URL"
    elif sqlstate == "3D000":
        why = f"has no database {address.database!r}"
        hint = "correct the database's name in the URL"
    elif sqlstate == NOT_PERMITTED:
        why = f"does not let role {role} connect to database {address.database!r}"
        hint = "grant CONNECT on the database to the role"
        if names:
            why += f", or change one of the settings {names}"
            hint += ", or remove the setting that needs a privilege"
    elif sqlstate == TOO_MANY_CONNECTIONS:
        kind = DatabaseUnreachable
        why = "has too many connections"
        hint = "use a smaller pool, or raise the connection limit of the role or the server"
    elif sqlstate == PROTOCOL_VIOLATION:  # PgBouncer has this one code for every refusal
        why = "rejected the password or the database"
        hint = "see the log of the server, or of the connection pooler in front of it"
        if names:
            why = f"rejected the password, the database or one of the settings {names}"
            hint += "; a pooler accepts few settings at login, so use ALTER ROLE ... SET for others"
    elif sqlstate.startswith("57P"):
        kind = DatabaseUnreachable
        why = "is starting or shutting down"
        hint = "try again when the server is up"
    elif sqlstate in _BAD_SETTING and names:
        if startup.parameters or startup.options:
            kind = StartupRefused
        why = f"rejected one of the settings {names}"
        hint = "correct the setting in the agent's code, or in the database's URL"
    return kind(f"the database server {why}", hint=hint, sqlstate=sqlstate)
