"""Find one customer among 20,000 with random IDs, in a real browser.

With AKSHI_PICTURES set to a directory, each step leaves a screenshot there.
"""

import csv
import os
import random
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.akshi_mesh.gateways.dashboard.browser import (  # noqa: F401 - fixtures
    DESK,
    PHONE,
    SCRIPT,
    chromium,
    find_problems,
    page,
)
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

# ruff: noqa: F811 - fixtures of another file

COUNT = 20_000
WANTED = "Åsa Lindqvist"


def customers():
    draw = random.Random(1)
    given = ["Ana", "Ben", "Chloé", "Dev", "Emeka", "Farid", "Grace", "Hiro", "Ines", "Jon"]
    family = ["Adams", "Baker", "Costa", "Diallo", "Evans", "Fischer", "Gupta", "Haddad"]
    names = [f"{draw.choice(given)} {draw.choice(family)}" for _ in range(COUNT - 2)]
    return {
        draw.randbytes(16).hex(): {
            "name": name,
            "city": draw.choice(["Lyon", "Malmö", "Nairobi", "Pune"]),
            "phone": f"+46 70 {draw.randrange(10**7):07}",
            "orders": draw.randrange(500),
        }
        for name in (*names, WANTED, f"Åsa {SCRIPT}")
    }


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        shop = world.node(directory, "shop")
        with world.running(shop):
            shop.process.client.records("customers").update_many(customers(), atomic=False)
            yield shop


def picture(page, name):
    folder = os.environ.get("AKSHI_PICTURES")
    if folder and Path(folder).name != "images":  # the manual has none of these
        page.screenshot(path=Path(folder) / f"records-{name}-{page.viewport_size['width']}.png")


def search(page, text):
    page.get_by_label("Look for").fill(text)
    page.get_by_role("button", name="Search").click()


@pytest.mark.parametrize("size", [DESK, PHONE], ids=["desk", "phone"])
def test_customer_is_found_from_home_and_exported(page, size):
    page.set_viewport_size(size)
    expect(page.get_by_text("20,000 records")).to_be_in_viewport()
    picture(page, "home")
    page.get_by_role("link", name="customers").click()
    picture(page, "table")
    search(page, "asa l")
    expect(page.get_by_role("heading", name="1 of 20,000 records")).to_be_visible()
    expect(page.get_by_role("cell", name=WANTED)).to_be_in_viewport()
    picture(page, "found")
    with page.expect_download() as download:
        page.get_by_role("button", name="Export the matches").click()
    with download.value.path().open(encoding="utf-8-sig", newline="") as file:
        (row,) = csv.DictReader(file)
    assert row["name"] == WANTED
    assert row["phone"].startswith("'+46")
    page.get_by_role("link", name=row["id"]).click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(row["id"])
    picture(page, "record")


def test_home_and_sorted_table_are_accessible(page):
    expect(page.get_by_text("20,000 records")).to_be_visible()
    assert list(find_problems(page)) == []
    page.get_by_role("link", name="customers").click()
    search(page, "Åsa")
    page.get_by_role("link", name="orders").click()
    expect(page.get_by_role("columnheader", name="orders")).to_have_attribute(
        "aria-sort", "ascending"
    )
    assert list(find_problems(page)) == []
    picture(page, "sorted")
