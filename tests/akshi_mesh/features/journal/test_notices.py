"""Notices on real nodes: in the commands, in both clients, and with a client of 0.10."""

import json
import subprocess
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import trio

from akshi_mesh.client import connect
from akshi_mesh.features.journal import operations
from tests.akshi_mesh.features.journal.logged import logged_notices
from tests.promises import world
from tests.promises.world import wait_until
from tests.releases.nodes import python_of

pytestmark = pytest.mark.slow("processes")

OLD_PROGRAM = """
import json, sys
from akshi_mesh.client import connect
with connect(home=sys.argv[1]) as node:
    node.append("sales-of-old", "one")
    node.records("stock-of-old").update("17", {"n": 1})
    stock = node.records("stock")
    found = [node.read("stock"), node.follow("stock", wait=False), stock.watch(wait=False)]
    print(json.dumps([len(list(items)) for items in (*found, stock.list())]))
"""


def share(hub, node, *rights):
    allowed = [word for right in rights for word in ("--allow", right)]
    line = hub.must("invite", "--name", node.name, "--equal", *allowed).out
    assert node.join(line, "--name", hub.name).code == 0


@pytest.fixture
def logged():
    with logged_notices() as messages:
        yield messages


@pytest.fixture
def sites():
    with world.directory() as parent:
        top, depot, laptop = (world.node(parent, name) for name in ("top", "depot", "laptop"))
        with world.running(top, depot, laptop):
            share(depot, top, "journal:stock")
            share(depot, laptop, "journal:stock")
            yield top, depot, laptop


async def read_all(home):
    async with connect(home=home) as node:
        return [entry async for entry in node.read("stock")]


@pytest.mark.filterwarnings("ignore:.*(not trusted here|decide who writes):RuntimeWarning")
def test_reads_report_the_entries_that_only_the_depot_shows(sites, logged):
    top, depot, laptop = sites
    expected = f"depot shows 1 entry by {laptop.did} in 'stock' that this node does not"
    once = [f"{expected}; akshi-node status"]
    with connect(home=top.home) as node, ThreadPoolExecutor() as pool:
        with closing(node.follow("stock", after="now")) as entries:
            following = pool.submit(next, entries)
            try:
                laptop.must("records", "update", "stock", "17", "n:=95")
                wait_until(lambda: top.must("peers") and logged, "the follower's notice")
            finally:
                depot.must("records", "update", "stock", "18", "n:=1")
                following.result()
        assert len(list(node.read("stock"))) == len(node.records("stock").list()) == 1
    assert logged == once
    trio.run(read_all, top.home)
    assert logged == once * 2

    reads = ("journal read stock", "records list stock", "records get stock 18")
    for command in (*reads, "journal follow stock --no-wait", "records watch stock --no-wait"):
        said = top.must(*command.split()).err
        assert (said.count(expected), said.count("not trusted")) == (1, 0), command

    depot.process.stop()
    top.process.stop()
    for command in reads:
        assert expected in top.must(*command.split()).err
    top.start()
    argv = [python_of("57baee13"), "-W", "error::RuntimeWarning", "-c", OLD_PROGRAM, top.home]
    old = subprocess.run(argv, capture_output=True, text=True, check=True, cwd=top.home)
    assert (json.loads(old.stdout), old.stderr) == ([1, 1, 1, 1], "")
    assert top.process.client.call(operations.search, "stock", "x")["notices"]


def test_mistyped_name_and_write_of_a_reader_have_notices(sites, logged):
    top, depot, _ = sites
    nearest = "the nearest shared name is 'stock'"
    assert nearest in top.must("journal", "append", "stok", "x").err
    assert nearest in top.type("journal", "append", "stoc", "-", "--lines", stdin=b"x\n").err
    assert nearest in top.must("records", "update", "sock", "17", "n=1").err
    table = top.home.parent / "rows.csv"
    table.write_text("id,n\n1,2\n")
    assert nearest in top.must("records", "update-many", "stocks", str(table)).err
    assert nearest in top.must("journal", "append", "tock", "x", "--file", str(table)).err

    def listed():
        return [
            line
            for line in top.must("status", "--json").objects[0]["warnings"]
            if "mistyped" in line
        ]

    assert len(listed()) == 5
    top.must("journal", "acknowledge", "stok")
    top.must("journal", "share", "stoc", "--with", "depot")
    top.must("journal", "unshare", "stoc", "--with", "depot")
    top.must("journal", "remove", "sock", "--yes")
    assert len(listed()) == 2

    depot.must("journal", "share", "stock", "--with", "top", "--read-only")
    only_read = "lets this node only read it"

    def is_told():
        top.must("peers")
        return only_read in top.must("records", "update", "stock", "17", "n=1").err

    wait_until(is_told, "the depot's declaration")
    depot.process.stop()
    wait_until(lambda: not top.is_linked(depot.did), "the end of the link")
    with connect(home=top.home) as node, warnings.catch_warnings(action="error"):
        for number in range(2):
            node.records("stock").update("18", {"n": number})
        assert "notices" not in node.append("stockk", "x")
    reader, mistyped = logged
    assert only_read in reader
    assert nearest in mistyped
