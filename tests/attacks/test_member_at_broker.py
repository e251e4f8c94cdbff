"""A member of a fleet, and the holder of a line, at the real broker that `fleet init` configures.

Each refusal stands beside the same act on the member's own subjects, which the broker allows.
"""

import json
import os
import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.fleet import operations
from akshi_mesh.features.fleet.accounts import BrokerAccounts, credentials, login_key
from akshi_mesh.features.fleet.line import FleetInvitation
from akshi_mesh.features.fleet.messages import RegistrarRequest, RequestKind, seal_request
from akshi_mesh.features.fleet.registrar_client import (
    BrokerLogin,
    RegistrarClient,
    own_session,
    subject_of,
)
from akshi_mesh.features.trust.fleet_links import ASK, ListRank
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.circuit import DENIED, subject_name
from akshi_mesh.transport.errors import LoginRefused, MailRefused
from akshi_mesh.transport.kept_lists import LISTS
from identity.files import load_node_key
from identity.keys import SigningKey
from testnet.fleet import enrol, running_fleet
from tests.brokers import needs_broker
from tests.forks import ForkedNode

pytestmark = [pytest.mark.slow("processes"), needs_broker]
STREAM, LETTERS = jetstream.STREAM, jetstream.LETTERS
API = jetstream.FLEET_API
TIMEOUT_S = 60


@pytest.fixture(scope="module")
def fleet():
    with (
        tempfile.TemporaryDirectory(prefix="akshi") as short,
        running_fleet(Path(short), {}, node_class=ForkedNode) as running,
    ):
        yield running


async def member(fleet, *tags, line=None):
    key = SigningKey(os.urandom(32))
    (one,) = await enrol(line or fleet.invite(*tags), [key], prefix=os.urandom(4).hex())
    return one, subject_name(key.public_key)


def logged_in(fleet, login: str, holder: bytes, url: str = ""):
    return own_session(BrokerAccess(BrokerUrl.parse(url or fleet.url), login=login), holder)


async def is_denied(session, act) -> bool:
    """Do `act`, and return whether the broker has refused it before it answers a later request."""
    connection, probe = session._connection, "akshi.probe"
    refusals, take = [], session.take

    def watch(delivery) -> None:
        if delivery.status == DENIED:
            refusals.append(delivery.subject)
        take(delivery)

    session.take = watch
    act()
    assert (await session.request(probe, within_s=TIMEOUT_S)).status == DENIED, connection.refusal
    session.take = take
    return refusals != [probe]


async def may_publish(session, subject: str) -> bool:
    return not await is_denied(session, lambda: session.publish(subject, b""))


async def may_subscribe(session, subject: str, queue: str = "") -> bool:
    return not await is_denied(session, lambda: session.subscribe(subject, bool, queue=queue))


async def test_a_member_reads_only_its_own_subjects_and_pools(fleet):
    (evil, me), (_, other) = await member(fleet, "ci", "x"), await member(fleet, "gpu")
    async with logged_in(fleet, evil.login, evil.key.public_key) as session:
        for subject in ("akshi.link.{}.*.*", "akshi.inbox.{}.>", "akshi.claim.{}.*.*"):
            assert await may_subscribe(session, subject.format(me))
            assert not await may_subscribe(session, subject.format(other))
            assert not await may_subscribe(session, subject.format("*"))
        for subject in (
            ">",
            f"{LETTERS}.>",
            f"{LETTERS}.{other}.*",
            "akshi.registrar.>",
            "$SYS.>",
        ):
            assert not await may_subscribe(session, subject)
        for tag, may in (("ci", True), ("x", True), ("gpu", False), ("*", False)):
            assert await may_subscribe(session, f"akshi.pool.{tag}.clerk.*", "pool") == may


async def test_a_member_publishes_only_in_its_own_name(fleet):
    (evil, me), (_, other) = await member(fleet), await member(fleet)
    async with logged_in(fleet, evil.login, evil.key.public_key) as session:
        for subject in (
            "akshi.link.X.{}.c",
            LETTERS + ".X.{}",
            "akshi.pool.gpu.clerk.{}",
            "akshi.claim.X.{}.b",
            "akshi.registrar.X.{}",
        ):
            assert await may_publish(session, subject.format(me))
            assert not await may_publish(session, subject.format(other))
        for subject in ("akshi.fleet.revoked", f"akshi.inbox.{other}.a", "$SYS.REQ.CLAIMS.UPDATE"):
            assert not await may_publish(session, subject)
        assert not await may_publish(session, f"{LISTS}.{me}")


