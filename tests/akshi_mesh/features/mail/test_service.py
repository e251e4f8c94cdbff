"""Mail between real engines: at a real nats-server, with hostile peers, and at a hostile broker."""

import itertools
import json
import secrets
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from akshi_mesh.commands.mail import commands
from akshi_mesh.features.mail import mailbox
from akshi_mesh.features.mail.mailbox import TIMEOUT_S, ReadWatch
from akshi_mesh.features.mail.service import MailService
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.circuit import ABSENT, BrokerMessage, subject_name
from akshi_mesh.transport.errors import MailRefused
from akshi_mesh.transport.mail_message import MailCipher, MailMessage
from identity.envelope import Kind
from sandbox.pacing.rate import LoopShare
from sync.clock import Moment
from sync.errors import StoreFull
from sync.messages import pack_hello, unpack_hello
from sync.support import RELEASE
from sync.tasks.events import AgentReady
from sync.tasks.messages import text_parts
from sync.tasks.sender import NewTask
from testnet.broker import running_broker
from tests.brokers import needs_broker, session_at
from tests.sync.engine_node import Everything
from tests.verify.nodes import NETWORK, START_MS, Node, key_of, sealed_by, task_body

pytestmark = pytest.mark.slow("processes")

ANN, ME, EVE = (key_of(name).public_key for name in ("ann", "me", "eve"))
URL = BrokerUrl.parse("nats://127.0.0.1:4222")  # of the in-memory broker
OLD_HELLO = pack_hello(bytes(16), "0.11.0")


def now() -> Moment:
    return Moment(trio.current_time(), START_MS)


class Mailer(Node):
    """An engine and its mail service. It trusts `trusted`, and any node with a valid chain."""

    def __init__(self, name: str, *trusted: bytes, chain: bytes = b"") -> None:
        super().__init__(name, Everything(), now)
        self.trusted = set(trusted)
        self.engine.tasks.mail.is_used = True
        self.engine.handle_task_event(AgentReady("echo"))
        self.urls = []
        self.own = SimpleNamespace(raw=chain, is_over=lambda _: False)
        trust = SimpleNamespace(
            is_trusted=self.trusted.__contains__,
            has_entry=lambda _: False,
            may_dial=lambda _: True,
            members=SimpleNamespace(own=self.own, take=self._take_chain),
        )
        cipher = MailCipher(key_of(name), network=NETWORK)
        self.service = MailService(
            self.engine,
            cipher,
            trust,
            urls=self.urls.copy,
            waiting=self.store.outbox.peers,
            find_member=AsyncMock(return_value=None),
            catch_up=lambda _: trio.lowlevel.checkpoint(),
            clock=now,
        )

    def _take_chain(self, key: bytes, chain: bytes) -> str | None:
        return self.trusted.add(key) if chain == b"valid" else "no such fleet"

    @asynccontextmanager
    async def at(self, session: BrokerSession) -> AsyncIterator[None]:
        self.urls[:] = [session.url]
        async with trio.open_nursery() as nursery:
            await nursery.start(self.service.run)
            await nursery.start(self.service.poster.run)
            nursery.start_soon(self.service.serve, session)
            await trio.testing.wait_all_tasks_blocked()
            yield
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def online(self, url: str, login: str = "") -> AsyncIterator[None]:
        async with session_at(url, self.me, login) as session, self.at(session):
            await self.service.status()
            yield

    def submit(self, peer: bytes) -> bytes:
        with self.engine.transaction():
            return self.engine.tasks.submit(NewTask(peer, "echo", text_parts("hello")), now())[0]

    def is_posted(self, task_id: bytes) -> bool:
        return bool(self.engine.tasks.views.posted_ms(self.engine.tasks.views.get(task_id)))


async def until(claim: Callable[[], object]) -> None:
    with trio.fail_after(60):
        while not claim():
            await trio.sleep(0.02)


def subject(receiver: bytes, sender: bytes) -> str:
    return jetstream.mail_subject(receiver, sender=sender)


