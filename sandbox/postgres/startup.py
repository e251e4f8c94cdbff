"""The first packet of a connection: the options that a driver may set, and the forwarded packet.

A startup packet can set any of the server's settings, choose the user and the database, and open a
replication connection. So it is never forwarded. The node parses it, checks each setting (see
`settings.py`), and writes a packet of its own.

Protocol 3.2 differs from 3.0 only in its longer cancel keys. The node issues its own keys, so it
speaks 3.2 to a driver that asks for it, and 3.0 to every server.
"""

from dataclasses import dataclass, field
from typing import Final

from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.errors import NOT_SUPPORTED, StartupRefused
from sandbox.postgres.messages import message
from sandbox.postgres.settings import ServerSetting, format_options, parse_options

PACKET_BYTES_MAX: Final = 10_000  # PostgreSQL's own limit
TLS_REQUEST: Final = (80877103).to_bytes(4)
GSS_REQUEST: Final = (80877104).to_bytes(4)
_CANCEL_REQUEST: Final = (80877102).to_bytes(4)
_MAJOR: Final = 3
_NEWEST_MINOR: Final = 2
_SECRET_BYTES: Final = range(4, 257)
_IGNORED: Final = (b"user", b"database")
_EXTENSION_PREFIX: Final = b"_pq_."


@dataclass(frozen=True, slots=True)
class CancelKey:
    """What a cancel request must present to interrupt one connection's statement."""

    pid: int
    secret: bytes = field(repr=False)

    @classmethod
    def parse(cls, body: bytes) -> CancelKey | None:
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
        parameters: The settings that it sent as parameters of their own.
        options: The settings that it sent in `options`.
        extensions: The protocol extensions that it asked for. The node declines them all.
    """

    minor: int = 0
    parameters: tuple[ServerSetting, ...] = ()
    options: tuple[ServerSetting, ...] = ()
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

    def names_for(self, address: DatabaseAddress) -> list[str]:
        """Return the names of the settings that the server gets, from the driver and the URL."""
        keys = (setting.key for setting in (*self.parameters, *self.options))
        return list(dict.fromkeys((*keys, *address.settings)))

    def packet_for(self, address: DatabaseAddress) -> bytes:
        """Return the server's startup packet. A setting in `address` replaces the driver's."""
        fixed = address.settings
        pairs = [(b"user", address.user.encode()), (b"database", address.database.encode())]
        for setting in self.parameters:
            if setting.key not in fixed:
                pairs.append((setting.name, setting.value))
        if address.application_name:
            pairs.append((b"application_name", address.application_name.encode()))
        from_driver = format_options(option for option in self.options if option.key not in fixed)
        # The owner's line is sent unchanged, so it comes last, where a final backslash is inert.
        if options := b" ".join(filter(None, (from_driver, address.options.encode()))):
            pairs.append((b"options", options))
        body = b"".join(b"%s\0%s\0" % pair for pair in pairs)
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
    parameters = []
    options: tuple[ServerSetting, ...] = ()
    extensions = []
    for name, value in list(zip(words[::2], words[1::2], strict=True))[:-1]:
        if name.startswith(_EXTENSION_PREFIX):
            extensions.append(name)
        elif name == b"options":
            options = parse_options(value)
        elif name not in _IGNORED:
            parameters.append(ServerSetting(name, value))
    return DriverStartup(int.from_bytes(body[2:4]), tuple(parameters), options, tuple(extensions))
