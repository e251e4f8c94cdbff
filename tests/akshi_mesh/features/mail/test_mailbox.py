"""A mailbox's pull requests, on the oldest and the newest supported nats-server."""

import random
from contextlib import asynccontextmanager

import pytest
import trio

from akshi_mesh.features.mail import mailbox as mailbox_module
from akshi_mesh.features.mail.mailbox import BATCH, Mailbox
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.circuit import subject_name
from testnet import broker
from testnet.slow_path import SlowPath
from testnet.workload import LinkShape
from tests.brokers import needs_broker, session_at

pytestmark = [pytest.mark.slow("processes"), needs_broker]
ME = bytes([1]) * 32
SUBJECT = jetstream.mail_subject(ME, sender=bytes(32))


@pytest.fixture(params=[broker.OLDEST, broker.NEWEST], ids=["oldest", "newest"])
def url(request, tmp_path, monkeypatch):
    monkeypatch.setattr(broker, "find_nats_server", lambda: str(request.param))
    with broker.running_broker(tmp_path) as nats:
        yield nats.url


@asynccontextmanager
async def reading(session, *, refusals=0, **options):
    """Read the mailbox, and yield a channel of its messages. The first `refusals` are not acked."""
    put, received = trio.open_memory_channel(1_000)
    left = iter(range(refusals))

    async def take(message, _is_last):
        put.send_nowait(message.data)
        return next(left, None) is None

    mailbox = Mailbox(
        session, ME, take=take, made=lambda: None, found=lambda: None, is_of_fleet=False, **options
    )
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(mailbox.run)
            await mailbox.tried.wait()
            yield received
            nursery.cancel_scope.cancel()


async def wait_for_pulls(session, count):
    """Wait until the broker holds `count` open pull requests, and return the consumer's state."""
    subject = f"{jetstream.API}.CONSUMER.INFO.{jetstream.STREAM}.{subject_name(ME)}"
    with trio.fail_after(60):
        while (info := await jetstream.ask(session, subject))["num_waiting"] != count:
            await trio.sleep(0.02)
    return info


async def test_pull_of_stopped_node_does_not_take_new_mail(url):
    # The connection stays open, because a cluster also keeps the pull of a node that has gone.
    async with session_at(url, ME) as abandoned, session_at(url, ME) as restarted:
        async with reading(abandoned):
            await wait_for_pulls(abandoned, 1)
        await jetstream.ask(restarted, SUBJECT, b"hello")
        info = await wait_for_pulls(restarted, 0)
        assert (info["num_pending"], info["num_ack_pending"]) == (1, 0)
        async with reading(restarted) as received:
            assert await received.receive() == b"hello"


async def test_mailbox_reads_backlog_and_later_mail_in_order(url):
    backlog = [b"%d" % number for number in range(2 * BATCH + 1)]
    async with session_at(url, ME) as session:
        await jetstream.make_mailbox(session, ME)
        for data in backlog:
            await jetstream.ask(session, SUBJECT, data)
        async with reading(session) as received:
            assert [await received.receive() for _ in backlog] == backlog
            await jetstream.ask(session, SUBJECT, b"later")
            assert await received.receive() == b"later"


async def test_unacknowledged_mail_is_redelivered(url, monkeypatch):
    monkeypatch.setattr(jetstream, "ACK_WAIT_S", 1)
    async with session_at(url, ME) as session, reading(session, refusals=1) as received:
        await jetstream.ask(session, SUBJECT, b"hello")
        assert [await received.receive(), await received.receive()] == [b"hello", b"hello"]


async def post(session, sizes):
    backlog = [bytes([number]) * size for number, size in enumerate(sizes)]
    await jetstream.make_mailbox(session, ME)
    for data in backlog:
        await jetstream.ask(session, SUBJECT, data)
    return backlog


def record_fetches(session):
    """Return a list that gets the sizes of the messages that each pull delivers."""
    fetches = []
    publish, take = session.publish, session.take

    def publishing(subject, *rest):
        if ".MSG.NEXT." in subject:
            fetches.append([])
        return publish(subject, *rest)

    def taking(message):
        if message.subject == SUBJECT:
            fetches[-1].append(len(message.data))
        take(message)

    session.publish, session.take = publishing, taking
    return fetches


async def test_fetches_grow_to_full_batches_on_fast_link(url, monkeypatch):
    monkeypatch.setattr(mailbox_module, "CROSSING_S", 600)  # so that load is not a slow link
    async with session_at(url, ME) as session:
        backlog = await post(session, [jetstream.POSTED_BYTES_MAX] * 63)
        fetches = record_fetches(session)
        async with reading(session) as received:
            assert [await received.receive() for _ in backlog] == backlog
    assert [len(sizes) for sizes in fetches[:7]] == [0, 1, 3, 11, BATCH, BATCH, BATCH]


async def test_slow_link_gets_small_fetches_of_varied_mail(url, monkeypatch):
    monkeypatch.setattr(mailbox_module, "CROSSING_S", 1e-6)
    chance = random.Random(1)
    sizes = [100] * BATCH + [chance.choice((100, 9_000, 50_000, 65_000)) for _ in range(30)]
    async with session_at(url, ME) as session:
        backlog = await post(session, sizes)
        fetches = record_fetches(session)
        async with reading(session) as received:
            assert [await received.receive() for _ in backlog] == backlog
    assert max(map(sum, fetches)) < 70_000


async def test_mail_slower_than_ack_wait_crosses_only_one_connection_once(url, monkeypatch):
    monkeypatch.setattr(jetstream, "ACK_WAIT_S", 1)
    monkeypatch.setattr(mailbox_module, "CROSSING_S", 0.5)
    path = SlowPath(LinkShape(320, 0.05))
    turn = trio.Lock()
    async with (
        session_at(url, ME) as sender,
        path.proxy(url.removeprefix("nats://")) as address,
        session_at(f"nats://{address}", ME) as first,
        session_at(f"nats://{address}", ME) as second,
    ):
        backlog = await post(sender, [60_000] * 2)
        async with reading(first, turn=turn) as received:
            while not turn.locked():
                await trio.sleep(0.01)
            async with reading(second, turn=turn):
                assert [await received.receive() for _ in backlog] == backlog
    assert path.carried_bytes < 140_000


async def test_long_pull_of_metered_node_ends_when_mail_arrives(url):
    async with session_at(url, ME) as session:
        session.is_metered = lambda: True
        async with reading(session) as received:
            await wait_for_pulls(session, 1)
            await jetstream.ask(session, SUBJECT, b"hello")
            assert await received.receive() == b"hello"
