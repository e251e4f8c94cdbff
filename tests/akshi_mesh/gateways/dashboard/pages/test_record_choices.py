"""Resolving a conflict, and erasing a change, on whole nodes."""

import pytest

from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, WAIT_S, nodes, until
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.features.journal.sites import join, shows
from tests.akshi_mesh.gateways.dashboard.pages.browsing import (
    browsing,
    form_of,
    link,
    press,
    update,
    wait_entries,
    words,
)

pytestmark = pytest.mark.slow("extended")

HOME = f"/journals/{JOURNAL}"
RECORD = f"{HOME}/record?id=17"
SIX = dict.fromkeys("abcdef", "x")


async def stored(member, journal=JOURNAL):
    return (await member.node.call(records.get, journal, "17"))["record"]


@pytest.mark.parametrize("theirs", ["0150", None, [1.0, {"k": True}], f"key {SECRET}"])
async def test_conflict_in_the_seventh_field_waits_on_home_until_a_value_is_chosen(
    tmp_path, theirs
):
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        await update(van, "17", SIX | {"zip": theirs})
        await update(office, "17", SIX | {"zip": "ours"})
        await van.link(office)
        await wait_entries(office, 2)
        set_secrets(office.node.journal, SECRET)
        home = await browser.ask("/")
        assert "1 item is waiting for you" in words(home)
        for path in HOME, link(home, "a record with a conflict"):
            table = await browser.ask(path)
            assert 'data-is="zip"' in table.text
        done = await press(browser, await browser.ask(link(table, "17")), "of zip, by van")
        assert "Nothing for you" in done.text
        assert "Nothing is waiting for you" in words(await browser.ask("/"))
        await wait_entries(van, 3)
        record = await stored(van)
    assert (repr(record["value"]["zip"]), record["conflicts"]) == (repr(theirs), {})


async def test_choice_applies_only_to_the_conflict_that_was_shown(tmp_path):
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        await update(van, "17", {"zip": 1})
        await update(office, "17", {"zip": 2})
        await van.link(office)
        await wait_entries(office, 2)
        page = await browser.ask(RECORD)
        action, form = form_of(page, "by van")
        for wrong in "choice=9", "choice=-1", "choice=x", "field=other", "id=18":
            assert (await browser.ask(f"{action}&{wrong}", form=form)).status in (400, 404), wrong
        await update(office, "17", {"zip": 3}, force=True)
        assert "the record has changed" in words(await press(browser, page, "by van"))
        assert (await stored(office))["value"] == {"zip": 3}


@pytest.mark.parametrize("button", ["Keep the record", "Delete the record"])
async def test_deletion_is_decided_before_any_value(tmp_path, button):
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        await update(van, "17", {"zip": 1})
        await van.node.call(records.delete, JOURNAL, "17")
        await update(office, "17", {"zip": 2})
        await van.link(office)
        await wait_entries(office, 3)
        page = await browser.ask(RECORD)
        assert "Keep this value" not in page.text
        done = await press(browser, page, button)
        record = await stored(office)
    assert (record and list(record["conflicts"])) == (["zip"] if "Keep" in button else None)
    assert ("Keep this value" in done.text) == ("Keep" in button)


async def test_counter_keeps_its_total_and_a_file_can_be_chosen(tmp_path):
    async def chunks():
        yield b"roof"

    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        upload = await van.node.files.receive("", JOURNAL, chunks(), size_bytes=4)
        source = {"upload": upload.id, "name": "roof.jpg", "media_type": "image/jpeg"}
        await update(van, "17", {}, apply={"qty": {"add": -2}}, files={"photo": source})
        await update(office, "17", {"qty": 8, "photo": "none"})
        await van.link(office)
        await wait_entries(office, 3)
        page = await browser.ask(RECORD)
        assert words(page).count("Keep this value of qty") == 1
        page = await press(browser, await press(browser, page, "of qty"), "of photo, by van")
        record = await stored(office)
        assert (record["value"]["qty"], record["conflicts"]) == (8, {})
        assert (await browser.ask(link(page, "roof.jpg"))).text == "roof"


async def test_reader_in_the_middle_of_a_tree_is_offered_no_choice_and_no_erasure(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)
    async with nodes(tmp_path, hq="", north="", van="") as (hq, north, van):
        await join(north, hq)
        await join(van, north)
        with monkeypatch.context() as unseen:  # as if the link were down
            unseen.setattr("sync.records.register.MergedField.seen", lambda *_: {})
            await hq.node.call(records.update, "stock", "17", {"qty": 1})
            write = await north.node.call(records.update, "stock", "17", {"qty": 2}, force=True)
        await shows(hq, 2)
        await shows(north, 2)
        async with browsing(north) as browser:
            assert "Keep this value" in (await browser.ask("/journals/stock/record?id=17")).text
            erasure = await browser.ask(f"/journals/stock/erase/{write['places'][0]}")
            assert "stay in its history" in words(erasure)
            assert "Erase permanently" not in erasure.text
            await hq.node.call(journals.share, "stock", "north", read_only=True)
            await until(lambda: north.node.mesh.journals.trees.is_read_only("stock"))
            page = await browser.ask("/journals/stock/record?id=17")
            assert "may only read" in words(page)
            assert "Keep this value" not in page.text
            assert "Nothing is waiting for you" in words(await browser.ask("/"))


async def test_erasure_names_the_record_and_what_then_happens_to_it(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        writes = [await update(office, "17", fields) for fields in ({"n": 1}, {"n": 2}, {"n": 3})]
        writes.append(await office.node.call(records.delete, JOURNAL, "17"))
        for at, said, value in (
            (3, "was deleted, and will come back", {"n": 3}),
            (1, "will stay as it is", {"n": 3}),
            (2, "will change. n 3 will become 1", {"n": 1}),
            (0, "will be gone, and cannot be restored. n 1 will be lost", None),
        ):
            page = await browser.ask(f"{HOME}/erase/{writes[at]['places'][0]}")
            assert f"The record 17 {said}" in words(page)
            await press(browser, page, "Erase permanently")
            record = await stored(office)
            assert (record and record["value"]) == value


@pytest.mark.parametrize("is_record_first", [True, False])
async def test_mixed_journal_opens_on_its_records_and_takes_no_plain_entry(
    tmp_path, is_record_first
):
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        if not is_record_first:
            await office.node.call(journals.append, JOURNAL, "first")
        await update(van, "17", {"status": "repaired"})
        await van.link(office)
        await wait_entries(office, 1 if is_record_first else 2)
        assert 'data-is="status"' in (await browser.ask(HOME)).text
        await office.node.call(journals.append_batch, JOURNAL, ["a reading"] * 60)
        table = await browser.ask(HOME)
        assert 'data-is="status"' in table.text
        entries = await browser.ask(link(table, "Entries"))
        assert "a reading" in entries.text
        assert "Write an entry" not in entries.text
        form = {"csrf": await browser.csrf(HOME), "text": "from an old page"}
        assert (await browser.ask(HOME, form=form)).status == 403
