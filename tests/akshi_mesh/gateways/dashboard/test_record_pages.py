"""Resolve a conflict and erase a change in a real browser, in a journal with the longest name.

With AKSHI_PICTURES set to a directory, each step leaves a screenshot there.
"""

import os
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.akshi_mesh.gateways.dashboard.browser import (  # noqa: F401 - fixtures
    DESK,
    PHONE,
    chromium,
    find_problems,
    home_of,
    page,
)
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

# ruff: noqa: F811 - fixtures of another file

LONG = "W" * 64


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        office = world.node(directory, "office")
        van = world.node(directory, "van")
        with world.running(office, van):
            common = {"name": "Harbor Bakery", "city": "Lyon", "due": None, "paid": True}
            common |= {"tags": [7, 12], "total": "304.16"}
            rows = {f"{at:03}": common | {"qty": None if at < 50 else 10} for at in range(118)}
            office.process.client.records(LONG).update_many(rows)
            for member, code in (van, "69001"), (office, "69002"):
                member.must("records", "update", LONG, "117", f"zip={code}")
            # The office may only read `prices`, so the van refuses this entry.
            office.must("journal", "append", "prices", "written before the link")
            van.must("journal", "append", "prices", "rope: 12")
            office.trust(van, f"journal:{LONG}", "journal:prices", address=False)
            van.trust(office, f"journal:{LONG}", "reader:prices")
            van.wait_linked(office)
            yield office


def look(page, name):
    page.wait_for_load_state()  # a click returns before the next page has its styles
    assert list(find_problems(page)) == [], name
    folder = os.environ.get("AKSHI_PICTURES")
    for size in DESK, PHONE:
        page.set_viewport_size(size)
        if folder and Path(folder).name != "images":  # the manual has none of these
            page.screenshot(path=Path(folder) / f"record-{name}-{size['width']}.png")


def test_conflict_is_resolved_from_home(page):
    conflict = page.get_by_role("link", name="has a record with a conflict")
    expect(conflict).to_be_visible()
    look(page, "home")
    conflict.click()
    expect(page.get_by_role("cell", name="69002")).to_be_visible()
    look(page, "conflicts")
    page.get_by_role("link", name="conflict in zip").click()
    look(page, "choice")
    page.get_by_role("button", name="by van").dblclick()
    expect(page.get_by_text("Kept the chosen value of zip")).to_be_visible()
    expect(page.get_by_role("region", name="Fields")).to_contain_text("69001")
    look(page, "kept")
    # The stored form of that choice has hashes, and no space at which a line could break.
    page.set_viewport_size(PHONE)
    page.goto(f"{home_of(page)}/journals/{LONG}?show=entries")
    expect(page.get_by_text('"seen":{"_deleted"').first).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"]


def test_search_pages_both_ways_and_an_erasure_names_its_record(page):
    page.goto(f"{home_of(page)}/journals/{LONG}")
    page.get_by_label("Column").select_option("qty")
    page.get_by_label("Look for").fill("10")
    page.get_by_role("button", name="Search").click()
    expect(page.get_by_role("heading", name="68 of 118 records")).to_be_visible()
    look(page, "found")
    page.get_by_role("link", name="Next page").click()
    look(page, "paged")
    page.get_by_role("link", name="Previous page").click()
    expect(page.get_by_role("link", name="050")).to_be_visible()
    page.get_by_role("link", name="Entries").click()
    look(page, "entries")
    page.get_by_role("link", name="Erase…").last.click()
    expect(page.get_by_text("will be gone, and cannot be restored")).to_be_visible()
    look(page, "erase")
    page.get_by_role("button", name="Erase permanently").click()
    expect(page.get_by_role("heading", name="The entry is erased here")).to_be_visible()
    look(page, "erased")


def test_home_links_to_a_gap_whose_command_is_selected_by_one_click(page):
    page.get_by_role("listitem").filter(has_text="prices").get_by_text("1 gap").click()
    command = page.get_by_role("region", name="Gaps").locator(".command").last
    command.click()
    look(page, "gap")
    copied = page.evaluate("getSelection().toString()").strip()
    assert copied.startswith("akshi-node ")
    assert copied.endswith(" journal erase prices --refused --output prices-refused.tar.gz")
