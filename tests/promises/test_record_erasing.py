"""An office erases a customer from real nodes, after the inspector who wrote it has left."""

import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from akshi_mesh.api.errors import BadRequest, NotFound, RecordConflict
from akshi_mesh.client import File, connect
from tests.promises.journal_erasing import files_with, new_secret
from tests.promises.world import ROOT
from tests.releases import record
from tests.releases.copies_home import LISTEN
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("processes")


def join(node, inviter, *options):
    line = inviter.command("invite", "--name", node.home.name, "--allow", "journal:orders")
    node.command("join", "--name", inviter.home.name, "--all-writers", *options, typed=line)


def start(stack, node):
    stack.enter_context(node.running(*LISTEN))
    return stack.enter_context(connect(home=node.home)).records("orders")


def mirrored(folder):
    """Run the guide's mirror of the office, and return its IDs."""
    guide = (ROOT / "docs/howto/records.md").read_text()
    program = re.search(r"`mirror.py`:\s+```python\n(.*?)```", guide, re.DOTALL)[1]
    subprocess.run([sys.executable, "-c", program], cwd=folder, check=True)
    with closing(sqlite3.connect(folder / "mirror.db")) as mirror:
        return [key for (key,) in mirror.execute("SELECT id FROM orders ORDER BY id")]


def keeping(orders):
    return {peer["name"]: peer["state"] for peer in orders.erase("17")["keeping"]}


def has(node, secret):
    return any(secret in text for text in node.texts("orders"))


@pytest.mark.job("night")
@pytest.mark.parametrize("link", [["--equal"], []], ids=["equals", "tree"])
def test_customer_leaves_every_remaining_node_and_the_mirror(tmp_path, link):
    names = ("office", "inspector", "laptop", "new")
    office, inspector, laptop, new = (record.new_node(tmp_path / name) for name in names)
    secret = new_secret()
    with ExitStack() as stack:
        orders = start(stack, office)
        remote = start(stack, laptop)
        join(laptop, office, "--allow-erase", *link)
        with ExitStack() as visit:
            theirs = start(visit, inspector)
            join(inspector, office, "--allow-erase", *link)
            theirs.update_many({"17": {"customer": secret}, "18": {"customer": "Bob"}})
            wait_for(lambda: remote.get("18"))
        office.command("trust", "remove", "inspector")
        orders.update("17", {"photo": File(secret.encode(), name="roof.jpg")})
        wait_for(lambda: "photo" in remote.get("17").value)
        assert remote.open("17", "photo").read() == secret.encode()
        assert mirrored(tmp_path) == ["17", "18"]
        assert files_with(laptop, secret)

        office.command("journal", "unshare", "orders", "--with", "laptop")
        laptop.command("records", "update", "orders", "17", f"note=call {secret}")
        with pytest.raises(AssertionError, match="not confirmed"):
            office.command("records", "erase", "orders", "17")
        said = office.command("records", "erase", "orders", "17", "--yes")
        assert "2 edits" in said
        assert inspector.did in said
        office.command("journal", "share", "orders", "--with", "laptop")
        wait_for(lambda: not has(laptop, secret))
        wait_for(lambda: orders.erase("17")["confirmed"] == ["laptop"])
        assert "late edit" in office.run("status").stdout + office.run("status").stderr
        assert mirrored(tmp_path) == ["18"]

        fresh = start(stack, new)
        join(new, office, "--allow-erase", *link)
        wait_for(lambda: "new" in orders.erase("17")["confirmed"])
        wait_for(lambda: len(new.texts("orders")) == 2)
        assert new.post("records_list", journal="orders")["notes"] == []
        for records in (orders, remote, fresh):
            assert [found.id for found in records.list()] == ["18"]
            assert [patch.is_delete for patch in records.history("17")] == [True]
            with pytest.raises(RecordConflict) as refusal:
                records.update("17", {"customer": "again"}, force=True)
            assert refusal.value.reason == "erased"
    for node in (office, laptop, new):
        node.command("fsck", "--compact")
        assert files_with(node, secret) == set()
    assert secret.encode() not in (tmp_path / "mirror.db").read_bytes()


def test_field_erasure_frees_every_file_of_that_field_and_nothing_else(tmp_path):
    office = record.new_node(tmp_path / "office")
    secret = new_secret()
    with ExitStack() as stack:
        orders = start(stack, office)
        with pytest.raises(NotFound):
            orders.erase("17")
        orders.update("17", {"status": "open", "photo": "to do", "plan": File(b"plan", name="p")})
        for name in ("first", "second"):
            orders.update("17", {"photo": File(secret.encode(), name=name)})
        for field in ("status", "phot", ""):
            with pytest.raises(BadRequest):
                orders.erase("17", field=field)
        assert [orders.erase("17", field="photo")["erased"] for _ in range(2)] == [2, 0]
        wait_for(lambda: not files_with(office, secret))
        orders.update("17", {"status": "done"})
        assert orders.get("17").value["photo"] is None
        assert orders.open("17", "plan").read() == b"plan"
        with pytest.warns(RuntimeWarning, match="no values of '71'"):
            orders.erase("71")


@pytest.mark.job("night")
@pytest.mark.filterwarnings("ignore:journal 'orders'")
def test_hub_relays_the_erasure_and_confirms_only_once_it_is_permitted(tmp_path):
    office, laptop = (record.new_node(tmp_path / name) for name in ("office", "laptop"))
    hub = record.new_node(tmp_path / "hub", PREVIOUS)
    with ExitStack() as stack:
        orders = start(stack, office)
        remote = start(stack, laptop)
        with hub.running(*LISTEN):
            join(hub, office, "--equal")
            office.command("journal", "accept", "orders", "--all-writers")
            join(laptop, hub, "--equal")
            remote.update("17", {"customer": "Ada"})
            wait_for(lambda: has(office, "Ada"))
            wait_for(lambda: keeping(orders) == {"hub": "deferred"})
            laptop.command("trust", "add", office.did, "--allow", "eraser:orders")
            wait_for(lambda: not has(laptop, "Ada"))
            assert has(hub, "Ada")
            assert keeping(orders) == {"hub": "deferred"}
        hub = type(hub)(hub.home)
        start(stack, hub)
        wait_for(lambda: keeping(orders) == {"hub": "deferred"})
        assert has(hub, "Ada")
        said = office.command("records", "erase", "orders", "17", "--yes")
        hub.command(*shlex.split(re.search("runs: akshi-node (.*)", said)[1]))
        wait_for(lambda: not keeping(orders))
        assert not has(hub, "Ada")
        hub.command("journal", "unshare", "orders", "--with", "office")
        assert "eraser:" not in hub.command("trust", "list")
