"""What the pages say about shared journals and their peers, on whole nodes."""

import html
import re
import shlex
from pathlib import Path

import pytest
import trio

from akshi_mesh.cli.journal_rows import offers_of
from akshi_mesh.cli.peer_rows import peer_row
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.presentation import diagnostics
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, nodes, until
from tests.akshi_mesh.gateways.dashboard.pages.browsing import browsing, press, wait_entries, words

pytestmark = pytest.mark.slow("processes")

STRANGER = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"


def info_of(linked, journal):
    return next((info for info in linked.node.journal.listed() if info["name"] == journal), {})


def page_of(linked):
    return f"/peers/{linked.node.did}"


def commands(page):
    found = re.findall("<(?:code[^>]*|pre)>(akshi-node .*?)</", page.text.partition("<main")[2])
    return [shlex.split(html.unescape(command)) for command in found]


async def offer(sharer, receiver, journal, **options):
    await sharer.node.call(journals.append, journal, "first")
    await sharer.node.call(journals.share, journal, receiver.name, **options)
    await until(lambda: info_of(receiver, journal).get("offered_by"))


@pytest.mark.parametrize("read_only", [True, False])
async def test_offer_says_whether_it_is_read_only_and_then_has_no_form(tmp_path, read_only):
    async with nodes(tmp_path, office="", shop="") as (office, shop), browsing(shop) as browser:
        await shop.link(office)
        await offer(office, shop, "prices", read_only=read_only)
        home = words(await browser.ask("/"))
        assert ("read-only" in home, "read and write it" in home) == (read_only, not read_only)
        assert ("read-only" in words(await browser.ask("/peers"))) == read_only
        (peer,) = await shop.node.call(node.peers)
        assert peer_row(peer)[-1] == "offers prices" + (" (read-only)" if read_only else "")
        offered = offers_of(info_of(shop, "prices"))
        assert offered == "offered by office" + (" (read-only)" if read_only else "")
        page = await browser.ask(page_of(office))
        assert ("read-only" in words(page)) == read_only
        await press(browser, page, "Accept", journal="prices")
        await wait_entries(shop, 1)
        journal = words(await browser.ask("/journals/prices"))
        assert ("Write an entry" in journal, "only read" in journal) == (not read_only, read_only)


async def test_journal_has_one_row_of_permissions_whose_button_ends_the_sharing(tmp_path):
    async with nodes(tmp_path, office="", shop="") as (office, shop), browsing(office) as browser:
        await shop.link(office)
        office.node.trust.add(str(shop.node.did), allow=[f"downstream:{JOURNAL}", "writers:old"])
        page = await browser.ask(page_of(shop))
        rows = re.findall('name="right" value="(.*?)"', page.text)
        assert rows == [f"journal:{JOURNAL}", "writers:old"]
        for text in (words(page), words(await browser.ask("/peers"))):
            assert f"read and write the journal {JOURNAL}" in text
            assert "writers:" not in text
        await press(browser, page, "Revoke", right=rows[0])
        assert not info_of(office, JOURNAL).get("shares")
        page = await browser.ask(page_of(shop))
        assert re.findall('name="right" value="(.*?)"', page.text) == ["writers:old"]
        page = await press(browser, page, "Revoke", right="writers:old")
        assert "connect, nothing else" in words(page)


async def test_pages_say_that_a_peer_has_ended_a_share_until_it_shares_again(tmp_path):
    async with nodes(tmp_path, office="", shop="") as (office, shop), browsing(shop) as browser:
        await shop.link(office)
        await office.node.call(journals.append, JOURNAL, "first")
        await wait_entries(shop, 1)
        paths = ("/", "/peers", page_of(office), f"/journals/{JOURNAL}")
        await office.node.call(journals.unshare, JOURNAL, "shop")
        await until(lambda: info_of(shop, JOURNAL).get("ended_by"))
        for path in paths:
            text = words(await browser.ask(path))
            assert f"{JOURNAL} no longer syncs with office, which has stopped sharing it" in text
            assert not re.search("no known gaps|has not accepted", text)
        await office.node.call(journals.share, JOURNAL, "shop")
        await until(lambda: not info_of(shop, JOURNAL).get("ended_by"))
        for path in paths:
            assert "no longer syncs" not in words(await browser.ask(path))


