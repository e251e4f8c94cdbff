"""The TLS stream, with trio's own at the other end."""

import random
import socket
import ssl

import pytest
import trio

from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.login import receive_exactly
from sandbox.postgres.tls import DatabaseTlsStream, tls_context
from tests.postgres import write_certificates


@pytest.fixture
async def pair(tmp_path):
    write_certificates(tmp_path / "ca.pem", tmp_path / "crt", tmp_path / "key")
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    near, far = socket.socketpair()
    with near, trio.socket.from_stdlib_socket(far) as far_socket:
        context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # like the node, on Python 3.13 and later
        ours = DatabaseTlsStream(FastSocketStream(near), context, "127.0.0.1")
        theirs = trio.SSLStream(
            trio.SocketStream(far_socket), serving, server_side=True, https_compatible=True
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ours.handshake)
            nursery.start_soon(theirs.do_handshake)
        yield ours, theirs


@pytest.mark.parametrize("seed", range(3))
async def test_bytes_of_any_size_pass_in_both_directions_at_once(pair, seed):
    ours, theirs = pair
    rng = random.Random(seed)
    pieces = [rng.randbytes(rng.choice([1, 700, 16_385, 400_000])) for _ in range(12)]
    whole = b"".join(pieces)

    async def send(stream):
        for piece in pieces:
            await stream.send_all(piece)

    async def receive(stream):
        received = bytearray()
        while len(received) < len(whole):
            size_bytes = rng.choice([1, 5_000, 300_000])
            data = await stream.receive_some(size_bytes)
            assert 0 < len(data) <= size_bytes
            received += data
        assert received == whole

    async with trio.open_nursery() as nursery:
        for stream in (ours, theirs):
            nursery.start_soon(send, stream)
            nursery.start_soon(receive, stream)


async def test_one_read_returns_all_records_that_have_arrived(pair):
    ours, theirs = pair
    for _ in range(5):
        await theirs.send_all(b"row")
    assert await ours.receive_some() == b"row" * 5


@pytest.mark.parametrize("is_orderly", [True, False])
async def test_data_before_the_end_is_delivered(pair, is_orderly):
    ours, theirs = pair
    await theirs.send_all(b"last")
    if is_orderly:
        with pytest.raises(ssl.SSLWantReadError):
            theirs._ssl_object.unwrap()
        await theirs.transport_stream.send_all(theirs._outgoing.read())
    else:
        await theirs.aclose()
    assert await receive_exactly(ours, 4) == b"last"
    assert [await ours.receive_some(), await ours.receive_some()] == [b"", b""]


async def test_replies_that_pile_up_unsent_break_the_stream(pair):
    ours, theirs = pair
    ours._outgoing.write(bytes(20_000))  # `ssl` cannot ask for the renegotiations that cause this
    await theirs.send_all(b"more")
    with pytest.raises(trio.BrokenResourceError):
        await ours.receive_some()


def test_server_must_speak_tls_1_2():
    context = tls_context(DatabaseAddress.parse("postgresql://a@db"))
    assert context.minimum_version == ssl.TLSVersion.TLSv1_2


async def test_forged_record_breaks_the_stream(pair):
    ours, theirs = pair
    await theirs.transport_stream.send_all(b"\x17\3\3\0\x20" + bytes(32))
    with pytest.raises(trio.BrokenResourceError):
        await ours.receive_some()
    with pytest.raises(trio.BrokenResourceError):
        await ours.send_all(b"more")
