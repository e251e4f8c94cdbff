"""The relay of one database connection, between two in-memory streams."""

import random
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
from trio.testing import lockstep_stream_pair, wait_all_tasks_blocked

from sandbox.postgres.messages import error_response, message
from sandbox.runtimes.native.loopback.postgres.pipe import CHUNK_BYTES, SERVER_CLOSED, DatabasePipe
from sandbox.runtimes.postgres_port import DatabaseTraffic

QUERY = b"Q\0\0\0\6;\0"
READY = b"Z\0\0\0\5I"
TERMINATE = b"X\0\0\0\4"
FAREWELL = message(b"E", b"SFATAL\0C57P05\0Ma private row\0\0")
NOTIFICATION = message(b"A", b"\0\0\0\1news\0tea\0")


@asynccontextmanager
async def piped():
    """Yield both ends of a pipe. Bytes pass while `ends.open` is set."""
    driver, from_driver = lockstep_stream_pair()
    server, from_server = lockstep_stream_pair()
    ends = SimpleNamespace(driver=driver, server=server, traffic=DatabaseTraffic())
    ends.open = trio.Event()
    ends.open.set()

    async def admit(_is_sending):
        await ends.open.wait()
        return [ends.traffic]

    ends.pipe = DatabasePipe(from_driver, from_server, admit)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ends.pipe.run)
        yield ends
        nursery.cancel_scope.cancel()


async def passed(source, target, data):
    received = bytearray()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(source.send_all, data)
        while len(received) < len(data):
            received += await target.receive_some()
    await wait_all_tasks_blocked()
    return received


@pytest.mark.parametrize("seed", range(3))
async def test_bytes_arrive_unchanged_and_are_counted(seed):
    chance = random.Random(seed)
    sent, answered = (chance.randbytes(chance.randrange(1, 3 * CHUNK_BYTES)) for _ in range(2))
    async with piped() as ends:
        assert await passed(ends.driver, ends.server, sent) == sent
        assert await passed(ends.server, ends.driver, answered) == answered
    assert (ends.traffic.sent_bytes, ends.traffic.received_bytes) == (len(sent), len(answered))


async def test_pipe_holds_one_chunk_for_a_driver_that_does_not_read(autojump_clock):
    async with piped() as ends:
        with trio.move_on_after(1):
            await ends.server.send_all(bytes(10 * CHUNK_BYTES))
    assert ends.traffic.received_bytes == CHUNK_BYTES


@pytest.mark.parametrize(("source", "target"), [("driver", "server"), ("server", "driver")])
async def test_no_byte_passes_without_an_admission(autojump_clock, source, target):
    async with piped() as ends:
        ends.open = trio.Event()
        await getattr(ends, source).send_all(QUERY)
        with trio.move_on_after(1) as waiting:
            await getattr(ends, target).receive_some()
        assert waiting.cancelled_caught
        ends.open.set()
        assert await getattr(ends, target).receive_some() == QUERY


async def test_goodbye_needs_no_admission_once_everything_is_answered():
    async with piped() as ends:
        await passed(ends.driver, ends.server, QUERY)
        await passed(ends.server, ends.driver, READY[:2])
        assert not ends.pipe.is_between_messages
        await passed(ends.server, ends.driver, READY[2:])
        assert ends.pipe.is_between_messages
        ends.open = trio.Event()
        assert await passed(ends.driver, ends.server, TERMINATE) == TERMINATE
    assert ends.pipe.has_quit
    assert not ends.traffic.was_cut


async def close_between_tasks(ends, *pieces):
    ends.open = trio.Event()
    for piece in pieces:
        await ends.server.send_all(piece)
        await trio.sleep(1)
    await ends.server.aclose()
    await wait_all_tasks_blocked()


@pytest.mark.parametrize("cut", [1, 9, len(FAREWELL)])
async def test_servers_close_passes_between_tasks_with_its_code_alone(autojump_clock, cut):
    async with piped() as ends:
        await close_between_tasks(ends, *filter(None, (FAREWELL[:cut], FAREWELL[cut:])))
        with trio.fail_after(1):
            assert await ends.driver.receive_some() == error_response(SERVER_CLOSED, "57P05")
        await wait_all_tasks_blocked()
        assert ends.pipe.has_server_closed
    assert ends.traffic.received_bytes == 0


@pytest.mark.parametrize(
    "data", [NOTIFICATION + FAREWELL, FAREWELL + READY, FAREWELL * 999], ids=len
)
async def test_other_bytes_before_a_close_wait_and_are_not_lost(autojump_clock, data):
    async with piped() as ends:
        await close_between_tasks(ends, data)
        with trio.move_on_after(1) as waiting:
            await ends.driver.receive_some()
        assert waiting.cancelled_caught
        ends.open.set()
        assert await ends.driver.receive_some(CHUNK_BYTES) == data


async def test_servers_farewell_reaches_a_task_unchanged():
    async with piped() as ends:
        assert await passed(ends.server, ends.driver, FAREWELL) == FAREWELL


async def test_goodbye_before_the_answer_leaves_the_statement_cut():
    async with piped() as ends:
        await passed(ends.driver, ends.server, QUERY)
        await passed(ends.driver, ends.server, TERMINATE)
    assert not ends.pipe.has_quit
    assert ends.traffic.was_cut


def messages(kinds):
    """Return a message of each kind. A row looks like the end of an answer."""
    bodies = {"S": b"", "H": b"", "c": b"", "Z": b"I", "D": READY}
    return b"".join(message(kind.encode(), bodies.get(kind, b"SZ\0")) for kind in kinds)


@pytest.mark.parametrize(
    ("dialog", "is_cut"),
    [
        ("PDH 1tn", False),  # asyncpg's prepare
        ("Q CZ PDH 1tn", False),
        ("PBESPBES 12CZ", True),
        ("PBESPBES 12CZ12CZ", False),
        ("QQ CZ", True),
        ("Q CZ PBEH 12C", True),  # the statement may be a COMMIT
        ("PBEH 12C S Z", False),
        ("Q TD", True),
        ("F VZ", False),
        ("Q G ddc CZ", False),
        ("PBES 12G ddcS CZ", False),  # the server ignores the first Sync
        ("PBES 12G ddfS EZ", False),
        ("PBES 12G ddc C", True),
        ("PBES 12G ddcS C", True),
    ],
)
@pytest.mark.parametrize("piece_bytes", [1, 4, 7, 1_000])
async def test_connection_is_cut_only_if_an_answer_is_missing(dialog, is_cut, piece_bytes):
    async with piped() as ends:
        source, target = ends.driver, ends.server
        for data in map(messages, dialog.split()):
            for start in range(0, len(data), piece_bytes):
                await passed(source, target, data[start : start + piece_bytes])
            source, target = target, source
        assert bool(ends.traffic.busy) == is_cut
        assert ends.pipe.is_between_messages
        await passed(ends.driver, ends.server, TERMINATE)
    assert ends.traffic.was_cut == is_cut


async def test_open_transaction_is_busy_but_its_close_is_no_cut():
    async with piped() as ends:
        await passed(ends.driver, ends.server, QUERY)
        await passed(ends.server, ends.driver, message(b"Z", b"T"))
        await passed(ends.driver, ends.server, messages("PDH"))
        assert ends.traffic.busy
    assert not ends.traffic.was_cut