def letter(writer: str, *envelopes: bytes, chain: bytes = b"", to: bytes = ME) -> bytes:
    content = MailMessage(pack_hello(bytes(16), RELEASE), envelopes, chain)
    cipher = MailCipher(key_of(writer), network=NETWORK)
    return cipher.encrypt(content, receiver=to, ephemeral_secret=secrets.token_bytes(32))


def task(author: str, message_id: str) -> tuple[bytes, bytes]:
    return sealed_by(author, Kind.TASK, task_body(message_id), expires_ms=START_MS + 60_000)


def confined(**nodes: bytes) -> str:
    users = [{"user": "registrar", "password": "x"}]
    for user, key in nodes.items():
        name = subject_name(key)
        subscribe = [f"akshi.inbox.{name}.>", f"akshi.link.{name}.>"]
        rules = {"publish": jetstream.permissions(name), "subscribe": subscribe}
        users.append({"user": user, "password": "x", "permissions": rules})
    return f"authorization {{ users: {json.dumps(users)} }}"


@needs_broker
async def test_peer_fills_only_its_own_quota_and_member_mail_still_arrives(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jetstream, "PAIR_MESSAGES_MAX", 20)
    ann, me = Mailer("ann", ME, chain=b"valid"), Mailer("me")
    with running_broker(tmp_path, confined(ann=ANN, me=ME, eve=EVE)) as nats:
        async with session_at(nats.url, bytes(32), "registrar:x") as registrar:
            for key in (ANN, ME):
                await jetstream.make_mailbox(registrar, key)
            async with session_at(nats.url, EVE, "eve:x") as eve:
                for _ in range(20):
                    await jetstream.ask(eve, subject(ME, EVE), b"junk")
                    await jetstream.ask(eve, subject(secrets.token_bytes(32), EVE), b"for nobody")
                with pytest.raises(MailRefused, match="maximum messages per subject"):
                    await jetstream.ask(eve, subject(ME, EVE), b"junk")
                with pytest.raises(MailRefused, match="size exceeds"):
                    await jetstream.ask(eve, subject(ANN, EVE), bytes(70_000))
                for forbidden in (subject(ME, ANN), "$JS.API.STREAM.PURGE.AKSHI_MAIL"):
                    with pytest.raises(MailRefused, match="may not use"):
                        await jetstream.ask(eve, forbidden, b"")
                # Eve asks the broker to reply on another sender's subject.
                for asked in (subject(ME, EVE), jetstream.permissions(subject_name(EVE))[1]) * 30:
                    eve.publish(asked, b"", subject(ME, ANN))
                await eve.request(jetstream.permissions(subject_name(EVE))[1])
            info = await jetstream.ask(registrar, "$JS.API.STREAM.INFO.AKSHI_MAIL")
            assert info["state"]["messages"] == 20
            async with ann.online(nats.url, "ann:x"):
                task_id = ann.submit(ME)
                await until(lambda: ann.is_posted(task_id) or ann.service.error(ME)[0])
                assert ann.is_posted(task_id), ann.service.error(ME)
            async with me.online(nats.url, "me:x"):
                await until(lambda: me.started == [task_id] and me.service.is_read())
            assert me.trusted == {ANN}


@needs_broker
async def test_mail_is_reposted_after_broker_data_loss(
    tmp_path: Path,
) -> None:
    ann, me = Mailer("ann", ME), Mailer("me", ANN)
    task_id = ann.submit(ME)
    for name in ("lost", "new"):
        with running_broker(tmp_path / name) as nats:
            async with session_at(nats.url, EVE) as other:
                await jetstream.make_mailbox(other, ME)
            async with ann.online(nats.url):
                await until(lambda: not ann.service.poster.unposted and ann.is_posted(task_id))
            if name == "new":
                async with me.online(nats.url):
                    await until(lambda: me.started == [task_id])


async def test_mail_is_posted_to_a_peer_that_may_have_been_upgraded(tmp_path: Path) -> None:
    ann, me = Mailer("ann", ME), Mailer("me", ANN)
    with ann.engine.transaction():
        ann.engine.support.remember(ME, unpack_hello(OLD_HELLO))
    task_id = ann.submit(ME)
    with running_broker(tmp_path) as nats:
        async with session_at(nats.url, EVE) as other:
            await jetstream.make_mailbox(other, ME)
        async with ann.online(nats.url):
            await until(lambda: ann.is_posted(task_id))
        async with me.online(nats.url):
            await until(lambda: me.started == [task_id])


