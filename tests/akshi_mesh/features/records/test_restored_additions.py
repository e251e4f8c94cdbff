"""An addition counts once, even if its node is restored and the work is repeated."""

import shutil
from contextlib import contextmanager

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.client import Add
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.schedule import operations as schedules
from tests.promises import world
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow("processes")

SOURCE = """
import akshi, time

def answer(task):
    amounts = [int(entry.text) for entry in task.entries] or [int(task.text)]
    for amount in amounts:
        for journal in "items", "private":
            akshi.records(journal).update("sold", {"qty": akshi.Add(amount)})
    if 7 in amounts:
        print("waits at the gate", flush=True)
        while akshi.records("private").get("gate") is None:
            time.sleep(0.1)
    return {}
"""
CONFIG = """
[[journals]]
name = "private"
[[journals]]
name = "items"
[[journals]]
name = "sales"

[[agents]]
name = "clerk"
source = "{source}"
tier = 1
journals = {{ allowed = ["sales", "items", "private"], writable = ["items", "private"] }}
"""


@contextmanager
def shop_and_hub(monkeypatch, *, has_clerk=False):
    with world.directory() as parent:
        (parent / "clerk.py").write_text(SOURCE)
        (parent / "passphrase").write_text("correct horse")
        (parent / "passphrase").chmod(0o600)
        config = CONFIG.format(source=parent / "clerk.py") if has_clerk else ""
        shop = world.node(parent, "shop", config)
        hub = world.node(parent, "hub")
        with world.running(shop, hub):
            allowed = ("--allow", "journal:items", "--allow", "journal:sales")
            line = shop.must("invite", "--name", "hub", *allowed).out
            assert hub.join(line, "--name", "shop", "--all-writers").code == 0
            monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(parent / "passphrase"))
            yield shop, hub


def back_up(node):
    node.must("backup", str(node.home.with_name("backup")))


def restore(node):
    address = node.address
    node.process.stop()
    shutil.rmtree(node.home)
    node.must("restore", str(node.home.with_name("backup")), "--keep-access")
    node.start(listen=address)


def quantity(node, record_id="sold", journal="items"):
    found = node.process.client.call(records.get, journal, record_id)["record"]
    return found and found["value"]["qty"]


def test_key_is_known_again_once_its_patches_have_returned(monkeypatch):
    with shop_and_hub(monkeypatch) as (shop, hub):
        items = shop.process.client.records("items")
        items.update_many({"a": {"qty": 10}, "b": {"qty": 10}, "c": {"qty": 10}})
        back_up(shop)
        first = items.update("a", {"qty": Add(-1)}, idempotency_key="loan-1")
        batch = {"b": {"qty": Add(-2)}, "c": {"qty": 10}, "a": {"qty": Add(-2)}}
        firsts = items.update_many(batch, idempotency_key="loan-2")
        wait_until(lambda: quantity(hub, "a") == 7, "the loans at the hub")

        restore(shop)
        wait_until(lambda: quantity(shop, "a") == 7, "the returned loans")
        items = shop.process.client.records("items")
        again = items.update("a", {"qty": Add(-1)}, idempotency_key="loan-1")
        assert (again.is_repeat, again.places, again.fields) == (True, first.places, ["qty"])
        repeats = items.update_many(batch, idempotency_key="loan-2")
        assert [write.places for write in repeats] == [write.places for write in firsts]
        with pytest.raises(BadRequest, match="different content"):
            items.update("a", {"qty": Add(-5)}, idempotency_key="loan-1")
        assert [quantity(shop, name) for name in "abc"] == [7, 8, 10]
        assert not items.update("a", {"qty": Add(-1)}, idempotency_key="loan-3").is_repeat


def sell(hub, *amounts):
    for amount in amounts:
        hub.process.client.append("sales", str(amount))


def backlog(shop):
    return shop.process.client.call(schedules.list_)[0].backlog


def lose_two_sales(shop, hub):
    """Handle a sale of 1, back up, and handle sales of 10 and 100."""
    shop.must("schedule", "add", "clerk", "--on-journal", "sales", "--entries")
    sell(hub, 1)
    wait_until(lambda: quantity(hub) == 1, "the first sale")
    back_up(shop)
    for amount, total in (10, 11), (100, 111):
        sell(hub, amount)
        wait_until(lambda total=total: quantity(hub) == total, "a later sale")


def test_consumer_makes_only_the_additions_that_the_restore_lost(monkeypatch):
    with shop_and_hub(monkeypatch, has_clerk=True) as (shop, hub):
        lose_two_sales(shop, hub)
        restore(shop)
        sell(hub, 1_000)
        wait_until(lambda: backlog(shop) == 3, "the returned sales")
        shop.must("schedule", "run", "clerk")
        wait_until(lambda: backlog(shop) == 0, "the sales to be handled")
        wait_until(lambda: quantity(shop, journal="private") == 1_111, "the unshared total")
        wait_until(lambda: quantity(shop) >= 1_111, "the shared total")
        assert quantity(shop) == 1_111


@pytest.mark.parametrize(("choice", "total"), [("--skip", 1), ("--repeat", 1_001)])
@pytest.mark.job("extended")
def test_consumer_needs_a_choice_while_a_peer_is_offline(monkeypatch, choice, total):
    with shop_and_hub(monkeypatch, has_clerk=True) as (shop, hub):
        lose_two_sales(shop, hub)
        hub.process.stop()
        restore(shop)
        sell(shop, 1_000)
        refused = shop.type("schedule", "run", "clerk")
        assert refused.code
        assert all(word in refused.err for word in ("hub", "'items'", "--repeat", "--skip"))
        assert backlog(shop) == 1
        shop.must("schedule", "run", "clerk", choice)
        wait_until(lambda: (backlog(shop), quantity(shop)) == (0, total), "the choice")


def test_task_from_the_backup_does_not_commit_the_additions_that_have_returned(monkeypatch):
    with shop_and_hub(monkeypatch, has_clerk=True) as (shop, hub):
        shop.must("schedule", "add", "clerk", "--on-journal", "sales", "--entries")
        sell(hub, 7)
        wait_until(lambda: "gate" in shop.must("agents", "logs", "clerk").out, "staged additions")
        back_up(shop)
        shop.process.client.records("private").update("gate", {"qty": 1})
        wait_until(lambda: quantity(hub) == 7, "the sale")

        restore(shop)
        wait_until(lambda: quantity(shop) == 7, "the returned addition")
        shop.process.client.records("private").update("gate", {"qty": 1})
        shop.must("schedule", "run", "clerk")
        wait_until(lambda: quantity(shop, journal="private") == 7, "the unshared total")
        assert (quantity(shop), backlog(shop)) == (7, 0)


@pytest.mark.job("extended")
def test_consumer_needs_a_choice_if_an_addition_names_no_batch(monkeypatch):
    with shop_and_hub(monkeypatch, has_clerk=True) as (shop, hub):
        lose_two_sales(shop, hub)
        shop.ask("self/clerk", "1000")
        wait_until(lambda: quantity(hub) == 1_111, "the addition without a batch")
        restore(shop)
        wait_until(lambda: (backlog(shop), quantity(shop)) == (2, 1_111), "the returned entries")
        refused = shop.type("schedule", "run", "clerk")
        assert refused.code
        assert "do not name the entries" in refused.err
        shop.must("schedule", "run", "clerk", "--repeat")
        wait_until(lambda: quantity(shop, journal="private") == 111, "the unshared total")
        assert quantity(shop) == 1_111  # the additions that do name a batch still count once
