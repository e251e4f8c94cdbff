"""On real nodes, a write happens once, a token writes one journal, and delivery is confirmed."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.client import connect
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import PREVIOUS

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as parent:
        laptop = world.node(parent, "laptop", "[clients]\nport = 0\n")
        office = world.node(parent, "office")
        with world.running(laptop, office):
            office.trust(laptop, "journal:orders", "reader:news")
            laptop.trust(office, "journal:orders", "journal:news")
            laptop.wait_linked(office)
            yield laptop, office


def client_of(node, name, permission):
    (made,) = node.must("client", "add", name, "--allow", permission, "--json").objects
    return connect(made["mcp_url"].removesuffix("/mcp"), token=made["token"])


def test_token_writes_once_and_waits_for_delivery(nodes):
    laptop, office = nodes

    async def write():
        async with client_of(laptop, "app", "journal-write:orders") as app:
            entry = await app.append("orders", "roof", idempotency_key="1")
            assert await app.append("orders", "roof", idempotency_key="1") == entry
            assert await app.wait_synced(entry, peer="office")
            return entry

    entry = trio.run(write)
    with connect(home=office.home) as node:
        (copy,) = [found for found in node.read("orders") if found["text"] == "roof"]
        assert (copy["id"], copy["originator_name"]) == (entry["id"], "laptop/client.app")
        with pytest.raises(BadRequest):
            node.wait_synced(copy, peer="laptop")


def test_token_gains_nothing_else(nodes):
    laptop, _ = nodes
    with client_of(laptop, "reader", "journal:*") as reader, pytest.raises(Denied):
        reader.append("orders", "no")
    with client_of(laptop, "other", "journal-write:own") as app:
        entry = app.append("own", "yes")
        with pytest.raises(Denied):
            app.append("orders", "no")
        with pytest.raises(Denied):
            app.erase("own", entry["id"])
        with pytest.raises(NotFound):
            app.wait_synced({**entry, "journal": "orders"}, peer="office")
    for name in ("*", "ord*", "two words"):
        assert laptop.type("client", "add", "all", "--allow", f"journal-write:{name}").code == 2


def test_refusals_lead_to_delivery(nodes):
    laptop, office = nodes
    entry = laptop.must("journal", "append", "diary", "hello").out.strip()
    wait = ("journal", "wait-synced", "diary", entry, "--peer", "office")
    for node in (laptop, office):
        refused = laptop.type(*wait)
        assert refused.code == 3
        node.must(*refused.err.rpartition("akshi-node ")[2].split())
    world.wait_until(lambda: laptop.type(*wait).code == 0, "the entry arrives")
    with connect(home=laptop.home) as node, pytest.raises(Denied):
        node.wait_synced(node.append("news", "read-only"), peer="office", wait_s=60)


def test_repeat_after_an_erasure_says_so(nodes):
    laptop, _ = nodes
    append = ("journal", "append", "secrets", "4711", "--idempotency-key", "k")
    laptop.must("journal", "erase", "secrets", laptop.must(*append).out.strip(), "--yes")
    assert "erased" in laptop.must(*append).err
    assert not laptop.must("journal", "read", "secrets").out


def test_pipe_keys_and_delivery_outlive_an_offline_restart(nodes):
    laptop, office = nodes
    addresses = {node.name: node.address for node in nodes}
    argv = [sys.executable, "-m", "akshi_mesh", "--home", laptop.home, "journal", "append"]
    streams = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "bufsize": 0}
    with (
        connect(home=laptop.home) as node,
        subprocess.Popen([*argv, "piped", "-", "--lines"], **streams) as pipe,
        ThreadPoolExecutor() as threads,
    ):
        early = node.append("orders", "early", idempotency_key="early")
        assert node.wait_synced(early, peer="office")
        pipe.stdin.write(b"one\n")
        world.wait_until(lambda: laptop.type("journal", "read", "piped").out, "the first line")
        office.process.stop()
        laptop.process.stop()
        retried = threads.submit(node.append, "orders", "late", idempotency_key="late")
        pipe.stdin.write(b"two\n")
        assert any(b"retrying" in line for line in pipe.stderr)
        laptop.start(listen=addresses["laptop"])
        pipe.stdin.close()
        assert pipe.wait() == 0
        assert [entry["text"] for entry in node.read("piped")] == ["one", "two"]
        assert node.append("orders", "early", idempotency_key="early") == early
        assert node.wait_synced(early, peer="office", wait_s=0)
        late = retried.result()
        ask = ("journal", "wait-synced", "orders", late["place"], "--peer", "office", "--wait", "0")
        assert laptop.type(*ask).code == 4
        waiting = threads.submit(node.wait_synced, late, peer="office", wait_s=world.WAIT_S)
        office.start(listen=addresses["office"])
        assert waiting.result()


@pytest.mark.job("night")
def test_previous_release_confirms_entries_and_serves_our_client(tmp_path):
    new = record.new_node(tmp_path / "new")
    old = record.new_node(tmp_path / "old", PREVIOUS)
    new.command("trust", "add", old.did, "--name", "old", "--allow", "journal:notes")
    old.command("trust", "add", new.did, "--allow", "journal:notes")
    with new.running(*LISTEN), old.running(*record.dialling(new)):
        with connect(home=new.home) as node:
            for text in "abc":
                assert node.wait_synced(node.append("notes", text), "old", wait_s=world.WAIT_S)
        type(new)(old.home).command("journal", "append", "notes", "-", "--lines", typed="d\n")
        with connect(home=old.home) as node:
            node.append("notes", "e")
            assert [entry["text"] for entry in node.read("notes")] == list("abcde")


@needs_broker
@pytest.mark.job("night")
def test_member_waits_for_a_keeper():
    members = {"one": ["keeper"], "ann": ["ci"]}
    with world.directory() as parent, running_fleet(parent, members, registrar="one") as fleet:
        keeper, member = map(world.Node, (fleet.registrar, *fleet.nodes.values()))
        keeper.must("trust", "add", "fleet", "--tag", "ci", "--allow", "journal:log")
        for node in (keeper, member):
            node.must("journal", "share", "log", "--with", "@keeper")
        with connect(home=member.home) as client:
            for peer in ("@keeper", keeper.did):
                assert client.wait_synced(client.append("log", peer), peer, wait_s=world.WAIT_S)
                assert peer in keeper.must("journal", "read", "log").out
