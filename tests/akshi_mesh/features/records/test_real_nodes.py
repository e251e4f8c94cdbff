"""Records on real nodes: tokens, retention, restarts, warnings and a hub that runs 0.9."""

import runpy
import sys
from contextlib import closing
from dataclasses import make_dataclass
from unittest.mock import Mock

import pytest

from akshi_mesh.api.errors import Denied, NotFound, PositionLost, RecordConflict
from akshi_mesh.client import Error, File, connect
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as nodes
from akshi_mesh.features.records import operations as records
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.journal_erasing import files_with, new_secret
from tests.promises.world import wait_until
from tests.releases.nodes import PREVIOUS, python_of

pytestmark = pytest.mark.slow("processes")

KEEP = '\n[[journals]]\nname = "{}"\nkeep = "1s"\n'


@pytest.fixture(scope="module")
def pair():
    with world.directory() as parent:
        office = world.node(parent, "office", "[clients]\nport = 0\n")
        laptop = world.node(parent, "laptop")
        with world.running(office, laptop):
            yield office, laptop


def call(node, operation, *args, **kwargs):
    return node.process.client.call(operation, *args, **kwargs)


def get(node, journal, record_id="17"):
    return call(node, records.get, journal, record_id)["record"]


def share(hub, node, journal, *options):
    line = hub.must("invite", "--name", node.name, "--allow", f"journal:{journal}").out
    assert node.join(line, "--name", hub.name, "--equal", *options).code == 0


def add_keep(node, journal):
    config = node.home / "runtime.toml"
    config.write_text(config.read_text() + KEEP.format(journal))
    node.must("reload")


def test_token_needs_the_permission_for_each_operation(pair):
    office, _ = pair
    for journal in ("private", "readable"):
        call(office, records.update, journal, "17", {"n": 1})
    rights = ("--allow", "journal:readable", "--allow", "journal-write:own")
    (added,) = office.must("client", "add", "app", *rights, "--json").objects
    with connect(url=added["mcp_url"].removesuffix("/mcp"), token=added["token"]) as app:
        for read, *args in (
            [records.get, "17"],
            [records.history, "17"],
            [records.list_],
            [records.watch],
        ):
            assert next(iter(app.call(read, "readable", *args)))
            with pytest.raises(NotFound):
                next(iter(app.call(read, "private", *args)))
        for write, *args in (
            [records.update, "17", {"n": 2}],
            [records.update_many, [{"id": "17", "fields": {"n": 3}}]],
            [records.delete, "17"],
        ):
            app.call(write, "own", *args)
            for journal in ("private", "readable"):
                with pytest.raises((Denied, NotFound)):
                    app.call(write, journal, *args)
                assert get(office, journal)["value"] == {"n": 1}
    assert (
        "client.app" in call(office, records.history, "own", "17")["patches"][0]["originator_name"]
    )
    assert office.type("client", "add", "app +1", *rights).code == 2


def test_watch_wakes_for_updates_erasures_and_removal(pair):
    office, _ = pair
    with closing(call(office, records.watch, "live", after="now")) as batches:
        assert next(batches).changes == []
        for number in (1, 2):
            write = call(office, records.update, "live", "17", {"n": number})
            assert next(batches).changes[0]["record"]["value"] == {"n": number}
        call(office, journals.erase, "live", write["places"])
        assert next(batches).changes[0]["record"]["value"] == {"n": 1}
        call(office, journals.drop, "live")
        with pytest.raises(PositionLost):
            next(batches)


def test_records_survive_a_stop_and_a_compaction(pair):
    _, laptop = pair
    secret = new_secret()
    for name in "ab":
        call(laptop, records.update, "kept", name, {"n": name})
    position = call(laptop, records.list_, "kept")["position"]
    call(laptop, records.delete, "kept", "a")
    laptop.process.stop()
    try:
        (laptop.home / "cache" / "search-tags-3.db").write_text(secret)
        laptop.must("fsck", "--compact")
        assert files_with(laptop, secret) == set()
        assert [row["id"] for row in laptop.must("records", "list", "kept", "--json").objects] == [
            "b"
        ]
        assert laptop.type("records", "list", "kept", "--unsynced", "office").code == 4
    finally:
        laptop.start()
    (batch,) = call(laptop, records.watch, "kept", after=position, wait=False)
    assert [(change["id"], change["record"]) for change in batch.changes] == [("a", None)]
    with pytest.raises(PositionLost):
        next(call(laptop, records.watch, "other", after=position))


@pytest.fixture(scope="module")
def contested(pair):
    """Records that the laptop edited while the office deleted them."""
    office, laptop = pair
    theirs, orders = (node.process.client.records("orders") for node in pair)
    for name in ("typed", "plain", "keep", "delete", "photo"):
        theirs.update(name, {})
        theirs.delete(name)
        orders.update(name, {"n": 1, "photo": File(b"roof")})
    office.trust(laptop, "journal:orders", address=False)
    laptop.trust(office, "journal:orders")
    wait_until(lambda: get(laptop, "orders", "photo")["conflicts"], "the last conflict")
    return orders