async def test_a_member_reaches_only_its_own_mailbox_and_may_send_no_request_about_the_stream(
    fleet,
):
    (evil, me), (victim, other) = await member(fleet), await member(fleet)
    async with logged_in(fleet, evil.login, evil.key.public_key) as session:
        await ask(session, f"{LETTERS}.{other}.{me}", b"a letter")
        for request in (
            f"CONSUMER.MSG.NEXT.{STREAM}.{other}",
            f"CONSUMER.INFO.{STREAM}.{other}",
            f"CONSUMER.DELETE.{STREAM}.{other}",
            f"CONSUMER.DURABLE.CREATE.{STREAM}.{me}",
            f"CONSUMER.CREATE.{STREAM}",
            *(f"STREAM.{act}.{STREAM}" for act in ("PURGE", "DELETE", "UPDATE", "MSG.GET")),
            f"STREAM.CREATE.{STREAM}",
            "STREAM.CREATE.OWN",
        ):
            for api in ("$JS.API", API):
                assert not await may_publish(session, f"{api}.{request}")
        for form in ("{}.{}.1.1.1.1.0", "_.hash.{}.{}.1.1.1.1.0"):
            assert await may_publish(session, "$JS.ACK." + form.format(STREAM, me))
            assert not await may_publish(session, "$JS.ACK." + form.format(STREAM, other))
        for mixed in (f"{other}.{STREAM}.{me}.1.1.0", f"{me}.{STREAM}.{other}.1.1.1.1.0"):
            assert not await may_publish(session, f"$JS.ACK.{STREAM}.{mixed}")
    async with logged_in(fleet, victim.login, victim.key.public_key) as session:
        letter = await fetch(session, f"{API}.CONSUMER.MSG.NEXT.{STREAM}.{other}")
        assert letter.data == b"a letter"


async def test_no_answer_of_the_broker_becomes_a_request_to_jetstream(fleet):
    await try_all_reply_subjects(fleet, fleet.url)


async def test_jetstream_does_not_listen_in_the_account_of_the_members(fleet):
    """Even a login without limits gets no answer there, also after the account has changed."""
    await member(fleet, line=(line := fleet.invite()))
    assert not fleet.registrar.client.call(operations.revoke, joined_by=line).broker_trouble
    key, stream_info = load_node_key(fleet.registrar.home.path, None), f"STREAM.INFO.{STREAM}"
    login = BrokerAccounts(key, FleetInvitation.parse(line).contact.fleet).registrar_login()
    async with logged_in(fleet, login, key.public_key) as session:
        heard = []
        session.subscribe(inbox := session.new_inbox(), heard.append)
        for request in ("INFO", stream_info):
            session.publish(f"$JS.API.{request}", b"", inbox)
        assert (await ask(session, f"{API}.{stream_info}"))["config"]["name"] == STREAM
    assert not [one for one in heard if one.data]


async def try_all_reply_subjects(fleet, url: str) -> None:
    """A member at `url` makes the broker answer in each way, to each subject that could harm."""
    (evil, me), (victim, other) = await member(fleet), await member(fleet)
    info, pull = (f"{API}.CONSUMER.{act}.{STREAM}" for act in ("INFO", "MSG.NEXT"))
    acts = [f"CONSUMER.{act}.{STREAM}.{other}" for act in ("MSG.NEXT", "DELETE")]
    acts += [f"STREAM.{act}.{STREAM}" for act in ("PURGE", "DELETE")]
    async with (
        logged_in(fleet, evil.login, evil.key.public_key, url) as session,
        logged_in(fleet, victim.login, victim.key.public_key) as third,
    ):
        await wait_answered(session, f"{LETTERS}.nobody.{me}")
        await wait_answered(session, f"{info}.{me}")
        await wait_answered(third, f"{info}.{other}")
        for _ in range(3):  # a new cluster drops mail until all its servers know the mailbox
            await ask(session, f"{LETTERS}.{other}.{me}", bytes(jetstream.POSTED_BYTES_MAX))
            if await gets_mail(third, f"{info}.{other}"):
                break
        held = await fetch(third, f"{pull}.{other}")
        replies = [f"{api}.{act}" for api in ("$JS.API", API) for act in acts]
        for reply in (*replies, held.reply, f"{LETTERS}.{other}.{other}"):
            for body in (b"", b"{}"):  # a letter that is pulled is the body of the request
                for _ in range(3):
                    await ask(session, f"{LETTERS}.{me}.{me}", body)
                own = await fetch(session, f"{pull}.{me}")
                for subject, data in (
                    (f"{pull}.{me}", b"1"),
                    (own.reply, b"+NXT"),
                    (own.reply, b""),
                    (f"{pull}.{me}", b"{malformed"),  # answered by a status
                    (f"{info}.{me}", b""),
                    (f"{LETTERS}.nobody.{me}", b""),
                    (f"akshi.link.nobody.{me}.c", b""),  # answered by 503
                ):
                    session.publish(subject, data, reply)
                await ask(session, f"{info}.{me}")
        await ask(session, f"{LETTERS}.{other}.{me}", b"the last")
        assert (await fetch(third, f"{pull}.{other}")).data in (held.data, b"the last")
        state = await ask(third, f"{info}.{other}")
        assert state["num_pending"] + state["num_ack_pending"] == 2
        assert (state["delivered"]["consumer_seq"], state["num_waiting"]) == (2, 0)


async def ask(session, subject: str, data: bytes = b""):
    return jetstream.read_answer((await session.request(subject, data, within_s=TIMEOUT_S)).data)