async def test_mail_of_an_old_release_is_refused_until_its_sender_is_upgraded() -> None:
    me = Mailer("me", ANN)
    first, second = task("ann", "first"), task("ann", "second")
    assert me.engine.receive_mail(ANN, OLD_HELLO, [first[1]], is_late=bool) == 1
    assert me.store.received.get(first[0]) is None
    assert me.engine.support.release_of(ANN) == "0.11.0"

    me.engine.receive_mail(ANN, pack_hello(b"n" * 16, "0.12.0"), [first[1]], is_late=bool)
    me.engine.receive_mail(ANN, OLD_HELLO, [second[1]], is_late=bool)  # it was posted earlier
    assert all(me.store.received.get(task_id) for task_id, _ in (first, second))
    assert me.engine.support.release_of(ANN) == "0.12.0"


class HostileBroker:
    """Answers each request with `info`, and each pull with what was passed to `deliver`."""

    url, payload_bytes_max, refusal = URL, 1 << 20, ""
    lag_s = 0.0

    def __init__(self, info: bytes = b"{}", status: int = 0) -> None:
        self.session = BrokerSession(self, subject_name(ME))
        self.acknowledged, self.pulls, self._numbers = [], 0, {}
        self.info, self._status = info, status

    def subscribe(self, number: int, subject: str, queue: str = "") -> None:
        self._numbers[subject.endswith("*")] = number

    def publish(self, subject: str, data: bytes, reply: str = "") -> None:
        if ".MSG.NEXT." in subject:
            self.pulls += 1
        elif reply:
            self.session.take(
                BrokerMessage(reply, self.info, self._status, "", self._numbers[True])
            )
        else:
            self.acknowledged.append(subject)

    def push(self, subject: str, data: bytes, reply: str = "$JS.ACK.x.0") -> None:
        self.session.take(BrokerMessage(subject, data, 0, reply, self._numbers[False]))

    def announce(self, unfilled: int = 1) -> None:
        """End a pull as a broker does when the next message does not fit."""
        self.session.take(
            BrokerMessage("", b"", mailbox.TOO_LARGE, "", self._numbers[False], unfilled)
        )

    async def deliver(self, subject: str, data: bytes, reply: str = "$JS.ACK.x.0") -> None:
        self.push(subject, data, reply)
        await trio.sleep(1)


async def test_forged_tampered_swapped_and_replayed_mail_has_no_effect(autojump_clock) -> None:
    me, broker = Mailer("me", ANN, EVE), HostileBroker()
    task_id, data = task("ann", "m-1")
    good, stranger = letter("ann", data), key_of("stranger").public_key
    async with me.at(broker.session):
        for where, what in (
            (subject(ME, ANN), letter("eve", data)),
            (subject(ME, EVE), letter("eve", data)),
            (subject(ME, EVE), good),
            (subject(EVE, ANN), good),
            (subject(ME, ME), letter("me", data)),
            (subject(ME, ANN), letter("ann", data, to=EVE)),
            (subject(ME, ANN), good[:-1] + bytes([good[-1] ^ 1])),
            (subject(ME, ANN), b""),
            (subject(ME, ANN), secrets.token_bytes(65_536)),
            (subject(ME, bytes(32)), good),
            (subject(ME, stranger), letter("stranger", task("stranger", "m-2")[1], chain=b"bad")),
            ("\x1b[2J", good),
        ):
            await broker.deliver(where, what)
        assert (len(broker.acknowledged), me.started, me.misdeeds) == (12, [], [])
        assert me.store.peers() == [EVE], "only her own letter has opened"
        await broker.deliver(subject(ME, ANN), good, reply=subject(EVE, ME))
        assert len(broker.acknowledged) == 12, "the broker chooses no other subject"
        for _ in range(3):
            await broker.deliver(subject(ME, ANN), good)
    assert me.started == [task_id]


