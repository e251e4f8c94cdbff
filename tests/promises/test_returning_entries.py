"""What readers see when a removal hides a change, and when a corrected time brings it back."""

import datetime
from types import SimpleNamespace

import pytest

from akshi_mesh.client import NotCompleted
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records.undone import PAGE_LINES
from tests.promises import world
from tests.promises.world import wait_until
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.both_tiers import Tier, out_of, wait_question

pytestmark = pytest.mark.slow("processes")

SOURCE = """
import akshi

def answer(task):
    names = {"task": task, "stock": akshi.records("stock")}
    exec(task.parts[0]["text"], names)
    return {"out": names.get("out")}
"""
AGENT = """
[[agents]]
name = "plain{tier}"
source = "{source}"
tier = {tier}
journals.allowed = ["stock"]
"""


def invite(above, below):
    made = above.must("invite", "--name", below.name, "--allow", "journal:stock")
    assert below.join(made.out.strip(), "--name", above.name).code == 0


def undo(node, who, after):
    node.must("trust", "remove", who.did, "--undo-after", after, "--yes")


@pytest.fixture
def sites():
    with world.directory() as path:
        hq, north, south = nodes = [world.node(path, name) for name in ("hq", "north", "south")]
        with world.running(*nodes):
            invite(hq, north)
            invite(hq, south)
            yield nodes


def hide_and_return(sites, ruling, erase):
    """Yield whether south should show north's write: at first, when hidden, and when it is back."""
    hq, north, south = sites
    yield True
    arrived_by = datetime.datetime.now().astimezone().isoformat()
    if ruling == "cut":
        undo(hq, north, "1d")
    else:
        hq.must(*erase, "--yes")
    yield False
    if ruling == "cut":
        undo(hq, north, arrived_by)
    else:
        undo(south, hq, arrived_by)
    yield True


@pytest.mark.parametrize("ruling", ["cut", "erasure"])
def test_watch_and_find_lose_a_hidden_record_and_get_it_again(sites, ruling):
    _, north, south = sites
    north.process.client.records("stock").update("rope", {"kind": "hemp"})
    stock = south.process.client.records("stock")
    changes = []

    def watched():
        changes.extend(stock.watch(after=changes[-1].position if changes else "", wait=False))
        return changes and changes[-1].record is not None

    for is_shown in hide_and_return(sites, ruling, ("records", "erase", "stock", "rope")):
        wait_until(lambda shown=is_shown: bool(watched()) == shown, "the change")
        assert stock.count(("kind", "==", "hemp")) == is_shown
    assert {change.id for change in changes} == {"rope"}
    assert changes[-1].record.value == {"kind": "hemp"}


@pytest.mark.parametrize("ruling", ["cut", "erasure"])
def test_search_loses_a_hidden_entry_and_finds_it_again(sites, ruling):
    _, north, south = sites
    entry_id = north.process.client.append("stock", "hemp rope")["id"]

    def found():
        page = south.process.client.call(journals.search, "stock", "hemp")
        return [entry["id"] for entry in page["entries"]]

    erase = ("journal", "erase", "stock", entry_id, "--everywhere")
    for is_shown in hide_and_return(sites, ruling, erase):
        expected = [entry_id] if is_shown else []
        wait_until(lambda ids=expected: found() == ids, f"search result {expected}")


@needs_jail
def test_an_agent_reads_the_undone_lines_without_values_in_both_tiers():
    with world.directory() as path:
        (path / "clerk.py").write_text(SOURCE)
        config = '[[journals]]\nname = "stock"\n' + "".join(
            AGENT.format(source=path / "clerk.py", tier=tier) for tier in (1, 2)
        )
        hq, north = nodes = [world.node(path, "hq", config), world.node(path, "north")]
        tiers = [Tier(number, hq, SimpleNamespace(server_port=0), None) for number in (1, 2)]
        with world.running(*nodes):
            invite(hq, north)
            stock = hq.process.client.records("stock")
            stock.update("rope", {"qty": 40})
            stolen = north.process.client.records("stock")
            count = PAGE_LINES + 1
            for number in range(count):
                stolen.update("rope", {"secret": number}, by="thief")
            wait_until(lambda: len(stock.history("rope")) == 1 + count, "the thief's changes")
            undo(hq, north, "1d")
            places = [line.place for line in stock.history("rope", undone=True)]
            read = """
                lines = stock.history("rope", undone=True)
                assert lines[:1] == stock.history("rope")
                assert not any(line.values for line in lines[1:])
                out = [[line.place for line in lines], lines[-1].outcome, lines[-1].by]
            """
            for tier in tiers:
                assert tier.run(read) == [places, "undone", "thief"]

            task = tiers[0].send("stock.history('rope', undone=True); task.ask('go?')")
            wait_question(task, "go?")
            hq.must("records", "erase", "stock", "rope", "--yes")
            with pytest.raises(NotCompleted, match="erased"):
                out_of(task)
            last = "line = stock.history('rope', undone=True)[-1]; out = [line.outcome, line.by]"
            assert tiers[0].run(last) == ["erased", None]