async def wait_answered(session, subject: str) -> None:
    """A cluster is silent until it has chosen a leader for the stream, and for each mailbox."""
    with trio.fail_after(TIMEOUT_S):
        while True:
            with suppress(MailRefused):
                if not jetstream.lacks_leader(await jetstream.ask(session, subject)):
                    return
            await trio.sleep(0.1)


async def gets_mail(session, info: str) -> bool:
    with trio.move_on_after(20):
        while True:
            if (await ask(session, info))["num_pending"]:
                return True
            await trio.sleep(0.1)
    return False


async def fetch(session, pull: str):
    """Return the next letter. A pull is lost while a mailbox in a cluster has no leader."""
    asking = json.dumps({"batch": 1, "expires": jetstream.NS}).encode()
    put, answers = trio.open_memory_channel(TIMEOUT_S)
    session.subscribe(inbox := session.new_inbox(), put.send_nowait)
    with trio.fail_after(TIMEOUT_S):
        while True:
            session.publish(pull, asking, inbox)
            with trio.move_on_after(10):
                if not (answer := await answers.receive()).status:
                    return answer


async def test_the_jwt_of_another_key_and_no_login_are_refused(fleet):
    (evil, _), (victim, _) = await member(fleet), await member(fleet)
    stolen, fleet_key = (
        victim.login.splitlines()[1],
        FleetInvitation.parse(fleet.invite()).contact.fleet,
    )
    for login in (
        "",
        credentials(stolen, login_key(evil.key.seed, fleet_key)),
        credentials(stolen, victim.key),
    ):
        with pytest.raises(LoginRefused):
            async with logged_in(fleet, login, victim.key.public_key):
                pass


async def test_the_login_of_a_line_reaches_only_the_registrar(fleet):
    line, (_, other) = FleetInvitation.parse(fleet.invite("gpu")), await member(fleet)
    name = subject_name(line.id)
    async with logged_in(fleet, line.login, line.id) as session:
        assert await may_publish(session, subject_of(line.contact.registrar, name))
        for subject in (
            f"akshi.link.{other}.{name}.c",
            f"{LETTERS}.{other}.{name}",
            f"akshi.registrar.{other}.{name}",
        ):
            assert not await may_publish(session, subject)
        for subject in ("akshi.pool.gpu.*.*", "akshi.fleet.revoked"):
            assert not await may_subscribe(session, subject)
    with pytest.raises(LoginRefused):  # its end is signed
        async with logged_in(fleet, replace(line, until_s=line.until_s + 1).login, line.id):
            pass


@pytest.mark.parametrize(
    ("how", "why"), [("spent", "used up"), ("ended", "ended"), ("revoked", "revoked")]
)
async def test_a_line_that_is_over_lets_nobody_in(fleet, how, why):
    text = fleet.invite(uses=1 if how == "spent" else 2)
    line, (first, _), key = (
        FleetInvitation.parse(text),
        await member(fleet, line=text),
        SigningKey(os.urandom(32)),
    )
    if how == "ended":
        fleet.registrar.client.call(operations.end, text)
    elif how == "revoked":
        assert not fleet.registrar.client.call(operations.revoke, joined_by=text).broker_trouble
    login = login_key(key.seed, line.contact.fleet).public_key
    request = RegistrarRequest(RequestKind.JOIN, key.public_key, 0, line.secret, login, "late")
    client = RegistrarClient(key, line.contact, wall_ms, [BrokerLogin(line.id, line.login)])
    with pytest.raises(Denied, match=why):
        await client.ask(request, timeout_s=TIMEOUT_S)
    is_in = True
    try:
        async with logged_in(fleet, first.login, first.key.public_key):
            pass
    except LoginRefused:
        is_in = False
    assert is_in == (how != "revoked")


async def test_the_registrar_answers_to_no_subject_of_a_third_node(fleet):
    (evil, me), (victim, other) = await member(fleet), await member(fleet)
    contact, heard = FleetInvitation.parse(fleet.invite()).contact, []
    request = RegistrarRequest(RequestKind.MEMBERS, evil.key.public_key, wall_ms())
    message = seal_request(request, evil.key, contact, ephemeral=os.urandom(32))[0]
    async with (
        logged_in(fleet, evil.login, evil.key.public_key) as session,
        logged_in(fleet, victim.login, victim.key.public_key) as third,
    ):
        assert not await is_denied(
            third, lambda: third.subscribe(f"akshi.inbox.{other}.a", heard.append)
        )
        subject = subject_of(contact.registrar, me)
        session.publish(subject, message, f"akshi.inbox.{other}.a")
        session.publish(subject, b"akshi registrar1 and noise", session.new_inbox())
        assert (await session.request(subject, message, within_s=TIMEOUT_S)).data
        rank = ListRank(contact.fleet, 0, 0).encode()
        session.publish(f"{ASK}.{me}", rank, f"akshi.inbox.{other}.a")
        assert not (await session.request(f"{ASK}.{me}", rank, within_s=TIMEOUT_S)).status
        assert await may_publish(third, f"akshi.claim.X.{other}.b")  # all before it has arrived
    assert not heard
