"""The address of a PostgreSQL database, and how the connection to it is protected.

libpq's default, `sslmode=prefer`, and also `require` accept any certificate. Here, TLS is always
verified, so a pasted URL can only become stricter than it is for `psql`.

No error quotes the URL, because a mistyped password could be in any part of it.
"""

import ipaddress
import re
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Self
from urllib.parse import quote, unquote, urlsplit

from sandbox.errors import MalformedInput
from sandbox.fingerprint import HASHED_IF_SET
from sandbox.postgres.errors import PasswordInUrl, StartupRefused
from sandbox.postgres.settings import ROUTING_NAMES, owner_options

DEFAULT_PORT: Final = 5432
_NAME_BYTES_MAX: Final = 255  # PostgreSQL keeps 63, but a pooler's user name can be longer
_FORM: Final = "write it as postgresql://USER@HOST:PORT/DATABASE"
_SCHEME: Final = re.compile(r"postgres(?:ql)?(?:\+\w+)?")  # SQLAlchemy appends the driver
_HOST_NAME: Final = re.compile(r"[a-z0-9_-]{1,63}(?:\.[a-z0-9_-]{1,63}){0,30}\.?")
_SETTING_BYTES_MAX: Final = 2_000  # a fifth of a startup packet
_TIMEOUT_S_MAX: Final = 3_600
_PARAMETERS: Final = (
    "sslmode",
    "sslrootcert",
    "channel_binding",
    "user",
    "application_name",
    "options",
    "connect_timeout",
)
# Providers put these into their URLs. They tune a client's pool or socket, and change no result.
_DROPPED: Final = (
    "pgbouncer",
    "connection_limit",
    "pool_timeout",
    "supa",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
)
_PARAMETER_WITH_AT: Final = re.compile(r"[?&](?:user|sslrootcert|application_name|options)=")


class DatabaseTls(StrEnum):
    """How the server is authenticated. The values match libpq's `sslmode`."""

    OFF = "disable"
    VERIFY_CA = "verify-ca"  # for a private CA whose certificates do not name the host
    VERIFY_FULL = "verify-full"


