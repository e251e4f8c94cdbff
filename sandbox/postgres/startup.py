"""The first packet of a connection: the options that a driver may set, and the forwarded packet.

A startup packet can set any of the server's settings, choose the user and the database, and open a
replication connection. So it is never forwarded. The node parses it, keeps the settings on an
allowlist, and writes a packet of its own. It unpacks `options` too, so the server never parses that
command line, and cannot read it differently.

Protocol 3.2 differs from 3.0 only in its longer cancel keys. The node issues its own keys, so it
speaks 3.2 to a driver that asks for it, and 3.0 to every server.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from sandbox.postgres.errors import NOT_PERMITTED, NOT_SUPPORTED, StartupRefused
from sandbox.postgres.messages import message

PACKET_BYTES_MAX: Final = 10_000  # PostgreSQL's own limit
TLS_REQUEST: Final = (80877103).to_bytes(4)
GSS_REQUEST: Final = (80877104).to_bytes(4)
_CANCEL_REQUEST: Final = (80877102).to_bytes(4)
_MAJOR: Final = 3
_NEWEST_MINOR: Final = 2
_SECRET_BYTES: Final = range(4, 257)
_SHOWN_CHARS_MAX: Final = 64

ALLOWED_SETTINGS: Final = (
    "application_name",
    "client_encoding",
    "datestyle",
    "extra_float_digits",  # the drivers for Java and Go always send it
    "idle_in_transaction_session_timeout",
    "idle_session_timeout",
    "lock_timeout",
    "search_path",
    "statement_timeout",
    "timezone",
    "transaction_timeout",
)
_IGNORED: Final = ("user", "database")
_EXTENSION_PREFIX: Final = b"_pq_."


@dataclass(frozen=True, slots=True)
class CancelKey:
    """What a cancel request must present to interrupt one connection's statement."""

    pid: int
    secret: bytes = field(repr=False)

    @classmethod
    def parse(cls, body: bytes) -> "CancelKey | None":
        if len(body) - 4 not in _SECRET_BYTES:
            return None
        return cls(int.from_bytes(body[:4]), body[4:])

    def __bytes__(self) -> bytes:
        return self.pid.to_bytes(4) + self.secret

    def request(self) -> bytes:
        return message(b"", _CANCEL_REQUEST + bytes(self))


@dataclass(frozen=True, slots=True)
class DriverStartup:
    """A driver's request for a session.

    Attributes:
        minor: The minor version of the protocol that it asked for.
        settings: The allowed settings, with their names in lower case.
        extensions: The protocol extensions that it asked for. The node declines them all.
    """

    minor: int = 0
    settings: tuple[tuple[str, bytes], ...] = ()
    extensions: tuple[bytes, ...] = ()

    @property
    def _agreed_minor(self) -> int:
        return _NEWEST_MINOR if self.minor >= _NEWEST_MINOR else 0  # 3.1 was never used

    @property
    def secret_bytes(self) -> int:
        """The length of a cancel key's secret, which protocol 3.0 fixes."""
        return 32 if self._agreed_minor else 4

    def negotiation(self) -> bytes:
        """Return the message that declines a newer version or extensions, if one is needed."""
        if self.minor == self._agreed_minor and not self.extensions:
            return b""
        names = b"".join(name + b"\0" for name in self.extensions)
        return message(
            b"v", _version(self._agreed_minor) + len(self.extensions).to_bytes(4) + names
        )

    def packet_for(self, user: str, database: str) -> bytes:
        """Return the startup packet for the server."""
        pairs = (("user", user.encode()), ("database", database.encode()), *self.settings)
        body = b"".join(b"%s\0%s\0" % (name.encode(), value) for name, value in pairs)
        return message(b"", _version(0) + body + b"\0")


def _version(minor: int) -> bytes:
    return _MAJOR.to_bytes(2) + minor.to_bytes(2)


def parse_length(prefix: bytes) -> int:
    """Return how many bytes follow the four that start a driver's packet."""
    size_bytes = int.from_bytes(prefix)
    if not 8 <= size_bytes <= PACKET_BYTES_MAX:
        raise StartupRefused("this is not the start of a PostgreSQL connection without TLS")
    return size_bytes - 4


def parse_opening(body: bytes) -> DriverStartup | CancelKey:
    """Parse a startup packet or a cancel request, without its length."""
    if body.startswith(_CANCEL_REQUEST):
        if key := CancelKey.parse(body[4:]):
            return key
        raise StartupRefused("the cancel request has an invalid length")
    if int.from_bytes(body[:2]) != _MAJOR:
        raise StartupRefused("only version 3 of the protocol is supported", sqlstate=NOT_SUPPORTED)
    words = body[4:].split(b"\0")
    if len(words) % 2 or words[-2:] != [b"", b""]:
        raise StartupRefused("the startup packet is malformed")
    from_options: dict[str, bytes] = {}
    direct: dict[str, bytes] = {}
    extensions = []
    for name, value in list(zip(words[::2], words[1::2], strict=True))[:-1]:
        if name.startswith(_EXTENSION_PREFIX):
            extensions.append(name)
        elif name == b"options":
            from_options.update(_options(value))
        elif name.decode("latin-1") not in _IGNORED:
            direct[_allowed(name)] = value
    settings = from_options | direct  # the server's order of precedence
    return DriverStartup(int.from_bytes(body[2:4]), tuple(settings.items()), tuple(extensions))


def _options(line: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the settings of a command line with `-c NAME=VALUE` and `--NAME=VALUE`."""
    words = filter(None, _split(line))
    for word in words:
        assignment = next(words, b"") if word == b"-c" else word[2:]
        name, equals, value = assignment.partition(b"=")
        if not word.startswith((b"-c", b"--")) or not equals:
            raise StartupRefused(
                f"options may only have -c NAME=VALUE, but has {_shown(word)}",
                sqlstate=NOT_PERMITTED,
            )
        yield _allowed(name.replace(b"-", b"_")), value


def _split(line: bytes) -> Iterator[bytes]:
    """Split at each space, unless a backslash escapes it."""
    word = bytearray()
    chars = (bytes([byte]) for byte in line)
    for char in chars:
        if char.isspace():
            yield bytes(word)
            word.clear()
        else:
            word += next(chars, b"") if char == b"\\" else char
    yield bytes(word)


def _allowed(name: bytes) -> str:
    setting = name.lower().decode("latin-1")
    if setting not in ALLOWED_SETTINGS:
        raise StartupRefused(
            f"the startup parameter {_shown(name)} is not allowed: use SET after connecting, "
            f"or one of {', '.join(ALLOWED_SETTINGS)}",
            sqlstate=NOT_PERMITTED,
        )
    return setting


def _shown(word: bytes) -> str:
    return ascii(word[:_SHOWN_CHARS_MAX].decode("latin-1"))