async def test_gap_names_a_removed_writer_and_the_command_that_keeps_it_out(tmp_path):
    configs = {"top": "", "depot": "", "laptop": ""}
    async with nodes(tmp_path, **configs) as (top, depot, laptop), browsing(top) as browser:

        def has_gap():
            return any(gap["kind"] == "refetch" for gap in top.node.journal.gaps_with(depot.key))

        for one, other in ((top, depot), (laptop, depot), (laptop, top)):
            await one.link(other, all_writers=False)
        await laptop.node.call(journals.append, JOURNAL, "early")
        await wait_entries(top, 1)
        await top.node.call(trust.remove, "laptop")
        await laptop.node.call(journals.append, JOURNAL, "late")
        await wait_entries(depot, 2)
        with trio.fail_after(60):
            while not has_gap():
                await top.node.call(node.peers)  # asks for a comparison
                await trio.sleep(0.1)
        page = await browser.ask("/peers")
        assert "by laptop (removed), which depot has" in words(page)
        *_, unshare, _, refetch = commands(page)
        assert unshare[1:] == ["journal", "unshare", JOURNAL, "--with", str(laptop.node.did)]
        assert refetch[2:] == ["refetch", JOURNAL, "--author", "laptop", "--from", "depot"]
        await depot.node.call(journals.unshare, JOURNAL, unshare[-1])
        assert not depot.node.mesh.journals.peers.may_write(laptop.key, JOURNAL)
        await top.node.call(journals.refetch_author, JOURNAL, "laptop", "depot")
        await wait_entries(top, 2)

        # Another node takes the name, so only the DID is unambiguous.
        top.node.trust.add(STRANGER, name="laptop")
        assert top.node.journal.gaps.differences.author_argument(laptop.key) == unshare[-1]


async def test_suggested_commands_name_the_home_by_its_absolute_path(tmp_path, monkeypatch):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        monkeypatch.chdir(tmp_path)
        diagnostics.remember_node(home=Path("office"), config=None)
        try:
            pages = [await browser.ask(path) for path in ("/", "/journals", "/tasks", "/devices")]
        finally:
            diagnostics.remember_node(home=None, config=None)
    for page in pages:
        options = {tuple(command[1:3]) for command in commands(page)}
        assert options == {("--home", str(tmp_path / "office"))}


async def test_only_a_peer_with_an_address_can_be_tried_now(tmp_path):
    async with nodes(tmp_path, office="", shop="") as (office, shop), browsing(office) as browser:
        office.node.trust.add(str(shop.node.did), name="shop")
        text = words(await browser.ask(page_of(shop)))
        assert not re.search("Try now|Next attempt", text)
        assert "Last seen never" in text
        assert "never connected" in words(await browser.ask("/peers"))
        office.node.trust.add(str(shop.node.did), address=str(shop.node.node.bound))
        page = await press(browser, await browser.ask(page_of(shop)), "Try now")
        assert 'id="problem"' in page.text  # the shop does not trust the office
        assert "Permissions on this node" in words(page)


async def test_peer_that_only_ever_dialed_in_cannot_be_tried_now(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        async with nodes(tmp_path, shop="") as (shop,):
            await shop.link(office)
        await until(lambda: not office.node.links.is_linked(shop.key))
        assert "Try now" not in words(await browser.ask(page_of(shop)))


async def test_unknown_journal_is_not_found(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        await office.node.call(journals.append, "items", "first")
        for name, status in {"items": 200, "itmes": 404}.items():
            assert (await browser.ask(f"/journals/{name}")).status == status
        form = {"csrf": await browser.csrf("/journals"), "text": "a", "format": "csv"}
        for action in ("", "/verify", "/export"):
            assert (await browser.ask(f"/journals/itmes{action}", form=form)).status == 404


async def test_empty_journal_that_the_configuration_names_is_found(tmp_path):
    config = '[[journals]]\nname = "plans"\nscope = "local"\n'
    async with nodes(tmp_path, office=config) as (office,), browsing(office) as browser:
        page = await browser.ask("/journals/plans")
        assert page.status == 200
        await browser.ask(
            "/journals/plans", form={"csrf": await browser.csrf("/tasks"), "text": "a"}
        )
        assert info_of(office, "plans")["entries"] == 1
        assert (await browser.ask("/journals/plnas")).status == 404
