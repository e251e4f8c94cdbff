"""Fleets of real nodes: with the fleet's own broker, a cluster, a stock broker, or no broker."""

import json
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from akshi_mesh.config.load import load_config
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.features.fleet import accounts, operations
from akshi_mesh.features.peers import operations as peers
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.process.passphrase import FILE_VARIABLE
from akshi_mesh.program.hook_providers import home_hooks
from akshi_mesh.program.main import main
from bench.fleet import join_and_revoke
from identity.files import load_node_key, write_private
from identity.membership import make_membership
from sync.storage.database import Database
from testnet.broker import configured_broker
from testnet.fleet import free_ports, wait_mailbox
from testnet.processes import COMMAND, agent, running_nodes
from tests.attacks.broker_checks import try_all_reply_subjects
from tests.brokers import needs_broker, tls_settings
from tests.forks import Fork, ForkedNode, running_fleet
from tests.testnet.forked_launcher import WITH_FORKS

pytestmark = [pytest.mark.slow("extended"), needs_broker]
TIMEOUT_S = 90
OFF = '[mesh]\nlisten = "off"\n'


@pytest.fixture
def directory():
    with tempfile.TemporaryDirectory(prefix="akshi") as short:
        yield Path(short)


@pytest.fixture
def typed(capsys):
    def run(home: Home, *argv: str, code: int = 0) -> str:
        found = main([*argv, "--home", str(home.path)])
        said = capsys.readouterr()
        assert found == code, said.out + said.err
        return said.out + said.err if code else said.out

    return run


def eventually(claim) -> None:
    until = time.monotonic() + TIMEOUT_S
    while not claim():
        assert time.monotonic() < until
        time.sleep(0.05)


def kill(broker) -> None:
    broker.process.kill()
    broker.process.wait()


def is_well(node) -> bool:
    return all(finding["ok"] for finding in node.client.call(operations.findings))


def is_refused_at_broker(node) -> bool:
    return any("rejected the credentials" in row.why for row in node.client.call(peers.brokers))


@pytest.mark.parametrize("broker", ["accounts", "cluster", "stock", "none"])
@pytest.mark.job("stories")
def test_nodes_join_with_one_invitation_and_revocation_applies_everywhere(directory, typed, broker):
    nodes = [ForkedNode.create(f"gpu-{n}", directory / f"gpu-{n}", agent("echo")) for n in range(4)]
    revoked, sender, receiver, _ = nodes
    with (
        running_fleet(directory, {}, broker=broker) as fleet,
        running_nodes(nodes, listen="127.0.0.1:0"),
    ):
        join_and_revoke(fleet, nodes)
        typed(receiver.home, "trust", "add", fleet.did, "--tag", "gpu", "--allow", "a2a:echo")
        assert typed(sender.home, "task", "send", "gpu-2/echo", "hello") == "hello\n"
        listed = typed(sender.home, "fleet", "members", "--tag", "gpu", "--json").splitlines()
        assert [json.loads(member)["name"] for member in listed] == ["gpu-1", "gpu-2", "gpu-3"]
        assert "gpu-0" in typed(sender.home, "task", "send", "gpu-0/echo", "hello", code=2)
        typed(sender.home, "task", "send", f"{revoked.did}/echo", "hello", code=3)
        assert "has left" in typed(sender.home, "fleet", "leave")
        states = typed(fleet.registrar.home, "fleet", "members", "--all", "--json").splitlines()
        assert [json.loads(member)["state"] for member in states][:3] == [
            "revoked",
            "left",
            "member",
        ]


@pytest.mark.job("stories")
def test_shared_journal_does_not_keep_revoked_member_trusted(directory, typed):
    with running_fleet(
        directory, {"ann": [], "bob": []}, config=agent("echo"), node_class=ForkedNode
    ) as fleet:
        fleet.allow("a2a:echo")
        ann, bob = fleet.nodes.values()
        typed(ann.home, "task", "send", "bob/echo", "hello")
        typed(ann.home, "journal", "share", "notes", "--with", "bob@fleet")
        state = lambda: json.loads(typed(ann.home, "trust", "show", bob.did, "--json"))["state"]  # noqa: E731
        assert state() == "trusted"
        typed(fleet.registrar.home, "fleet", "revoke", "bob")
        eventually(lambda: state() == "expired")
        assert "was revoked" in typed(ann.home, "task", "send", f"{bob.did}/echo", "hi", code=3)