@pytest.mark.parametrize(
    ("name", "kind"), [("plain", None), ("typed", make_dataclass("N", [("n", int)]))]
)
def test_writing_the_deleted_field_says_how_to_choose(pair, contested, name, kind):
    orders = pair[1].process.client.records("orders", kind)
    version = orders.get(name).version
    with pytest.raises(Error, match="force and no fields"):
        orders.update(name, {"_deleted": False}, version=version, force=True)
    orders.update(name, {}, version=version, force=True)
    assert not contested.get(name).conflicts


def test_commands_say_how_to_resolve_a_contested_delete(pair, contested):
    _, laptop = pair
    assert "--force and no fields" in laptop.must("records", "get", "orders", "keep").err
    assert "--version" in laptop.type("records", "update", "orders", "keep", "n=2").err
    laptop.must("records", "update", "orders", "keep", "--force")
    laptop.must("records", "delete", "orders", "delete")
    assert (contested.get("keep").conflicts, contested.get("delete")) == ({}, None)


def test_thumbnail_agent_leaves_a_contested_delete_to_the_user(contested, monkeypatch):
    sdk = Mock(records=lambda _: contested, File=lambda *_, name: name)
    monkeypatch.setitem(sys.modules, "akshi", sdk)
    monkeypatch.setitem(sys.modules, "PIL", Mock())
    agent = runpy.run_path(world.ROOT / "examples/inspections/thumbnails/agent.py")
    agent["answer"](Mock(entries=[Mock(record="photo")]))
    assert "_deleted" in contested.get("photo").conflicts


def test_unsent_delete_is_reported_after_an_offline_restart():
    with world.directory() as parent:
        office, laptop = (world.node(parent, name) for name in ("office", "laptop"))
        with world.running(office, laptop):
            call(office, records.update, "orders", "17", {})
            call(laptop, records.update, "private", "17", {})
            share(office, laptop, "orders")
            wait_until(lambda: get(laptop, "orders"), "the record")
            office.process.stop()
            unsynced = ("records", "list", "orders", "--unsynced", "office")
            assert "deletes" not in laptop.must(*unsynced).err
            call(laptop, records.delete, "orders", "17")
            laptop.process.stop()
            laptop.start()
            said = laptop.must("peers").out, laptop.must(*unsynced).err
            assert ("behind by 1 entry" in said[0], "deletes (1)" in said[1]) == (True, True)


@pytest.mark.job("night")
def test_keep_applies_only_where_records_were_never_used(pair):
    office, laptop = pair
    call(office, records.update, "brief", "17", {"n": 1})
    add_keep(office, "brief")
    add_keep(laptop, "brief")
    office.trust(laptop, "journal:brief", address=False)
    laptop.trust(office, "journal:brief")
    with pytest.raises(Denied, match="keep"):
        get(laptop, "brief")
    call(office, journals.append, "witness", "expires after the patch")
    add_keep(office, "witness")
    wait_until(lambda: not call(office, journals.read, "witness")["entries"], "expiry")
    wait_until(lambda: "patches (1 so far)" in str(call(laptop, nodes.status)), "warning")
    assert "is ignored" in str(call(office, nodes.status))
    config = laptop.home / "runtime.toml"
    config.write_text(config.read_text().replace(KEEP.format("brief"), ""))
    laptop.must("reload")
    (note,) = call(laptop, records.get, "brief", "17")["notes"]
    laptop.must(*note["hint"].split()[1:])
    wait_until(lambda: get(laptop, "brief") == get(office, "brief") is not None, "refetch")


def test_records_cross_a_hub_of_the_previous_release():
    with world.directory() as parent:
        hub, ann, bob = (world.node(parent, name) for name in ("hub", "ann", "bob"))
        hub.process.command = (str(python_of(PREVIOUS)), "-P", "-m", "akshi_mesh")
        with world.running(hub, ann, bob):
            share(hub, ann, "orders", "--all-writers")
            share(hub, bob, "orders")
            # Bob does not admit Ann yet, so his later write does not see hers.
            for node in (ann, bob):
                call(node, records.update, "orders", "17", {node.name: 1, "by": node.name})
            wait_until(lambda: "--all-writers" in str(call(bob, records.list_, "orders")), "note")
            bob.must(*call(bob, records.list_, "orders")["notes"][-1]["hint"].split()[1:])
            wait_until(
                lambda: get(ann, "orders")["version"] == get(bob, "orders")["version"], "merge"
            )
            wait_until(lambda: get(ann, "orders")["conflicts"], "conflict")
            order = get(ann, "orders")
            assert order["value"] == {"ann": 1, "bob": 1, "by": "bob"}
            assert [value["author"] for value in order["conflicts"]["by"]] == [bob.did, ann.did]
            with pytest.raises(RecordConflict) as refusal:
                call(ann, records.update, "orders", "17", {"by": "ann"})
            assert (refusal.value.reason, refusal.value.fields) == ("conflict", ("by",))
            call(ann, records.update, "orders", "17", {"by": "ann"}, version=order["version"])
            assert call(ann, records.wait_synced, "orders", "17", "hub", wait_s=world.WAIT_S)
            wait_until(lambda: not get(bob, "orders")["conflicts"], "resolution")
            relayed = call(hub, journals.read, "orders")["entries"][-1]
            assert relayed["originator"] == ann.did
            hub.process.stop()
            call(ann, records.update, "orders", "18", {})
            unsynced = call(ann, records.list_, "orders", unsynced="hub")["records"]
            assert [record["id"] for record in unsynced] == ["18"]