async def test_mail_is_acknowledged_only_after_commit(autojump_clock) -> None:
    me, broker = Mailer("me", ANN), HostileBroker()
    task_id, data = task("ann", "m-1")

    def fail() -> None:
        raise StoreFull("node.db", "disk full")

    async with me.at(broker.session):
        me.database.before_commit.append(fail)
        try:
            await broker.deliver(subject(ME, ANN), letter("ann", data))
        finally:
            me.database.before_commit.remove(fail)
        assert (broker.acknowledged, me.started) == ([], [])
        await broker.deliver(subject(ME, ANN), letter("ann", data))
    assert (len(broker.acknowledged), me.started) == (1, [task_id])


async def test_mail_flood_is_throttled_and_does_not_block_tasks(
    autojump_clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    each_piece_10_ms = partial(next, itertools.count(0, 0.01))
    monkeypatch.setattr(mailbox, "LoopShare", partial(LoopShare, clock_s=each_piece_10_ms))
    me, broker = Mailer("me", ANN), HostileBroker(b'{"num_pending": 1}')
    task_id, data = task("ann", "m-1")
    heavy = letter("ann", *[data] * 8)
    async with me.at(broker.session):
        began = trio.current_time()
        for _ in range(10_000):
            broker.push(subject(ME, ANN), heavy, "$JS.ACK.x.1")
        await until(lambda: len(broker.acknowledged) >= 2 * mailbox.BATCH)
        assert trio.current_time() - began > 1, "it has paused"
        assert not me.service.is_read()
        await trio.sleep(TIMEOUT_S + 1e-9)  # the sum of the floats may be rounded down
        assert me.service.is_read()
    assert len(broker.acknowledged) <= 2 * mailbox.BATCH + 1
    assert me.started == [task_id]


async def test_broker_without_jetstream_is_reported_and_blocks_no_task(autojump_clock) -> None:
    me, broker = Mailer("me", ANN), HostileBroker(status=ABSENT)
    async with me.at(broker.session):
        me.submit(ANN)
        me.service.is_read()
        await trio.sleep(0.5)
        assert me.service.is_read()
        (box,) = (await me.service.status()).boxes
        assert box.words.startswith(
            f"no mail at {URL}: the broker has no JetStream; start it with: nats"
        )
        assert "no JetStream" in me.service.error(ANN)[0]
    assert broker.pulls == 0


def test_mailbox_must_be_reread_after_suspend() -> None:
    watch = ReadWatch()
    assert not watch.is_read(0, slept_s=0)
    watch.found_empty(0.1)
    assert watch.is_read(0.2, slept_s=0)
    assert not watch.is_read(0.3, slept_s=3_600)
    assert watch.is_read(0.3 + TIMEOUT_S + 1, slept_s=3_600), "the broker is away"
    assert not watch.is_read(0.3 + TIMEOUT_S + 2, slept_s=7_200)


async def test_mail_is_not_posted_to_untrusted_key(
    autojump_clock,
) -> None:
    me, broker = Mailer("me"), HostileBroker()
    async with me.at(broker.session):
        task_id = me.submit(EVE)
        await trio.sleep(600)
        assert "neither trusted" in me.service.error(EVE)[0]
        assert not me.is_posted(task_id)
        me.trusted.add(EVE)
        await trio.sleep(61)
        assert me.is_posted(task_id)


@needs_broker
async def test_member_does_not_create_stream_at_fleet_broker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jetstream, "FLEET_API", jetstream.API)  # this broker would allow it
    me = Mailer("me")
    me.service.is_of_fleet = lambda _url: True
    with running_broker(tmp_path) as nats:
        async with me.online(nats.url), session_at(nats.url, ANN) as other:
            assert "the registrar creates mailboxes" in (await me.service.status()).boxes[0].hint
            with pytest.raises(MailRefused, match="stream not found"):
                await jetstream.ask(other, "$JS.API.STREAM.INFO.AKSHI_MAIL")