def test_name_lookup_reports_offline_registrar_instead_of_unknown_name(directory, typed):
    with running_fleet(directory, {"ann": [], "bob": []}) as fleet:
        ann = fleet.nodes["ann"]
        assert "no trusted node" in typed(ann.home, "task", "send", "eve/echo", "hello", code=2)
        fleet.registrar.stop()
        said = typed(ann.home, "task", "send", "bob/echo", "hello", code=4)
        assert "the registrar did not respond" in said


def test_queued_task_finds_moved_member_without_broker(directory, typed):
    members = {"sender": [], "receiver": []}
    options = {"config": agent("echo"), "broker": "none", "node_class": ForkedNode}
    with running_fleet(directory, members, **options) as fleet:
        fleet.allow("a2a:echo")
        sender, receiver = fleet.nodes.values()
        receiver.stop()
        task = sender.client.call(tasks.send, "receiver/echo", "hello")
        sender.stop()
        with running_nodes([receiver], listen="127.0.0.1:0"):
            listed = lambda: fleet.registrar.client.call(operations.members)[0]  # noqa: E731
            eventually(lambda: listed().addresses == (receiver.address,))
            with running_nodes([sender], listen="off"):
                eventually(lambda: sender.client.call(tasks.get, task["id"])["text"] == "hello")


def test_scripted_join_works_on_fresh_homes_and_late_node_renews(directory, typed):
    """No node runs at `init` and `invite`, and the registrar starts before its broker."""
    hq = ForkedNode.create("hq", directory / "hq", OFF + 'network = "acme"\n')
    typed(hq.home, "fleet", "init", "--broker", f"nats://127.0.0.1:{free_ports(1)[0]}")
    line = typed(hq.home, "fleet", "invite", "--tag", "gpu", "--uses", "3")
    homes = [Home(directory / f"fresh-{number}") for number in range(3)]
    with running_nodes([hq], listen="off"), configured_broker(hq.home.path / "fleet/nats.conf"):
        pipe = subprocess.PIPE
        joins = [
            Fork([*COMMAND, "join", "--json", "--home", home.path], stdin=pipe, stdout=pipe)
            for home in homes
        ]
        for join in joins:
            join.stdin.write(line.encode("utf-8-sig" if join is joins[0] else "ascii"))
            join.stdin.close()
        names = []
        for join in joins:
            with join:
                names.append(json.loads(join.stdout.read())["name"])
        assert len(set(names)) == 3
        assert json.loads(typed(homes[0], "join", line, "--json"))["name"] == names[0]
        assert "used up" in typed(Home(directory / "fourth"), "join", line, code=3)
        _let_membership_end(homes[0], hq.home)
        laptop = ForkedNode("laptop", homes[0], homes[0].config_path)
        with running_nodes([laptop], listen="off"):
            eventually(lambda: laptop.client.call(operations.status).until_ms > wall_ms())
            assert is_well(laptop)


def _let_membership_end(home: Home, registrar: Home) -> None:
    with closing(Database.open(str(home.database_path), schemas=())) as database:
        node = StoppedNode(home_hooks(), home, lambda: load_config(None, home=home.path), database)
        trust = node.trust
        own, then_ms = trust.members.own, wall_ms() - 1_000
        ended = make_membership(
            load_node_key(registrar.path),
            own.appointment,
            own.key,
            name=own.name,
            tags=own.tags,
            invitation=own.invitation,
            network="acme",
            nonce=bytes(16),
            issued_ms=then_ms,
            until_ms=then_ms + 1,
        )
        trust.now_ms = lambda: then_ms
        trust.members.join(ended.raw)