@pytest.mark.job("night")
def test_calls_warn_of_quotas_and_of_a_read_only_share():
    with world.directory() as parent:
        ann, bob = (
            world.node(parent, name, "[quota]\njournal_mb = 1\n") for name in ("ann", "bob")
        )
        with world.running(ann, bob):
            share(ann, bob, "orders")

            def fill(count, expected):
                for _ in range(count):
                    write = call(
                        ann, records.update, "orders", "17", {"n": "x" * 14_000}, force=True
                    )
                assert "80%" in str(write["notes"])
                wait_until(
                    lambda: expected in str(call(bob, records.list_, "orders")["notes"]), expected
                )

            fill(65, "80%")
            fill(15, "reached their quota")
            call(ann, records.update, "prices", "17", {})
            ann.must("journal", "share", "prices", "--with", "bob", "--read-only")
            bob.must("journal", "share", "prices", "--with", "ann")  # `accept` would refuse writes
            wait_until(
                lambda: "ann refuses" in str(call(bob, records.update, "prices", "18", {})), "note"
            )


@needs_broker
@pytest.mark.job("night")
def test_member_of_a_fleet_updates_and_watches_the_keepers_records():
    members = {"one": ["keeper"], "ann": ["ci"]}
    with world.directory() as parent, running_fleet(parent, members, registrar="one") as fleet:
        keeper, member = map(world.Node, (fleet.registrar, *fleet.nodes.values()))
        for node in (keeper, member):
            node.must("journal", "share", "orders", "--with", "@keeper")
        keeper.must("trust", "add", "fleet", "--tag", "ci", "--allow", "journal:orders")
        call(keeper, records.update, "orders", "16", {"n": 1})
        member.must("records", "export", "orders", "--history", "--output", str(parent / "h.csv"))
        assert '"16"' in (parent / "h.csv").read_text()
        with closing(call(member, records.watch, "orders", after="now")) as batches:
            next(batches)
            call(keeper, records.update, "orders", "17", {"n": 1})
            assert next(batch for batch in batches if batch.changes).changes[0]["id"] == "17"
        call(member, records.update, "orders", "17", {"n": 2})
        wait_until(lambda: get(keeper, "orders")["value"] == {"n": 2}, "the member's update")


def test_erasing_a_mistyped_id_says_that_it_was_unknown_and_is_blocked(pair):
    office, _ = pair
    call(office, records.update, "typos", "17", {"n": 1})
    erase = ("records", "erase", "--yes", "typos")
    assert "check the ID, which is now blocked" in office.must(*erase, "71").err
    for _ in range(2):
        assert "check the ID" not in office.must(*erase, "17").err


def test_join_says_how_to_sync_existing_records_and_a_wait_says_why_sync_ended():
    with world.directory() as parent:
        office, laptop = (world.node(parent, name) for name in ("office", "laptop"))
        with world.running(office, laptop):
            for node in (office, laptop):
                call(node, records.update, "orders", node.name, {"n": 1})
            line = office.must("invite", "--name", "laptop", "--allow", "journal:orders").out
            said = laptop.join(line, "--name", "office", "--all-writers", "--allow-erase").err
            laptop.must(*said.rpartition("akshi-node ")[2].split())
            wait_until(lambda: get(office, "orders", "laptop"), "the laptop's record")
            wait_until(lambda: get(laptop, "orders", "office"), "the office's record")
            erase = ("records", "erase", "orders", "laptop", "--yes")
            wait_until(lambda: "laptop: confirmed" in office.must(*erase).out, "the erasure")

            office.must("trust", "remove", "laptop")
            wait_until(lambda: call(laptop, nodes.peers)[0]["cause"] == "unanswered", "a dial")
            (place,) = call(laptop, records.update, "orders", "late", {})["places"]
            waited = laptop.type(
                "journal", "wait-synced", "orders", place, "--peer=office", "--wait=0"
            )
            assert waited.code == 4
            assert "may not trust this node" in waited.err
            assert "does not sync" in said
