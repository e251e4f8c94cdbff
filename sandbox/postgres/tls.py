"""TLS for databases: the settings for a server, channel binding, and a stream that is fast in bulk.

`trio.SSLStream` returns one record for each read, at the cost of several steps of the event loop,
and PostgreSQL writes records of 8 KiB. The stream here decrypts all that has arrived in one step.
It can be this simple because renegotiation is off: reading never has to write, nor writing to read.
"""

import functools
import ssl
from contextlib import suppress
from typing import Final

import trio
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes

from sandbox.pacing.rate import settle
from sandbox.postgres.address import DatabaseAddress, DatabaseTls
from sandbox.postgres.errors import DatabaseLoginFailed

_CHUNK_BYTES: Final = 262_144
_RECORD_BYTES_MAX: Final = 16_384


class DatabaseTlsStream(trio.abc.Stream):
    """A TLS stream for one reading and one writing task. Call `handshake` first.

    It is a client of `host`, or without one, a server.

    The connection may end without TLS's closing alert. PostgreSQL's messages have lengths, so a
    driver notices a truncated one.
    """

    def __init__(
        self, transport: trio.abc.Stream, context: ssl.SSLContext, host: str | None = None
    ) -> None:
        self._transport = transport
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._incoming, self._outgoing, server_side=host is None, server_hostname=host
        )
        self._has_ended = False

    async def handshake(self) -> None:
        """Set up TLS, or raise `ssl.SSLError`."""
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._transport.send_all(self._outgoing.read())
                if not await self._fill():
                    raise trio.BrokenResourceError from None
            else:
                await self._transport.send_all(self._outgoing.read())
                return

    def binding(self) -> bytes:
        return certificate_hash(self._tls.getpeercert(binary_form=True) or b"")

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            self._tls.write(data)
        except ssl.SSLError as failure:
            raise trio.BrokenResourceError from failure
        await self._transport.send_all(self._outgoing.read())

    def last_bytes(self, data: bytes) -> bytes:
        """Return `data` and the closing alert in encrypted form, for a caller that cannot wait."""
        with suppress(ssl.SSLError):  # `unwrap` wants to read the other side's alert
            self._tls.write(data)
            self._tls.unwrap()
        return self._outgoing.read()

    async def wait_send_all_might_not_block(self) -> None:
        await self._transport.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        has_filled = False
        while True:
            data = self._decrypt(max_bytes or _CHUNK_BYTES)
            if data or self._has_ended:
                return data
            if has_filled:
                await settle()  # the caller pays only for data, and records can be empty
            has_filled = await self._fill()
            if not has_filled:
                return b""

    async def aclose(self) -> None:
        await self._transport.aclose()

    async def _fill(self) -> bool:
        """Receive more encrypted bytes, and return whether there were any."""
        return self._incoming.write(await self._transport.receive_some(_CHUNK_BYTES)) > 0

    def _decrypt(self, max_bytes: int) -> bytes:
        records = []
        while max_bytes and not self._has_ended and (self._incoming.pending or self._tls.pending()):
            try:
                record = self._tls.read(min(max_bytes, _RECORD_BYTES_MAX))
            except ssl.SSLWantReadError:  # the rest of a record is still on its way
                break
            except ssl.SSLError as failure:
                raise trio.BrokenResourceError from failure
            self._has_ended = not record
            records.append(record)
            max_bytes -= len(record)
        # Each refused renegotiation queues an alert, which only the next write would send.
        if self._outgoing.pending > _RECORD_BYTES_MAX:
            raise trio.BrokenResourceError
        return b"".join(records)


def tls_context(address: DatabaseAddress) -> ssl.SSLContext:
    """Return the TLS settings. A CA file is read each time, so that it can be replaced."""
    if not address.ca_file:
        return _system_context()
    try:
        context = _new_context(address.ca_file)
    except OSError:
        raise DatabaseLoginFailed(
            "could not read the database's CA file",
            hint=f"check that the node can read {address.ca_file}, and that it is in PEM format",
        ) from None
    context.check_hostname = address.tls is DatabaseTls.VERIFY_FULL
    return context


@functools.cache
def _system_context() -> ssl.SSLContext:
    paths = ssl.get_default_verify_paths()
    if paths.cafile or paths.capath:
        return _new_context(None)
    import certifi  # a minimal container has no CAs

    return _new_context(certifi.where())


def _new_context(ca_file: str | None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca_file)
    # Python 3.13 sets both flags. STRICT rejects private CAs that libpq accepts.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    return context


def certificate_hash(der: bytes) -> bytes:
    """Return the channel binding `tls-server-end-point` (RFC 5929), or nothing if it has none."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        algorithm = certificate.signature_hash_algorithm
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        return b""
    if algorithm is None:  # Ed25519 signs without a separate hash
        return b""
    is_weak = isinstance(algorithm, hashes.MD5 | hashes.SHA1)
    return certificate.fingerprint(hashes.SHA256() if is_weak else algorithm)
