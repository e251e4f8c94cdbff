"""What the pages say about a node on hold and a peer that was removed above, on whole nodes."""

import re

import pytest

from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.gateways.dashboard.withheld import hold_effects
from akshi_mesh.presentation import diagnostics
from akshi_mesh.storage.hold import CONFIRM, EVERYTHING, AccessKind, place_hold
from bench.local_node import local_node
from testnet.processes import NodeProcess
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, LinkedNode, until
from tests.akshi_mesh.features.journal.district import PRIVATE, district, remove
from tests.akshi_mesh.gateways.dashboard.pages.browsing import browsing, words
from tests.akshi_mesh.gateways.dashboard.pages.world import PEER
from tests.promises.world import agent

pytestmark = pytest.mark.slow("processes")

AGENTS = agent("clerk", "echo", capabilities=["http_fetch"]) + agent("echo", "echo")


@pytest.fixture(autouse=True)
def _defaults(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)
    diagnostics.remember_node(home=None, config=None)


def held_node(path, kinds, config=""):
    process = NodeProcess.create("shop", path / "shop", config)
    place_hold(process.home.hold_path, kinds, "it was restored from a backup")
    return local_node(process)


async def test_pages_say_what_waits_for_the_hold_until_it_is_confirmed(tmp_path):
    async with (
        held_node(tmp_path, EVERYTHING, AGENTS) as shop,
        browsing(LinkedNode("shop", shop)) as browser,
    ):
        shop.trust.add(PEER, name="office")
        task = await shop.call(tasks.send, "self/clerk", "order nails")
        paths = ("/", "/tasks", f"/tasks/{task['id']}", "/agents", "/peers", f"/peers/{PEER}")
        home, table, page, agents, peers, peer = [words(await browser.ask(path)) for path in paths]

        assert "1 item is waiting for you" in home
        assert home.count("This node is on hold, because it was restored from a backup") == 1
        assert "links with no peer" in home
        assert "Tasks of clerk wait" in home
        assert "1 of 2 agents" in home
        assert f"{CONFIRM} --dry-run" in home
        assert "is down" not in home
        for text in (table, page):
            assert "waiting until you confirm this node's access" in text
            assert "an approval" not in text
        assert "See what waits, and how to confirm" in page
        assert CONFIRM not in page
        assert re.search("clerk on hold .* echo (ready|starting)", agents)
        for text in (peers, peer):
            assert "links with no peer" in text
            assert not re.search("must connect|keeps retrying|Try now|no address", text)
        (office,) = await shop.call(node.peers)
        assert (office["cause"], office["hint"]) == ("hold", CONFIRM)

        await shop.call(trust.confirm)
        for path in paths:
            assert "on hold" not in words(await browser.ask(path))


async def test_home_of_an_empty_node_lists_only_what_is_on_hold(tmp_path):
    async with (
        held_node(tmp_path, [AccessKind.TOKENS]) as shop,
        browsing(LinkedNode("shop", shop)) as browser,
    ):
        home = words(await browser.ask("/"))
    assert "refuses the tokens" in home
    assert not re.search("no peer|no secret|no payment|Tasks of", home)


def test_each_kind_of_access_has_its_own_sentence():
    assert len(set(hold_effects({"kinds": list(AccessKind), "agents": []}))) == len(AccessKind)


@pytest.mark.parametrize("is_suspended", [True, False])
async def test_pages_give_both_choices_for_a_peer_that_was_removed_above(tmp_path, is_suspended):
    def trust_first(north, n1):
        north.node.trust.add(str(n1.node.did))

    async with (
        district(tmp_path, prepare=None if is_suspended else trust_first) as (hq, north, n1),
        browsing(north) as browser,
    ):
        await remove(hq, north, n1)
        await until(lambda: north.node.links.is_linked(n1.key) != is_suspended)
        paths = ("/", "/peers", f"/peers/{n1.node.did}")
        home, peers, peer = [words(await browser.ask(path)) for path in paths]

        assert "1 item is waiting for you" in home
        for text in (home, peers, peer):
            assert text.count("hq has removed n1") == 1
            assert "offers" not in text
            assert ("it is suspended here" in text) == is_suspended
            assert f"edits in '{PRIVATE}': akshi-node trust remove n1 --undo-after" in text
            assert "not stolen: akshi-node trust add n1 --reinstate" in text
        assert ("It may" in peer, "Allow more" in peer) == (not is_suspended, not is_suspended)
        if is_suspended:
            assert "1 peer cannot link until you decide" in home
            assert not re.search("is down|peers linked", home)
            assert f"write the journal {PRIVATE}" not in peers
            row = peers.partition("Tasks sent n1 suspended")[2].partition(" hq ")[0]
            assert row
            assert not re.search("up to date|It may|akshi-node status", row + peer)
            assert "n1" not in words(await browser.ask("/machines"))

        await north.node.call(trust.add, "n1", reinstate=True)
        for path in paths:
            assert not re.search("has removed|is suspended", words(await browser.ask(path)))
