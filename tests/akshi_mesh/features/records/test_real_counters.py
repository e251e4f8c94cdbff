"""Counters on real nodes: offline depots, kills, a hub of release 0.10, and the commands."""

import shlex
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial
from random import Random

import httpx
import pytest

from akshi_mesh.api.server import CALLS
from akshi_mesh.client import NoNode, connect
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.features.records import operations as records
from akshi_mesh.process.home import Home
from tests.promises import world
from tests.promises.world import wait_until
from tests.releases.nodes import PREVIOUS, python_of

pytestmark = pytest.mark.slow("processes")

MOMENTS = ("never", "before", "during", "after")  # of a kill; each has an item of its own
WRITE_S = 0.01  # about the time that an update takes


def get(node, record_id, journal="items"):
    return node.process.client.call(records.get, journal, record_id)["record"]


def quantities(node):
    found = node.process.client.call(records.list_, "items")["records"]
    return {record["id"]: record["value"]["qty"] for record in found}


def share(hub, *depots, options=()):
    for depot in depots:
        line = hub.must("invite", "--name", depot.name, "--allow", "journal:items").out
        rights = ("--all-writers", "--allow-erase", *options)
        assert depot.join(line, "--name", hub.name, *rights).code == 0


def wait_stored(node, record_id, patches):
    history = node.process.client.records("items").history
    wait_until(lambda: len(history(record_id)) == patches, f"{patches} patches on {node.name}")


@contextmanager
def killed(node, moment, dice):
    """Kill and restart `node` around the first update that is sent. Its answer is lost."""
    call_once = RequestSender._call_once
    kills = []

    async def interrupted(sender, operation, passed):
        if operation is not records.update or kills or moment == "never":
            return await call_once(sender, operation, passed)
        kills.append(threading.Timer(dice.uniform(0, WRITE_S), node.process.kill))
        if moment == "during":
            kills[0].start()
            with suppress(NoNode):
                await call_once(sender, operation, passed)
            kills[0].join()
        elif moment == "after":
            await call_once(sender, operation, passed)
        node.process.kill()
        node.start()
        raise NoNode("the node closed the connection")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RequestSender, "_call_once", interrupted)
        yield
    assert bool(kills) == (moment != "never")


@pytest.mark.job("extended")
def test_offline_depots_each_lend_one_of_ten_across_kills_and_a_hub_upgrade():
    dice = Random(135)
    with world.directory() as parent:
        hub, *depots = (world.node(parent, name) for name in ("hub", "ann", "bob"))
        current = hub.process.command
        hub.process.command = (str(python_of(PREVIOUS)), "-P", "-m", "akshi_mesh")
        with world.running(hub, *depots):
            address = hub.address
            stock = [{"id": moment, "fields": {"qty": 10}} for moment in MOMENTS]
            hub.process.client.call(records.update_many, "items", stock, idempotency_key="load")
            share(hub, *depots)
            wait_until(lambda: all(len(quantities(depot)) == len(stock) for depot in depots), "all")
            hub.process.stop()

            for depot in depots:
                for moment in MOMENTS:
                    with killed(depot, moment, dice):
                        depot.must("records", "update", "items", moment, "--add", "qty=-1")
                assert quantities(depot) == dict.fromkeys(MOMENTS, 9)
                depot.process.stop()

            hub.start(listen=address)
            for patches, depot in enumerate(depots, 2):
                depot.start()
                for moment in MOMENTS:
                    wait_stored(hub, moment, patches)
            eight = dict.fromkeys(MOMENTS, 8)
            wait_until(lambda: all(quantities(depot) == eight for depot in depots), "eight")
            assert not any(get(depot, name)["conflicts"] for depot in depots for name in MOMENTS)

            hub.process.stop()
            hub.process.command = current
            hub.start(listen=address)
            assert quantities(hub) == quantities(depots[0]) == eight
            call = hub.process.client.call
            assert call(records.update_many, "items", stock, idempotency_key="load")[0]["is_repeat"]
            depots[0].start()
            depots[0].wait_linked(hub)
            assert (
                not depots[0]
                .must("records", "update", "items", "never", "--add", "qty=1", "--create")
                .err
            )


