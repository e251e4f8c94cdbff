"""Which of a server's requests for the password the node answers.

The server chooses the method, so whoever can pose as the server could ask for the password in plain
text, or let the node in without one and serve forged rows. The node therefore accepts any method
other than SCRAM only if it already knows who is at the other end: over TLS with a verified host
name, or on loopback. The server gets one choice. Once SCRAM has begun, the login succeeds only
after the server's proof.
"""

import hashlib
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.errors import DatabaseLoginFailed, protocol_violation
from sandbox.postgres.messages import message
from sandbox.postgres.scram import ScramExchange

_SCRAM: Final = b"SCRAM-SHA-256"
_SCRAM_PLUS: Final = b"SCRAM-SHA-256-PLUS"
_USE_SCRAM: Final = "use scram-sha-256 for this role in the server's pg_hba.conf"


class _Request(IntEnum):
    OK = 0
    PLAIN = 3
    MD5 = 5
    SASL = 10
    SASL_CONTINUE = 11
    SASL_FINAL = 12


_WEAK_METHODS: Final[dict[int, str]] = {
    _Request.OK: "asked for no password",
    _Request.PLAIN: "asked for the password in plain text",
    _Request.MD5: "asked for an MD5 password",
}


@dataclass(frozen=True, slots=True)
class ServerChannel:
    """What is known about a connection before the login.

    Attributes:
        is_verified: Whether TLS has verified the host name, or the connection is on loopback.
        binding: The hash of the server's certificate. Empty without TLS, or if none is defined.
    """

    is_verified: bool
    binding: bytes = b""


class PasswordExchange:
    """Answers the server's authentication requests, until `is_done`."""

    def __init__(
        self, address: DatabaseAddress, password: str, channel: ServerChannel, nonce: bytes
    ) -> None:
        self._address = address
        self._password = password
        self._channel = channel
        self._nonce = nonce
        self._scram = ScramExchange(nonce, b"", b"")  # replaced when the mechanism is known
        self._expected: _Request | None = None
        self.is_done = False
        self.was_asked = False

    def respond(self, body: bytes) -> bytes:
        """Return the reply to a request, which may be empty. Call this in a thread."""
        request = int.from_bytes(body[:4])
        data = body[4:]
        if len(body) < 4 or self._expected not in {None, request}:
            raise protocol_violation("an authentication request out of order")
        if self._expected is None:
            return self._begin(request, data)
        if request == _Request.SASL_CONTINUE:
            self._expected = _Request.SASL_FINAL
            return message(b"p", self._scram.answer(data, self._password))
        if request == _Request.SASL_FINAL:
            self._scram.verify(data)
            self._expected = _Request.OK
        else:
            self.is_done = True
        return b""

    def _begin(self, request: int, data: bytes) -> bytes:
        self.was_asked = request != _Request.OK
        if request == _Request.SASL:
            self._expected = _Request.SASL_CONTINUE
            return self._begin_scram(data.split(b"\0"))
        if request not in _WEAK_METHODS:
            raise _unsupported()
        self._check_unbound()
        if not self._channel.is_verified:
            raise DatabaseLoginFailed(
                f"the database server {_WEAK_METHODS[request]}, but its identity is not verified",
                hint=f"put sslmode=verify-full into the URL, or {_USE_SCRAM}",
            )
        self._expected = _Request.OK
        if request == _Request.OK:
            self.is_done = True
            return b""
        secret = self._password.encode()
        if request == _Request.MD5:
            secret = b"md5" + _md5(_md5(secret + self._address.user.encode()) + data)
        return message(b"p", secret + b"\0")

    def _begin_scram(self, offered: list[bytes]) -> bytes:
        binding = self._channel.binding
        if binding and _SCRAM_PLUS in offered:
            mechanism = _SCRAM_PLUS
            self._scram = ScramExchange(self._nonce, b"p=tls-server-end-point,,", binding)
        elif _SCRAM in offered:
            self._check_unbound()
            mechanism = _SCRAM
            # "y" says that we could bind, so a server notices if its offer was removed on the way.
            self._scram = ScramExchange(self._nonce, b"y,," if binding else b"n,,", b"")
        else:
            raise _unsupported()
        first = self._scram.first
        return message(b"p", mechanism + b"\0" + len(first).to_bytes(4) + first)

    def _check_unbound(self) -> None:
        if self._address.requires_binding:
            raise DatabaseLoginFailed(
                "the database server offered no channel binding, which its URL requires",
                hint=f"{_USE_SCRAM}, or remove channel_binding from the URL",
            )


def _unsupported() -> DatabaseLoginFailed:
    why = "the database server asked for a login method that is not supported"
    return DatabaseLoginFailed(why, hint=_USE_SCRAM)


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).hexdigest().encode()
