"""Programs and commands read every entry of a journal on real nodes, however late it syncs."""

import shlex
from contextlib import closing

import anyio
import pytest

from akshi_mesh.api.errors import NotFound
from akshi_mesh.client import connect
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as parent:
        base = world.node(parent, "base", "[clients]\nport = 0\n")
        station = world.node(parent, "station")
        with world.running(base, station):
            yield base, station


def texts(entries):
    return [entry["text"] for entry in entries]


def test_follower_gets_late_entry_and_continues_after_restart(nodes):
    base, station = nodes
    station.must("journal", "append", "readings", "offline")
    with connect(home=base.home) as node, closing(node.follow("readings")) as entries:
        node.append("readings", "newer")
        first = next(entries)
        base.trust(station, "journal:readings")
        station.trust(base, "journal:readings")
        late = next(entries)
        assert (late["text"], late["node"]) == ("offline", station.did)
        base.start()
        node.append("readings", "restarted")
        assert next(entries)["text"] == "restarted"
        assert texts(node.read("readings")) == ["offline", "newer", "restarted"]
    resume = ("journal", "follow", "readings", "--after", first["position"], "--no-wait", "--json")
    assert texts(base.must(*resume).objects) == ["offline", "restarted"]
    refused = station.type(*resume)
    assert (refused.code, refused.out) == (2, "")
    assert "akshi-node journal follow readings" in refused.err
    assert "offline" in station.must("journal", "follow", "readings", "--no-wait").out


def test_follower_is_told_how_many_entries_were_removed(nodes):
    base, _ = nodes
    with connect(home=base.home) as node:
        for text in "abc":
            node.append("short", text)
        first, *_ = node.follow("short", wait=False)
        base.must("journal", "remove", "short", "--yes")
        node.append("short", "d")
        rest = {"after": first["position"], "wait": False}
        counts = []
        assert texts(node.follow("short", **rest, on_removed=counts.append)) == ["d"]
        assert texts(node.follow("short", wait=False, on_removed=counts.append)) == ["d"]
        assert counts == [2]
        with pytest.warns(RuntimeWarning, match="removed 2 "):
            list(node.follow("short", **rest))
    printed = base.must("journal", "follow", "short", "--after", first["position"], "--no-wait")
    assert "2 entries" in printed.err
    assert printed.err.endswith("-4 --no-wait\n")  # the command that continues


@pytest.mark.parametrize("journal", ["trio", "asyncio"])
def test_async_client_reads_only_its_journal_and_survives_cancelled_wait(nodes, journal):
    base, _ = nodes
    (app,) = base.must("client", "add", journal, "--allow", f"journal:{journal}", "--json").objects
    url = app["mcp_url"].removesuffix("/mcp")

    async def use():
        async with connect(home=base.home) as owner, connect(url, token=app["token"]) as node:
            with closing(node.follow(journal, tag="n*")) as entries:
                await owner.append(journal, "0", tag="north")
                assert (await anext(entries))["text"] == "0"
                with anyio.move_on_after(0.05):
                    await anext(entries)
                await owner.append(journal, "1", tag="south")
                await owner.append(journal, "2", tag="north")
                assert (await anext(entries))["text"] == "2"
            assert texts([entry async for entry in node.read(journal, latest=True)]) == ["2", "1"]
            with pytest.raises(NotFound):
                await anext(node.follow("readings"))

    anyio.run(use, backend=journal)


def test_read_command_filters_and_pages(nodes):
    base, _ = nodes
    lines = [str(number) for number in range(1_100)]
    stdin = "\n".join(lines).encode()
    base.type("journal", "append", "levels", "-", "--lines", "--tag", "south", stdin=stdin)
    base.must("journal", "append", "levels", "high", "--tag", "north")
    read = ("journal", "read", "levels", "--json")
    assert texts(base.must(*read, "--all", "--since", "1d").objects) == [*lines, "high"]
    assert texts(base.must(*read, "--tag", "n*").objects) == ["high"]
    first = base.must(*read, "--latest", "-n", "1")
    rest = base.must(*shlex.split(first.err.rpartition("akshi-node ")[2]))
    assert texts(first.objects + rest.objects) == ["high", "1099"]