@pytest.fixture(scope="module")
def office():
    with world.directory() as parent:
        node = world.node(parent, "office")
        with world.running(node):
            for name, zip_code, qty in (("a", "10115", 0), ("b", "10115", 0), ("c", "2000", 3)):
                node.must("records", "update", "shops", name, f"zip={zip_code}", f"qty:={qty}")
            yield node


def test_command_that_gives_up_prints_the_key_that_adds_once(office, monkeypatch):
    async def lose_answer(_sender, act):
        await act()
        raise NoNode("the node did not respond")

    lend = ("records", "update", "loans", "17", "--create", "--add", "qty=-1")
    with monkeypatch.context() as patch:
        patch.setattr(RequestSender, "with_retries", lose_answer)
        failed = office.type(*lend)
    assert (bool(failed.code), "may have been written" in failed.err) == (True, True)
    assert "already written" in office.must(*lend, failed.err.split()[-1]).out
    assert get(office, "17", "loans")["value"] == {"qty": -1}


@pytest.mark.parametrize("flag", ["--add", "--include", "--exclude"])
def test_operation_alone_creates_a_record_only_with_create(office, flag):
    update = ("records", "update", "stock", flag.strip("-"), flag, "qty=5")
    for options in (), ("--force",):
        refused = office.type(*update, *options)
        assert (bool(refused.code), "--create" in refused.err) == (True, True)
    assert not office.must("records", "history", "stock", flag.strip("-")).out
    office.must(*update, "--create")
    office.must(*update)


def test_plain_write_over_a_counter_says_what_to_do(office):
    office.must("records", "update", "parts", "17", "name=bolt", "--add", "qty=2")
    refused = office.type("records", "update", "parts", "17", "qty:=5")
    assert "--add" in refused.err
    assert "--force" in refused.err
    office.must("records", "update", "parts", "17", "qty:=5", "--force", "--replace")
    assert get(office, "17", "parts")["value"] == {"name": None, "qty": 5}


@pytest.mark.parametrize("options", [(), ("--count",), ("--sum", "qty")])
def test_find_notes_a_value_that_matches_only_as_text(office, options):
    find = ("records", "find", "shops", *options)
    assert """'zip == "10115"'""" in office.must(*find, "qty < 5", "zip == 10115").err
    for conditions in (['zip == "10115"'], ["zip == 999"], ["qty == 0"]):
        assert "as text" not in office.must(*find, *conditions).err


@pytest.mark.parametrize("options", [("--count",), ("--sum", "qty")])
def test_total_of_a_mistyped_journal_has_a_note(office, options):
    mistyped = office.must("records", "find", "shpos", *options)
    assert mistyped.out.strip() == "0"
    assert "journal 'shpos' has no records here" in mistyped.err
    assert not office.must("records", "find", "shops", "qty > 99", *options).err


def test_find_notes_syntax_that_it_read_as_text(office):
    find = ("records", "find", "shops", "--count")
    for condition in ("zip == '10115'", "qty == None", "qty > 0 and qty < 5"):
        assert "was read as the text" in office.must(*find, condition).err
    assert not office.must(*find, "zip == Smith and Sons").err


def test_find_pages_and_its_hint_lists_the_rest(office, monkeypatch):
    monkeypatch.setattr("akshi_mesh.commands.records.find_command.PAGE_MAX", 1)
    find = ("records", "find", "shops", "qty >= 0", 'zip prefix ""', "--order-by", "-zip")
    first = office.must(*find, "--json", "-n", "2")
    assert [record["id"] for record in first.objects] == ["b", "a"]
    rest = office.must(*shlex.split(first.err.rpartition("akshi-node ")[2]))
    assert [record["id"] for record in rest.objects] == ["b", "a", "c"]
    totals = office.must("records", "find", "shops", "--count", "--sum", "qty", "--json")
    assert totals.objects == [{"count": 3, "sum": 3}]


