"""Dialing and TLS, against a scripted server on loopback."""

import hashlib
import ssl
from contextlib import asynccontextmanager, closing, suppress
from datetime import UTC, datetime
from functools import partial

import pytest
import trio
import trio.testing
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from sandbox.postgres import connection
from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.connection import log_in
from sandbox.postgres.errors import DatabaseLoginFailed, DatabaseUnreachable
from sandbox.postgres.login import receive_exactly
from sandbox.postgres.messages import message
from sandbox.postgres.tls import certificate_hash
from tests.postgres import write_certificates
from tests.sandbox.postgres.scripted import (
    ACCEPTED,
    NARROW,
    PASSWORD,
    READY,
    SERVER_KEY,
    WELCOME,
    request,
)

ASKS_PLAIN = message(b"R", request(3))


class ScriptedServer:
    """Sends `script` on each connection, after TLS if `tls` is set, and collects what arrives."""

    def __init__(self, script, tls=None):
        self.script = script
        self.tls = tls
        self.received = []
        self.ended = trio.Semaphore(0)

    async def serve(self, stream):
        data = b""
        with suppress(trio.BrokenResourceError):
            if self.tls:
                await receive_exactly(stream, 8)
                await stream.send_all(b"S")
                stream = trio.SSLStream(stream, self.tls, server_side=True, https_compatible=True)
            await stream.send_all(self.script)
            async for more in stream:
                data += more
                if data.endswith(SERVER_KEY):
                    break
        self.received.append(data)
        self.ended.release()


@pytest.fixture
def tls(tmp_path):
    write_certificates(tmp_path / "ca.pem", tmp_path / "crt", tmp_path / "key")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    return context


@asynccontextmanager
async def listening(server, monkeypatch, query="", host="db.example"):
    """Yield an address whose host leads to `server`, whatever its name."""
    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, server.serve, 0, host="127.0.0.1"))
        dial = trio.open_tcp_stream
        monkeypatch.setattr(trio, "open_tcp_stream", lambda _host, port: dial("127.0.0.1", port))
        port = listener.socket.getsockname()[1]
        yield DatabaseAddress.parse(f"postgresql://quoter@{host}:{port}/shop?{query}")
        nursery.cancel_scope.cancel()


async def refusal_of(server, address):
    """Return why the login fails, after checking that it hung up and sent no password."""
    with pytest.raises(DatabaseLoginFailed) as raised:
        await log_in(address, PASSWORD)
    await server.ended.acquire()
    assert PASSWORD.encode() not in server.received[0]
    assert address.host not in str(raised.value)
    return str(raised.value)


@pytest.mark.parametrize(
    ("script", "query", "cause"),
    [
        (ASKS_PLAIN, "sslmode=disable", "not verified"),
        (WELCOME, "sslmode=disable", "not verified"),
        (b"N" + ASKS_PLAIN, "", "does not offer TLS"),
        (b"E" + ASKS_PLAIN, "", "invalid answer"),
        (b"S" + WELCOME, "", "handshake"),
    ],
    ids=["plain", "trust", "declined", "error", "injected"],
)
async def test_remote_server_without_tls_gets_no_password(monkeypatch, script, query, cause):
    server = ScriptedServer(script)
    async with listening(server, monkeypatch, query) as address:
        assert cause in await refusal_of(server, address)


@pytest.mark.parametrize(
    ("mode", "cause"), [("verify-full", "certificate"), ("verify-ca", "not verified")]
)
async def test_server_with_another_name_gets_no_password(monkeypatch, tls, tmp_path, mode, cause):
    server = ScriptedServer(ASKS_PLAIN, tls)
    query = f"sslmode={mode}&sslrootcert={tmp_path}/ca.pem"
    async with listening(server, monkeypatch, query) as address:
        assert cause in await refusal_of(server, address)


async def test_localhost_that_resolves_elsewhere_gets_no_password(monkeypatch):
    monkeypatch.setattr(connection, "is_loopback", lambda _peer: False)
    server = ScriptedServer(ASKS_PLAIN)
    async with listening(server, monkeypatch, host="localhost") as address:
        assert "not verified" in await refusal_of(server, address)


async def test_cancel_request_has_the_real_key_and_uses_tls(monkeypatch, tls, tmp_path):
    server = ScriptedServer(WELCOME, tls)
    query = f"sslrootcert={tmp_path}/ca.pem"
    async with listening(server, monkeypatch, query, "127.0.0.1") as address:
        session = await log_in(address, PASSWORD)
        session.close()
        session.close()
        await server.ended.acquire()
        server.script = b""
        assert await session.cancel()
    assert server.received[1] == bytes.fromhex("00000010 04d2162e") + SERVER_KEY


@pytest.mark.parametrize("script", [WELCOME, ACCEPTED + READY + NARROW], ids=["gone", "no key"])
async def test_cancel_that_is_not_possible_does_not_raise(monkeypatch, script):
    async def refuse(_host, _port):
        raise ConnectionRefusedError

    async with listening(ScriptedServer(script), monkeypatch, host="localhost") as address:
        with closing(await log_in(address, PASSWORD)) as session:
            monkeypatch.setattr(trio, "open_tcp_stream", refuse)
            assert not await session.cancel()


async def test_close_wakes_a_waiting_reader(monkeypatch):
    async def close_soon():
        await trio.testing.wait_all_tasks_blocked()
        session.close()

    async with listening(ScriptedServer(WELCOME), monkeypatch, host="localhost") as address:
        session = await log_in(address, PASSWORD)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(close_soon)
            with pytest.raises(trio.ClosedResourceError):
                await session.stream.receive_some()


async def test_silent_server_times_out(monkeypatch):
    monkeypatch.setattr(connection, "LOGIN_TIMEOUT_S", 0.05)
    async with listening(ScriptedServer(b""), monkeypatch, host="localhost") as address:
        with pytest.raises(DatabaseUnreachable, match="did not answer") as raised:
            await log_in(address, PASSWORD)
    assert address.host_and_port in raised.value.hint


async def test_url_sets_the_time_limit_of_the_login(monkeypatch, mock_clock):
    async def hang(_host, _port):
        await trio.sleep_forever()

    mock_clock.autojump_threshold = 0
    monkeypatch.setattr(trio, "open_tcp_stream", hang)
    with pytest.raises(DatabaseUnreachable, match="within 7 s"):
        await log_in(DatabaseAddress.parse("postgresql://a@localhost?connect_timeout=7"), PASSWORD)


@pytest.mark.parametrize("algorithm", [hashes.SHA256(), hashes.SHA512(), None])
def test_binding_uses_the_hash_of_the_certificates_signature(algorithm):
    key = (
        ec.generate_private_key(ec.SECP256R1())
        if algorithm
        else ed25519.Ed25519PrivateKey.generate()
    )
    name = x509.Name.from_rfc4514_string("CN=db")
    now = datetime.now(UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now)
    der = certificate.sign(key, algorithm).public_bytes(serialization.Encoding.DER)
    assert certificate_hash(der) == (
        hashlib.new(algorithm.name, der).digest() if algorithm else b""
    )
    assert certificate_hash(der[:-1]) == b""
