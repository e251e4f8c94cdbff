"""The pages for records and files, on whole nodes in the test's event loop."""

import re

import pytest
import trio

from akshi_mesh.features.files.reading import OpenedFile
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.journal.record_use import has_used_records
from akshi_mesh.features.records import operations as records
from akshi_mesh.gateways.dashboard import server
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, ON_DEMAND, nodes, until
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.gateways.dashboard.pages.browsing import browsing, link, update, wait_entries

pytestmark = pytest.mark.slow("processes")

HOME = f"/journals/{JOURNAL}"
HOSTILE = "../<img src=x>\"'&id=1#%2F+é"


async def test_table_and_history_are_bounded_and_paged(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        fields = {f"field{number}": "x" * 500 for number in range(20)}
        updates = [{"id": f"order{number:02}", "fields": fields} for number in range(30)]
        await office.node.call(records.update_many, JOURNAL, updates)
        await update(office, "order00", {"field0": "changed"})
        first = await browser.ask(HOME)
        second = await browser.ask(link(first, "Next page"))
        assert re.findall(r">(order\d+)<", first.text + second.text) == [u["id"] for u in updates]
        assert first.text.count('scope="col"') == 7
        assert "14 more fields" in first.text
        assert "x" * 100 not in first.text
        record = await browser.ask(link(first, "order00"))
        assert "x" * 500 in record.text
        later = await browser.ask(link(record, "Later changes").removesuffix("#history"))
        assert "changed" in later.text.partition(">History<")[2]
        for path, status in {
            "?show=records&from=nowhere": 400,
            "/record": 400,
            "/record?id=none": 404,
            "/record?id=order00&after=x": 400,
            "/files/nowhere?index=x": 400,
        }.items():
            assert (await browser.ask(HOME + path)).status == status, path


async def test_conflicts_name_their_authors_and_deleted_records_keep_history(tmp_path):
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        await update(office, "calm", {"status": "agreed"})
        await update(office, HOSTILE, {HOSTILE: "ours"})
        await update(van, HOSTILE, {HOSTILE: [HOSTILE]})
        await van.node.call(records.delete, JOURNAL, HOSTILE)
        await van.link(office)
        await wait_entries(office, 4)
        table = await browser.ask(link(await browser.ask(HOME), "Conflicts"))
        assert "calm" not in table.text
        record = await browser.ask(link(table, HOSTILE))
        assert "<img" not in table.text + record.text
        conflicts = record.text.partition(">Conflicts<")[2].partition("</section>")[0]
        for shown in ("ours", "&lt;img", "van ·", "Deleted the record"):
            assert shown in conflicts
        await office.node.call(records.delete, JOURNAL, "calm")
        deleted = await browser.ask(f"{HOME}/record?id=calm")
        assert "This record is deleted" in deleted.text
        assert "agreed" in deleted.text


async def test_operations_are_shown_in_words(tmp_path):
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        lend = {"qty": {"add": -2}, "tags": {"members": {HOSTILE: True}}}
        await update(van, "17", {}, apply=lend)
        await update(office, "17", {"qty": 8})
        await van.link(office)
        await wait_entries(office, 2)
        page = (await browser.ask(f"{HOME}/record?id=17")).text
        conflicts = page.partition(">Conflicts<")[2].partition("</section>")[0]
        assert re.search(r">8<.*current.*Add -2.*may not be reflected", conflicts, re.S)
        assert re.search("Add -2.*Include .*&lt;img", page.partition(">History<")[2], re.S)
        assert "<img" not in page
        assert "needs" not in page.partition("<main")[2]


async def test_viewing_a_journal_with_keep_or_plain_entries_does_not_use_its_records(tmp_path):
    keep = f'[[journals]]\nname = "{JOURNAL}"\nkeep = "30d"\n'
    async with nodes(tmp_path, hub=keep, van="") as (hub, van), browsing(hub) as browser:
        await update(van, "17", {"status": "repaired"})
        await van.link(hub)
        await wait_entries(hub, 1)
        page = await browser.ask(HOME)
        assert page.status == 200
        assert "repaired" in page.text
        assert "remove keep" in page.text
        hub.configure()
        await hub.node.call(journals.append, JOURNAL, "a reading")
        assert "a reading" in (await browser.ask(f"{HOME}?show=entries")).text
        assert not has_used_records(hub.node.database, JOURNAL)


async def test_file_is_a_download_that_outlasts_the_request_timeout(tmp_path, monkeypatch):
    async def chunks():
        yield b"<script>"

    async def read(file, real_read=OpenedFile.read):
        assert trio.current_effective_deadline() > trio.current_time() + server.SLOW_S
        return await real_read(file)

    monkeypatch.setattr(OpenedFile, "read", read)
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        upload = await office.node.files.receive("", JOURNAL, chunks(), size_bytes=8)
        source = {"upload": upload.id, "name": '../<img>";é\u202e.html', "media_type": "text/html"}
        write = await update(office, "17", {}, files={"photo": source})
        table = await browser.ask(HOME)
        url = link(table, ".html")
        for label in ("17", "Entries"):
            page = await browser.ask(link(table, label))
            assert link(page, ".html") == url
            assert "<img" not in page.text
        reply = await browser.ask(url)
        assert reply.text == "<script>"
        assert reply.headers["content-type"] == "application/octet-stream"
        assert reply.headers["x-content-type-options"] == "nosniff"
        disposition = "attachment; filename*=UTF-8''___img___%C3%A9_.html"
        assert reply.headers["content-disposition"] == disposition
        assert (await browser.ask(url, cookie=None)).status == 403
        assert (await browser.ask(f"{url}1")).status == 404
        await office.node.call(journals.erase, JOURNAL, write["places"])
        assert (await browser.ask(url)).status == 404


async def test_missing_file_shows_its_progress_until_it_arrives(tmp_path, monkeypatch):
    monkeypatch.setattr("akshi_mesh.gateways.dashboard.pages.files.FETCH_S", 0)
    async with nodes(tmp_path, van=ON_DEMAND, hub="") as (van, hub), browsing(van) as browser:
        place = await hub.attach(b"x" * 3_000_000)
        resume = hub.stall(place)
        await van.link(hub)
        await wait_entries(van, 1)
        url = link(await browser.ask(HOME), "a.jpg")
        page = await browser.ask(url)
        assert page.status == 503
        assert "not on this node yet" in page.text
        await until(lambda: van.node.files.fetched_bytes(JOURNAL, place, 0) == 1 << 20)
        assert "1.05 MB of 3 MB" in (await browser.ask(url, x_akshi_live="1")).text
        with trio.fail_after(60):  # a link counts the bytes only after they are written
            while "1 file to fetch (1.95 MB left)" not in (await browser.ask("/peers")).text:
                await trio.lowlevel.checkpoint()
        resume.set()
        await until(lambda: van.has(place))
        arrived = await browser.ask(url, x_akshi_live="1")
        assert (await browser.ask(link(arrived, "Download"))).text == "x" * 3_000_000


async def test_table_and_search_use_what_is_shown(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        for record_id in "a", SECRET, "z":
            await update(office, record_id, {"mark": f"row-{record_id[0]}"})
        await office.node.call(journals.append, "log", f"the key is {SECRET}")
        assert "the key is" in (await browser.ask("/journals/log?q=fLp4RtB8wYc")).text
        set_secrets(office.node.journal, SECRET)
        assert re.findall(r"row-(\w)", (await browser.ask(HOME)).text) == ["q", "a", "z"]
        assert "the key is" not in (await browser.ask("/journals/log?q=fLp4RtB8wYc")).text


async def test_journal_and_record_pages_show_a_notice_once(tmp_path):
    notice = {"text": "depot shows 3 entries", "hint": "akshi-node status", "subject": "laptop"}
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        await update(office, "17", {"n": 1})
        office.node.journal.read_notices = lambda _journal: [notice]
        for path in ("", "?show=entries", "?q=word", "/record?id=17"):
            assert (await browser.ask(HOME + path)).text.count(notice["text"]) == 1