def test_ids_on_standard_input_are_erased_and_a_peer_still_approves_beyond_100(office):
    with world.directory() as parent:
        depot = world.node(parent, "depot")
        with world.running(depot):
            ids = [f"r{number}" for number in range(103)]
            office.process.client.records("items").update_many({name: {"qty": 1} for name in ids})
            share(office, depot, options=["--equal"])
            wait_until(lambda: len(quantities(depot)) == len(ids), "the records")

            def erase(names, *options):
                command = ("records", "erase", "items", *options)
                return office.type(*command, stdin="\n".join(names).encode())

            for options in (["--stdin"], ["--yes"], ["--yes", "--stdin", "r0"]):
                assert erase(ids, *options).code
            assert len(quantities(office)) == len(ids)
            wait_until(lambda: "depot: confirmed" in erase(ids[:2], "--stdin", "--yes").out, "two")
            erase_rest = partial(erase, ids[2:], "--stdin", "--yes")
            wait_until(lambda: "depot: keeps the values until" in erase_rest().out, "the limit")
            assert quantities(office) == {}
            history = depot.process.client.records("items").history
            kept = [name for name in ids if any(patch.values for patch in history(name))]
            assert len(kept) == 3


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [
        ("update", '"record_id": "1", "fields": {"price": [NUMBER]}'),
        ("update_many", '"updates": [{"id": "2", "fields": {}, "apply": {"n": {"add": NUMBER}}}]'),
        ("count", '"conditions": [["price", "<", NUMBER]]'),
    ],
)
def test_number_that_a_float_would_round_is_refused_over_http(office, operation, arguments):
    def post(number):
        body = f'{{"journal": "prices", {arguments.replace("NUMBER", number)}}}'
        token = Home(office.home).api_token()
        transport = httpx.HTTPTransport(uds=str(Home(office.home).socket_path))
        with httpx.Client(transport=transport, timeout=world.WAIT_S) as http:
            url = f"http://node{CALLS}records_{operation}"
            return http.post(url, content=body, headers={"authorization": f"Bearer {token}"})

    refused = post("0.12345678901234567890")
    assert (refused.status_code, "would be rounded" in refused.text) == (400, True)
    assert post("0.1234567890123450000").status_code == 200


def test_find_prints_a_line_for_each_group(office):
    find = ("records", "find", "shops", "--by", "zip")
    assert office.must(*find, "--count", "--sum", "qty", "--json").objects == [
        {"by": {"zip": "2000"}, "count": 1, "sum": 3},
        {"by": {"zip": "10115"}, "count": 2, "sum": 0},
    ]
    lines = office.must(*find, "--by", "qty", "--count", "qty > 0").out
    assert lines.split() == ['zip="2000"', "qty=3", "count:", "1"]
    assert "--count" in office.type(*find).err


@pytest.mark.filterwarnings("ignore:.*the groups overlap")
def test_every_interface_returns_more_than_ten_thousand_groups(office):
    lists = [[f"{part}-{n}" for n in range(510)] + ["twice"] * (part < 2) for part in range(20)]
    wanted = Counter(member for members in lists for member in members)
    with connect(home=office.home) as node:
        people = node.records("people")
        people.update_many({str(part): {"nid": members} for part, members in enumerate(lists)})
        assert people.count(by="nid") == wanted
        assert people.count(by="nid", min_count=2) == {"twice": 2}
    find = ("records", "find", "people", "--count", "--by", "nid", "--json")
    assert {row["by"]["nid"]: row["count"] for row in office.must(*find).objects} == wanted
    assert office.must(*find, "--min-count", "2").objects == [{"by": {"nid": "twice"}, "count": 2}]

    headers = {"authorization": f"Bearer {Home(office.home).api_token()}"}
    transport = httpx.HTTPTransport(uds=str(Home(office.home).socket_path))
    with httpx.Client(transport=transport, timeout=world.WAIT_S, headers=headers) as http:
        url = f"http://node{CALLS}records_count"
        body = {"journal": "people", "by": ["nid"]}
        assert http.post(url, json=body).status_code == 400  # and not a part of the groups
        first = http.post(url, json=body | {"limit": 10_000}).json()
        last = http.post(url, json=body | {"after": first["after"]}).json()
    assert {nid: count for (nid,), count in first["groups"] + last["groups"]} == wanted
    assert last["after"] is None