async def test_mail_is_read_only_after_catching_up_on_revocations(autojump_clock) -> None:
    me, broker = Mailer("me", ANN, EVE), HostileBroker()
    task_id, data = task("ann", "m-1")

    async def hear_of_eve(_session: BrokerSession) -> None:
        await trio.sleep(0.5)
        me.trusted.remove(EVE)

    me.service.catch_up = hear_of_eve
    async with me.at(broker.session):
        await broker.deliver(subject(ME, EVE), letter("eve", task("eve", "m-2")[1]))
        await broker.deliver(subject(ME, ANN), letter("ann", data))
    assert (me.started, me.store.peers()) == ([task_id], [ANN])


async def test_expired_member_posts_mail_after_renewal(autojump_clock) -> None:
    me, broker = Mailer("me", ANN), HostileBroker()
    me.own.is_over = lambda _: True
    async with me.at(broker.session):
        task_id = me.submit(ANN)
        await trio.sleep(5)
        assert "this node's fleet membership has expired" in me.service.error(ANN)[0]
        assert not me.is_posted(task_id)
        me.own.is_over = lambda _: False
        await until(lambda: me.is_posted(task_id))


async def test_first_pull_waits_for_mailbox_leader(autojump_clock) -> None:
    me, broker = Mailer("me"), HostileBroker(b'{"cluster": {"replicas": []}}')
    async with me.at(broker.session):
        await trio.sleep(3)
        assert broker.pulls == 0
        broker.info = b'{"cluster": {"replicas": [], "leader": "akshi-2"}}'
        await trio.sleep(1)
        assert broker.pulls == 1


async def test_member_reposts_after_registrar_recreates_lost_mailbox(
    autojump_clock,
) -> None:
    me, broker = Mailer("me", ANN), HostileBroker()
    me.service.is_of_fleet = lambda _: True

    def posts() -> int:
        return me.database.value("SELECT sum(posts) FROM tasks_posted")

    async with me.at(broker.session):
        me.submit(ANN)
        await until(lambda: posts() == 1)
        broker.info = json.dumps({"error": {"err_code": jetstream.NO_STREAM}}).encode()
        await trio.sleep(60)
        broker.info = b"{}"
        await until(lambda: posts() == 2)


async def test_mail_is_posted_only_after_flush(autojump_clock) -> None:
    me, broker, is_flushed = Mailer("me", ANN), HostileBroker(), trio.Event()
    me.service.poster.flushed = is_flushed.wait
    async with me.at(broker.session):
        task_id = me.submit(ANN)
        await trio.sleep(2)
        assert not me.is_posted(task_id)
        is_flushed.set()
        await until(lambda: me.is_posted(task_id))


@pytest.mark.parametrize("ending", ["delivered", "expired"])
async def test_status_names_stall_across_connections(autojump_clock, capsys, ending) -> None:
    me, broker = Mailer("me", ANN), HostileBroker(b'{"num_pending": 1}')
    async with me.at(broker.session):
        broker.announce()
        await trio.sleep(1)
        assert not (await me.service.status()).stalls
        await trio.sleep(129)
        status = await me.service.status()
        assert "none has arrived for 130 s" in status.stalls[0].why
        assert not status.boxes[0].why, "doctor still passes"
    commands._print_status(await me.service.status())
    printed = capsys.readouterr()
    assert f"stalled at {URL}: mail is waiting" in printed.out
    assert "the connection was lost" in printed.out
    assert "write_deadline" in printed.err
    broker = HostileBroker(b'{"num_pending": %d}' % (ending == "delivered"))
    async with me.at(broker.session):
        if ending == "delivered":
            broker.announce()
            assert (await me.service.status()).stalls
            await broker.deliver(subject(ME, ANN), letter("ann", task("ann", "m-1")[1]))
    assert not (await me.service.status()).stalls


async def test_fetch_waits_for_messages_that_its_status_has_overtaken(autojump_clock) -> None:
    me, broker = Mailer("me", ANN), HostileBroker()
    async with me.at(broker.session):
        broker.announce()
        broker.announce(unfilled=mailbox.BATCH - 2)
        await broker.deliver(subject(ME, ANN), b"first")
        assert broker.pulls == 2
        await broker.deliver(subject(ME, ANN), b"second")
        assert (broker.pulls, len(broker.acknowledged)) == (3, 2)
