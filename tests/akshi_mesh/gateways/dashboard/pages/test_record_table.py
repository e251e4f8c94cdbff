"""Home's list of journals, and searching, sorting and exporting a table, on whole nodes."""

import json
import re

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.journal.record_use import has_used_records
from akshi_mesh.features.records import operations as records
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, nodes
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.gateways.dashboard.pages.browsing import (
    browsing,
    link,
    update,
    wait_entries,
    words,
)

pytestmark = pytest.mark.slow("extended")

TABLE = f"/journals/{JOURNAL}?show=records"
EXPORT = f"/journals/{JOURNAL}/export"
PEOPLE = {
    f"p{number:03}": {"name": f"{'Émile' if number % 2 else 'Zed'} {number}", "-rank": 200 - number}
    for number in range(120)
}


def ids(page):
    return re.findall(r">(p\d+)</a>", page.text)


async def load(linked):
    updates = [{"id": record_id, "fields": fields} for record_id, fields in PEOPLE.items()]
    await linked.node.call(records.update_many, JOURNAL, updates)


async def test_home_counts_records_and_conflicts_and_names_gaps(tmp_path):
    notice = {"text": "depot shows 3 entries", "hint": "akshi-node status", "subject": "laptop"}
    async with nodes(tmp_path, office="", van="") as (office, van), browsing(office) as browser:
        for record_id in "abc":
            await update(office, record_id, {"n": 1})
        await office.node.call(journals.append, "log", "a reading")
        assert "3 records" in words(await browser.ask("/"))
        await office.node.call(records.delete, JOURNAL, "c")
        await update(van, "a", {"n": 2})
        await van.link(office)
        await wait_entries(office, 6)
        office.node.journal.read_notices = lambda journal: [notice] if journal == "log" else []
        home = await browser.ask("/")
        assert re.search(rf"log 1 entry.*3 entries.*{JOURNAL} 2 records 1 conflict", words(home))
        assert "Add a model" not in home.text
        assert "reminder" not in words(home).partition("You can also")[0]
        assert "2 records" in words(await browser.ask(link(home, JOURNAL)))
        assert ">a</a>" in (await browser.ask(link(home, "1 conflict"))).text


async def test_home_does_not_use_the_records_of_a_node_that_only_relays_them(tmp_path):
    keep = f'[[journals]]\nname = "{JOURNAL}"\nkeep = "30d"\n'
    async with nodes(tmp_path, hub=keep, van="") as (hub, van), browsing(hub) as browser:
        await update(van, "17", {"status": "repaired"})
        await van.link(hub)
        await wait_entries(hub, 1)
        assert f"{JOURNAL} 1 entry" in words(await browser.ask("/"))
        hub.configure()
        assert f"{JOURNAL} 1 record" in words(await browser.ask("/"))
        assert not has_used_records(hub.node.database, JOURNAL)


async def test_search_and_order_hold_on_every_page(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        await load(office)
        found = await browser.ask(f"{TABLE}&column=name&text=emi")
        assert "60 of 120 records" in words(found)
        first = await browser.ask(link(found, "-rank"))
        second = await browser.ask(link(first, "Next page"))
        matches = [name for name, fields in PEOPLE.items() if fields["name"].startswith("É")]
        assert ids(first) + ids(second) == matches[::-1]
        assert ids(await browser.ask(link(second, "First page"))) == ids(first)
        assert ids(await browser.ask(link(first, "-rank"))) == matches[:50]
        for query, expected in {
            "column=-rank&text=193": ["p007"],
            "column=-rank&text=x": [],
            "column=&text=p007": ["p007"],
            "column=&text=none": [],
            "column=name&text=nobody": [],
        }.items():
            page = await browser.ask(f"{TABLE}&{query}")
            assert (page.status, ids(page)) == (200, expected), query
            assert '<option value="name"' in page.text
        for query in ("column=_x&text=a", "sort=_x", "column=name&text=a&from=nowhere"):
            assert (await browser.ask(f"{TABLE}&{query}")).status == 400, query


async def test_export_has_the_matches_as_they_are_shown_and_needs_a_login(tmp_path):
    async with nodes(tmp_path, office="") as (office,), browsing(office) as browser:
        await load(office)
        await update(office, "p001", {"name": f"Émile {SECRET}"})
        set_secrets(office.node.journal, SECRET)
        form = {"csrf": await browser.csrf(TABLE), "format": "jsonl"}
        reply = await browser.ask(f"{EXPORT}?column=name&text=emile", form=form)
        assert reply.headers["content-disposition"].endswith(f"{JOURNAL}.jsonl")
        assert int(reply.headers["content-length"]) == len(reply.text.encode())
        rows = list(map(json.loads, reply.text.splitlines()))
        assert len(rows) == 60
        found = await office.node.call(records.get, JOURNAL, "p001")
        assert rows[0].pop("_version") == f"v{found['record']['version']}"
        assert rows[0] == {"id": "p001", "name": "Émile [redacted]", "-rank": 199}
        whole = await browser.ask(EXPORT, form=form | {"format": "csv"})
        assert len(whole.text.splitlines()) == 121
        assert whole.text.splitlines()[0].endswith(',"_version"')
        assert "--unescape --type=-rank=integer" in words(await browser.ask(TABLE))
        assert (await browser.ask(EXPORT, form=form, cookie=None)).status == 403
        assert (await browser.ask(EXPORT, form=form | {"format": "xls"})).status == 400
