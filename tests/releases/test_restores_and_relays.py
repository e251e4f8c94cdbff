"""A node of the previous release sees a repeated job once, and gets what a relay has held."""

import shutil
from contextlib import ExitStack

import pytest

from tests.releases import record
from tests.releases.copies_home import LISTEN, append
from tests.releases.nodes import PREVIOUS, wait_for

pytestmark = pytest.mark.slow("processes")


def invite(host, guest, *journals, options=()):
    allowed = [word for name in journals for word in ("--allow", f"journal:{name}")]
    line = host.command("invite", "--name", guest.home.name, *allowed, "--equal")
    guest.command("join", "--name", host.home.name, *options, typed=line)


def item(node):
    found = node.post("records_get", journal="items", record_id="a")["record"]
    return found and (found["value"]["qty"], found["conflicts"])


def patches(node):
    return len(node.texts("items"))


def test_job_that_is_repeated_after_a_restore_counts_once(tmp_path):
    shop = record.new_node(tmp_path / "shop")
    hub = record.new_node(tmp_path / "hub", PREVIOUS)
    backup = str(tmp_path / "backup")
    update = {"journal": "items", "record_id": "a", "fields": {}, "apply": {"qty": {"add": -5}}}
    (tmp_path / "receipt").write_text("paid")
    appends = [
        ("journal", "append", "sales", "five", "--json", "--idempotency-key", "sale"),
        ("journal", "append", "sales", "paid", "--json", "--idempotency-key", "receipt",
         "--file", str(tmp_path / "receipt")),
    ]  # fmt: skip

    with hub.running(*LISTEN):
        with shop.running(*LISTEN):
            invite(hub, shop, "items", "sales")
            shop.post("records_update", journal="items", record_id="a", fields={"qty": 100})
            shop.with_passphrase("backup", backup)
            shop.post("records_update", **update, idempotency_key="sale-1")
            firsts = [shop.command(*words) for words in appends]
            wait_for(lambda: patches(hub) == 2 and len(hub.texts("sales")) == 2)
        address = hub.post("status")["listen"]
    shutil.rmtree(shop.home)
    shop.with_passphrase("restore", backup, "--keep-access")

    with shop.running(*LISTEN):
        shop.post("records_update", **update, idempotency_key="sale-1")
        with hub.running("--listen", address):
            wait_for(lambda: patches(hub) == 4 and len(shop.texts("sales")) == 2)
            assert item(shop) == item(hub) == (95, {})
            assert [shop.command(*words) for words in appends] == firsts
            assert shop.texts("sales") == hub.texts("sales") == ["five", "paid"]


@pytest.mark.job("releases_extended")
def test_relay_holds_an_entry_for_an_office_that_is_off(tmp_path):
    station, depot = (record.new_node(tmp_path / name) for name in ("station", "depot"))
    office = record.new_node(tmp_path / "office", PREVIOUS)
    for node in (station, depot):
        with (node.home / "runtime.toml").open("a") as config:
            config.write('\n[[journals]]\nname = "readings"\nkeep = "1s"\n')

    with ExitStack() as stack:
        for node in (station, depot):
            stack.enter_context(node.running(*LISTEN))
        invite(depot, station, "readings")
        station.command("journal", "accept", "readings")
        with office.running(*LISTEN):
            invite(depot, office, "readings", options=["--all-writers"])
            wait_for(lambda: depot.command("peers").count("up to date") == 2)
            append(station, "readings", "first")
            wait_for(lambda: office.texts("readings") and not depot.texts("readings"))
        append(station, "readings", "second")
        wait_for(lambda: not station.texts("readings"))
        wait_for(lambda: "holds entries for office" in "".join(depot.post("status")["warnings"]))
        assert depot.texts("readings") == ["second"]
        with office.running(*LISTEN):
            wait_for(lambda: not depot.texts("readings"))
            assert office.texts("readings") == ["first", "second"]