@dataclass(frozen=True, slots=True)
class DatabaseAddress:
    """Where to log in, and as whom. `parse` and `str` are inverses.

    Attributes:
        ca_file: The only CAs to trust, in PEM format. If empty, the system's CAs are trusted.
        requires_binding: Whether to refuse a login without SCRAM's channel binding.
        options: The command line for the server, which may only have settings.
        connect_timeout_s: The time limit of a login, or 0 for the node's default.
    """

    host: str
    port: int
    user: str
    database: str
    tls: DatabaseTls = DatabaseTls.VERIFY_FULL
    ca_file: str = ""
    requires_binding: bool = False
    application_name: str = field(default="", metadata=HASHED_IF_SET)
    options: str = field(default="", metadata=HASHED_IF_SET)
    connect_timeout_s: int = field(default=0, metadata=HASHED_IF_SET)

    def __post_init__(self) -> None:
        if not _HOST_NAME.fullmatch(self.host) and not _ip_address(self.host):
            raise _invalid("must name one host; Unix sockets are not supported")
        if not 0 < self.port < 2**16:
            raise _invalid("has an invalid port")
        for part, name in (("user", self.user), ("database", self.database)):
            if not name.isprintable() or not 0 < len(name.encode()) <= _NAME_BYTES_MAX:
                raise _invalid(f"has no valid {part}")
        if not self.ca_file.isprintable():
            raise _invalid("has no valid CA file")
        if self.tls is DatabaseTls.OFF and (self.ca_file or self.requires_binding):
            raise _invalid(
                "turns TLS off, but has a CA file or requires channel binding",
                hint="remove sslmode=disable",
            )
        if self.tls is DatabaseTls.VERIFY_CA and not self.ca_file:
            raise _invalid(
                "has sslmode=verify-ca without a CA file, so any public certificate would pass",
                hint="add sslrootcert=FILE, or use sslmode=verify-full",
            )
        self._check_settings()

    def _check_settings(self) -> None:
        for name, text in (("application_name", self.application_name), ("options", self.options)):
            if not text.isprintable() or len(text.encode()) > _SETTING_BYTES_MAX:
                hint = f"use at most {_SETTING_BYTES_MAX:,} bytes of printable text"
                raise _invalid(f"has an invalid value for {name}", hint=hint)
        try:
            owner_options(self.options)
        except StartupRefused:
            raise _invalid(
                "has options that are not settings, or that change the login",
                hint="write each setting as -c%20NAME%3DVALUE, with %20 between them",
            ) from None
        if not 0 <= self.connect_timeout_s <= _TIMEOUT_S_MAX:
            raise _invalid_timeout()

    @classmethod
    def parse(cls, url: str, *, ca_file: str = "") -> Self:
        """Parse a URL as libpq and SQLAlchemy write it. `ca_file` overrides its `sslrootcert`.

        Raises:
            PasswordInUrl: The URL has a password.
            MalformedInput: It is invalid for another reason.
        """
        url = url.strip()
        # A password with a bare "/", "?" or "#" would otherwise pass for a port and a path.
        before_parameters = _PARAMETER_WITH_AT.split(url.partition("://")[2])[0]
        if ":" in before_parameters.rpartition("@")[0]:
            raise _has_password()
        try:
            parts = urlsplit(url)
            port = DEFAULT_PORT if parts.port is None else parts.port
        except ValueError:
            raise _invalid("must have one valid host and port") from None
        if not _SCHEME.fullmatch(parts.scheme) or parts.fragment:
            raise _invalid("is not a PostgreSQL URL")
        parameters = _parameters(parts.query)
        host = parts.hostname or ""
        user = parameters.get("user") or _decoded(parts.username or "")
        database = _decoded(parts.path[1:]) or user
        ca_file = ca_file or parameters.get("sslrootcert", "")
        binding = parameters.get("channel_binding", "prefer")
        if binding not in {"disable", "prefer", "require"}:
            raise _invalid("has an invalid channel_binding", hint="use require, or remove it")
        requires_binding = binding == "require"
        needs_tls = bool(ca_file) or requires_binding or not is_loopback(host)
        tls = _tls(parameters.get("sslmode", "prefer"), needs_tls=needs_tls)
        ca_file = "" if ca_file == "system" else ca_file
        timeout = parameters.get("connect_timeout", "0")
        if not re.fullmatch(r"[0-9]{1,9}", timeout):
            raise _invalid_timeout()
        return cls(
            host,
            port,
            user,
            database,
            tls,
            ca_file,
            requires_binding,
            application_name=parameters.get("application_name", ""),
            options=parameters.get("options", ""),
            connect_timeout_s=int(timeout),
        )

    @property
    def settings(self) -> dict[str, bytes]:
        """The server's settings that the URL fixes, by their names in lower case."""
        settings = owner_options(self.options)
        if self.application_name:
            settings["application_name"] = self.application_name.encode()
        return settings

    @property
    def route(self) -> tuple[tuple[str, bytes], ...]:
        """The options with which a proxy at this host chooses the server."""
        return tuple(pair for pair in self.settings.items() if pair[0] in ROUTING_NAMES)

    @property
    def is_loopback(self) -> bool:
        return is_loopback(self.host)

    @property
    def host_and_port(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        user = quote(self.user, safe="")
        url = f"postgresql://{user}@{self.host_and_port}/{quote(self.database, safe='')}"
        url += f"?sslmode={self.tls}"
        if self.ca_file:
            url += f"&sslrootcert={quote(self.ca_file)}"
        if self.requires_binding:
            url += "&channel_binding=require"
        if self.application_name:
            url += f"&application_name={quote(self.application_name)}"
        if self.options:
            url += f"&options={quote(self.options)}"
        if self.connect_timeout_s:
            url += f"&connect_timeout={self.connect_timeout_s}"
        return url


def is_loopback(host: str) -> bool:
    """Return whether a host name or an IP address stands for this machine."""
    address = _ip_address(host)
    return address.is_loopback if address else host == "localhost"


def _ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return None if "%" in host else ipaddress.ip_address(host)  # a zone could be any text
    except ValueError:
        return None


def _parameters(query: str) -> dict[str, str]:
    pairs = [pair.partition("=") for pair in query.split("&") if pair]
    found = {_decoded(name): _decoded(value) for name, _, value in pairs}
    if "password" in found:
        raise _has_password()
    for name, equals, _ in pairs:
        if _decoded(name) not in (*_PARAMETERS, *_DROPPED):
            is_name = equals and name.isidentifier()
            raise _invalid(
                f"has the parameter {name[:40]}" if is_name else "has an unknown parameter",
                hint=f"remove it; only {', '.join(_PARAMETERS)} are supported",
            )
    if len(found) < len(pairs):
        raise _invalid("repeats a parameter", hint="give each parameter once")
    return found


def _tls(mode: str, *, needs_tls: bool) -> DatabaseTls:
    if mode in {"allow", "prefer"}:
        return DatabaseTls.VERIFY_FULL if needs_tls else DatabaseTls.OFF
    try:
        return DatabaseTls.VERIFY_FULL if mode == "require" else DatabaseTls(mode)
    except ValueError:
        hint = "use verify-full, verify-ca or disable"
        raise _invalid("has an invalid sslmode", hint=hint) from None


def _decoded(text: str) -> str:
    try:
        return unquote(text, errors="strict")
    except UnicodeError:
        raise _invalid("has an escape that is not UTF-8") from None


def _invalid(why: str, *, hint: str = _FORM) -> MalformedInput:
    error = MalformedInput(f"the database URL {why}")
    error.hint = hint
    return error


def _invalid_timeout() -> MalformedInput:
    hint = f"use a whole number of seconds, up to {_TIMEOUT_S_MAX:,}"
    return _invalid("has an invalid connect_timeout", hint=hint)


def _has_password() -> PasswordInUrl:
    error = PasswordInUrl("the database URL has a password")
    error.hint = "remove the password from the URL, and enter it when the command asks for it"
    return error
