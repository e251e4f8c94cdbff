"""A fleet's broker: a copied member, a revocation without the registrar, and full mail storage."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from akshi_mesh.features.fleet.accounts import BrokerAccounts
from akshi_mesh.transport import jetstream
from akshi_mesh.transport.errors import MailRefused
from akshi_mesh.transport.jetstream import FLEET_API, STREAM
from identity.files import load_node_key
from identity.keys import Did, SigningKey
from testnet import broker
from testnet.broker import configured_broker, running_broker
from testnet.fleet import free_ports, wait_mailbox
from tests.attacks import broker_checks
from tests.attacks.broker_checks import logged_in, member
from tests.brokers import needs_broker
from tests.forks import ForkedNode, running_fleet
from tests.promises import world
from tests.promises.world import Node, wait_until
from tests.stories.mail_helpers import send, wait_for

pytestmark = [pytest.mark.slow, needs_broker]
CONFIG = {"bob": world.agent("echo", "echo")}


def task_ids(node: Node, *options: str) -> list[str]:
    return [task["id"] for task in node.must("task", "list", "--json", *options).objects]


@pytest.mark.parametrize(("kind", "program"), [("accounts", "OLDEST"), ("stock", "NEWEST")])
def test_a_starting_node_gets_a_revocation_from_the_broker(monkeypatch, kind, program):
    monkeypatch.setattr(broker, "NEWEST", getattr(broker, program))
    members = {"ann": ["ci"], "eve": ["ci"], "bob": []}
    with (
        world.directory() as path,
        running_fleet(path, members, config=CONFIG, broker=kind) as fleet,
    ):
        ann, eve, bob = (Node(fleet.nodes[name]) for name in members)
        is_old = "nats-server 2.9.10, which is unsafe" in bob.type("doctor").out
        assert is_old == (program == "OLDEST")
        fleet.allow("a2a:echo", tag="ci")
        bob.process.stop()
        for sender in (eve, ann):
            task_id = send(sender, "bob/echo", "hello")
            wait_for(sender, task_id, delivery="posted")
            sender.process.stop()
        assert "broker" not in Node(fleet.registrar).must("fleet", "revoke", "eve").err
        fleet.registrar.stop()
        bob.start(listen="off")
        wait_for(bob, task_id, final=True)
        assert task_ids(bob) == [task_id]


def test_only_one_of_two_member_copies_works_and_both_report_it():
    members = {"ann": ["ci"], "bob": ["gpu"]}
    with (
        world.directory() as path,
        running_fleet(path, members, config=CONFIG) as fleet,
    ):
        ann, bob = (Node(fleet.nodes[name]) for name in members)
        fleet.allow("a2a:echo", tag="ci")
        bob.process.stop()
        shutil.copytree(bob.home, path / "copy", ignore=shutil.ignore_patterns("run"))
        copy = Node(ForkedNode.create("copy", path / "copy", bob.process.config.read_text()))
        bob.start(listen="off")
        try:
            copy.start(listen="off")
            sent = [send(ann, target, "hi") for target in ("bob/echo", "@gpu/echo") * 5]
            for task_id in sent:
                wait_for(ann, task_id, text="hi")
            done = task_ids(bob, "--state", "completed")  # a full member also lists what it refused
            assert (sorted(done), task_ids(copy)) == (sorted(sent), [])
            assert "only the other one works" in str(copy.must("status"))
            wait_until(lambda: "only this one works" in bob.type("doctor").out, "the warning")
        finally:
            copy.process.stop()


def test_leaf_node_restricts_members_and_is_revoked_on_removal():
    with world.directory() as path, running_fleet(path, {}) as fleet:
        hq, (port, hub_port) = Node(fleet.registrar), free_ports(2)
        url = f"nats://127.0.0.1:{port}"
        hq.must("fleet", "site", "north", "--broker", url, "--hub-port", str(hub_port))
        fleet.brokers[0].process.kill()
        fleet.brokers[0].process.wait()
        leaf = hq.home / "fleet/site-north/nats.conf"
        with configured_broker(Path(fleet.configs[0])), configured_broker(leaf):
            wait_until(lambda: hq.type("doctor").code == 0, "the registrar")
            at_site = replace(fleet, urls=(url,))
            trio.run(broker_checks.try_all_reply_subjects, fleet, url)
            trio.run(broker_checks.assert_member_reads_only_own_subjects, at_site)
            trio.run(broker_checks.assert_member_publishes_only_as_itself, at_site)
            assert "as soon as" not in hq.must("fleet", "site", "north", "--remove").out
            log = Path(fleet.configs[0]).with_suffix(".log")
            wait_until(lambda: log.read_text().count("closed: Credentials Revoked") == 2, "its end")


def test_member_that_fills_mail_storage_loses_only_its_own_messages():
    with world.directory() as path, running_fleet(path, {}) as fleet:
        trio.run(fill_and_post, fleet)
        assert "filled the broker's mail" in Node(fleet.registrar).type("doctor").out


async def fill_and_post(fleet):
    eve, ann, away = [(await member(fleet))[0] for _ in range(3)]
    key, info = load_node_key(fleet.registrar.home.path, None), f"{FLEET_API}.STREAM.INFO.{STREAM}"
    login = BrokerAccounts(key, Did.parse(fleet.did).public_key).registrar_login()

    async def post(sender, size):
        me = sender.key.public_key
        async with logged_in(fleet, sender.login, me) as session:
            subject = jetstream.mail_subject(away.key.public_key, sender=me)
            await jetstream.ask(session, subject, bytes(size))

    async with logged_in(fleet, login, key.public_key) as owner:
        small = (await jetstream.ask(owner, info))["config"] | {"max_bytes": 1 << 19}
        await jetstream.ask(owner, f"{FLEET_API}.STREAM.UPDATE.{STREAM}", small)
        await post(ann, 100)
        for _ in range(5):
            await post(eve, 60_000)
        with trio.fail_after(60):
            while (await jetstream.ask(owner, info))["state"]["messages"] != 1:
                await trio.sleep(0.2)
        with pytest.raises(MailRefused):
            await post(eve, 100)
        await post(ann, 60_000)
        assert (await jetstream.ask(owner, info))["state"]["messages"] == 2


def test_stock_broker_refusing_revocations_is_reported():
    only_mail = "accounts { A { users: [{user: a, password: a}], jetstream { max_streams: 1 } } }"
    with world.directory() as path, running_broker(path, f"{only_mail}\nno_auth_user: a") as nats:
        hq = world.node(path, "hq")
        hq.must("fleet", "init", "--broker", nats.url, "--stock")
        hq.start(listen="off")
        try:
            wait_mailbox(hq.process)
            said = hq.must("fleet", "revoke", str(SigningKey.from_seed(bytes(32)).did)).err
            assert "maximum number of streams" in said
            assert "raise max_streams" in hq.type("doctor").err
        finally:
            hq.process.stop()