@pytest.mark.job("stories")
def test_revocations_survive_broker_data_loss_and_registrar_restore(directory, typed, monkeypatch):
    write_private(directory / "phrase", b"a long passphrase")
    monkeypatch.setenv(FILE_VARIABLE, str(directory / "phrase"))
    with (
        running_fleet(directory, {"early": [], "late": []}) as fleet,
        ExitStack() as stack,
    ):
        hq, config = fleet.registrar, Path(fleet.configs[0])
        kill(fleet.brokers[0])
        assert hq.client.call(operations.revoke, "early").broker_trouble
        assert "could not send revocations to the broker" in typed(hq.home, "doctor", code=5)
        shutil.rmtree(next(config.parent.glob("nats-*/jetstream")).parent)
        stack.enter_context(configured_broker(config))
        eventually(lambda: is_well(hq) and is_refused_at_broker(fleet.nodes["early"]))
        typed(hq.home, "backup", str(directory / "backup"))
        hq.client.call(operations.revoke, "late")
        eventually(lambda: is_well(hq))  # the broker has the revocation
        hq.stop()
        home = Home(directory / "restored")
        typed(home, "restore", str(directory / "backup"), "--keep-access")
        restored, new = (
            ForkedNode("hq", home, home.config_path),
            ForkedNode.create("new", directory / "new", ""),
        )
        stack.enter_context(running_nodes([restored, new], listen="off"))
        eventually(lambda: len(restored.client.call(operations.members)) == 1)
        assert {invitation.state for invitation in restored.client.call(operations.lines)} == {
            "ended"
        }
        fleet.registrar = restored
        fleet.join(new, fleet.invite())
        eventually(lambda: is_refused_at_broker(fleet.nodes["late"]))


def test_a_cluster_with_tls_and_websocket_runs_as_written(directory, typed, monkeypatch):
    tls_settings(directory, "127.0.0.1")
    cert, key = str(directory / "cert.pem"), str(directory / "key.pem")
    monkeypatch.setenv("SSL_CERT_FILE", cert)
    hq, office = (ForkedNode.create(name, directory / name, OFF) for name in ("h q", "office"))
    ports = free_ports(7)
    words = [f"--broker=tls://127.0.0.1:{port}" for port in ports[:3]]
    words += [f"--broker=wss://127.0.0.1:{ports[3]}", *(f"--route-port={p}" for p in ports[4:])]
    files = "--cert", cert, "--cert-key", key, "--ca", cert
    made = json.loads(typed(hq.home, "fleet", "init", *words, *files, "--json"))
    with ExitStack() as stack:
        servers = [stack.enter_context(configured_broker(Path(path))) for path in made["configs"]]
        stack.enter_context(running_nodes([hq, office], listen="off"))
        office.client.call(operations.join, typed(hq.home, "fleet", "invite"), name="office")
        wait_mailbox(office, 4)  # on each server, so that the cluster's routes are up
        eventually(lambda: is_well(hq))
        kill(servers[1])
        hq.client.call(operations.revoke, "office")  # perhaps while the others elect a leader
        eventually(
            lambda: sum("credentials" in row.why for row in office.client.call(peers.brokers)) == 3
        )


def test_doctor_reports_publish_denied_by_broker(directory, typed, monkeypatch):
    """The broker's template is missing the link subjects until the registrar sends the
    right one.
    """
    with running_fleet(directory, {"a": []}) as fleet:
        hq, node, config = fleet.registrar, fleet.nodes["a"], Path(fleet.configs[0])
        assert "a member of fleet, named a" in typed(node.home, "doctor")
        hq.stop()
        kill(fleet.brokers[0])
        monkeypatch.setitem(accounts.TEMPLATE, "pub", {"allow": ["akshi.fleet.>"]})
        data = directory / "other"
        typed(hq.home, "fleet", "init", "--broker", fleet.url, "--data", str(data))
        with configured_broker(config):
            eventually(
                lambda: not any("no connection" in b.why for b in node.client.call(peers.brokers))
            )
            node.client.call(tasks.send, f"{hq.did}/echo", "hello")
            eventually(lambda: any("akshi.link" in b.why for b in node.client.call(peers.brokers)))
            said = typed(node.home, "doctor", code=5)
            assert "violation for publish" in said
            assert "on the registrar: akshi-node doctor" in said


@pytest.mark.parametrize("options", [["--fleet"], ["--fleet", "--broker"]])
def test_testnet_up_makes_a_fleet_whose_suggestions_work(directory, capsys, options):
    command = [sys.executable, "-c", WITH_FORKS, "testnet", "up", "2", *options]
    command += ["--home", directory]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as up:
        try:
            tried = 0
            while tried < 3:
                line = up.stdout.readline()
                assert line
                if line.startswith("try: "):
                    assert main(line.split()[2:]) == 0
                    tried += 1
            assert capsys.readouterr().out.endswith("hello\nhello\n")
        finally:
            up.send_signal(signal.SIGTERM)
    assert up.returncode == 0


async def test_cluster_replies_cannot_be_redirected_to_jetstream_api(directory):
    with running_fleet(directory, {}, broker="cluster") as fleet:
        for url in fleet.urls:  # the leader of the stream is one of them
            await try_all_reply_subjects(fleet, url)
