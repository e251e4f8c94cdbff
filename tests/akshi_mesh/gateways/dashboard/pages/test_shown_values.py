"""A table finds whatever it shows, on every page, whatever its first records hold."""

import html
import json
import operator
import random
import re
from contextlib import asynccontextmanager
from datetime import date
from decimal import Decimal
from unittest.mock import ANY
from urllib.parse import urlencode

import pytest

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations
from akshi_mesh.features.schedule import operations as schedules
from akshi_mesh.gateways.dashboard import record_table
from sync.records import planner
from sync.records.search import TypedSearch
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.features.records.desk import Desk
from tests.akshi_mesh.gateways.dashboard.pages.browsing import link, press
from tests.akshi_mesh.gateways.dashboard.serving import FakeApi, serving

TABLE = "/journals/notes?show=records"
PIECES = (
    *"aÉß1,.- \n\t\r\\\"'<&…\u200b\u202e\u0301\x1b\xa0\ufe0f\u200d",
    "10",
    "yes",
    "\\x41",
    "long text " * 12,
)


class DeskApi(FakeApi):
    """Passes the operations on records to a real service."""

    def __init__(self, desk):
        entries = {"entries": [], "after": None, "notes": []}
        known = [{"name": "notes"}]
        super().__init__({journals.list_: known, journals.newest: entries, schedules.consumers: []})
        self.desk = desk

    async def call(self, caller, operation, /, *args, **kwargs):
        if operation.function.__module__ != operations.__name__:
            return await super().call(caller, operation, *args, **kwargs)
        owner = [OWNER] if operation._wants_caller else []
        return await operation.function(self.desk.records, *owner, *args, **kwargs)


@asynccontextmanager
async def table_of(rows, desk=None):
    desk = desk or Desk()
    await desk.update_many([{"id": f"r{at:03}", "fields": row} for at, row in enumerate(rows)])
    async with serving(DeskApi(desk), DashboardConfig(port=0, rate_limit_burst=1_000)) as browser:
        await browser.log_in()
        yield browser


def cells(page, column="v"):
    """Return the text that a browser shows in a column, by the records' IDs."""
    shown = {}
    for record_id, rest in re.findall(r">(r\d+)</a>(.*?)</tr>", page.text, re.S):
        cell = re.search(f'<td data-is="{column}">(.*?)</td>', rest, re.S)
        text = html.unescape(re.sub("<[^>]*>", "", cell[1])) if cell else ""
        shown[record_id] = " ".join(text.split())
    return shown


async def search(browser, text, column="v"):
    return await browser.ask(f"{TABLE}&{urlencode({'column': column, 'text': text})}")


async def walk(browser, page, label="Next page"):
    pages = [page]
    while label in pages[-1].text:
        pages.append(await browser.ask(link(pages[-1], label)))
    return pages


async def all_cells(browser, page):
    return {key: text for part in await walk(browser, page) for key, text in cells(part).items()}


def any_value(draw, depth=0):
    def text():
        return "".join(draw.choices(PIECES, k=draw.randrange(5)))

    kinds = [
        text,
        text,
        lambda: draw.choice([None, True, False, 10, -0.0, 1e22, 2.5e-9, 2**62, "2027-01-05"]),
        lambda: draw.randrange(-3, 12),
        lambda: round(draw.uniform(-5, 2_000), 2),
        lambda: f"{draw.uniform(0, 20):.2f}",
    ]
    if depth < 2:
        kinds.append(lambda: [any_value(draw, depth + 1) for _ in range(draw.randrange(4))])
        kinds.append(lambda: {text(): any_value(draw, depth + 1), "k": 1})
    return draw.choice(kinds)()


@pytest.mark.parametrize("seed", range(3))
async def test_every_shown_value_finds_its_record_and_the_export_agrees(seed, monkeypatch):
    draw = random.Random(seed)
    monkeypatch.setattr(record_table, "PAGE", 5)
    monkeypatch.setattr(planner, "FEW_KEYS", [1, 3, 2_000][seed % 3])  # each plan of a query
    values = [any_value(draw)] * 6 + [any_value(draw) for _ in range(24)]
    values = json.loads(json.dumps(values, sort_keys=True))  # as they are stored
    texts = [value for value in values if isinstance(value, str)]
    has_decimals = any(re.fullmatch(r"-?[0-9]+\.[0-9]+", text) for text in texts)
    async with table_of({"v": value} for value in values) as browser:
        shown = await all_cells(browser, await browser.ask(TABLE))
        assert len(shown) == len(values)
        for text in sorted(set(shown.values()) - {""}):
            page = await search(browser, text)
            found = list(await all_cells(browser, page))
            assert {key for key in shown if shown[key] == text} <= set(found), text
            matches = TypedSearch.of(text, has_decimals=has_decimals).matches
            assert found == [f"r{at:03}" for at in range(30) if matches(values[at])], text
            assert f">{len(found)} of 30 records<" in page.text
            export = await press(browser, page, "Export the matches", format="jsonl")
            assert [json.loads(line)["id"] for line in export.text.split("\n")[:-1]] == found


def amount(draw):
    """Return one of a few amounts that start alike, or that differ only in their separator."""
    return draw.choice(["1", "1.00", "1.125", "1125", "14.10", "14.1", "18.50", "-1", "-1.5", "0"])


# For each type of column: a generator, and the value in Python of what a cell shows.
COLUMNS = {
    "decimal": (amount, Decimal),
    "integer": (lambda draw: int(Decimal(amount(draw))), int),
    "number": (lambda draw: float(amount(draw)), float),
    "numeric": (lambda draw: json.loads(amount(draw)), Decimal),
    "boolean": (lambda draw: draw.random() < 0.5, json.loads),
    "date": (
        lambda draw: f"2027-{draw.choice(['01', '11'])}-1{draw.randrange(3)}",
        date.fromisoformat,
    ),
    "datetime": (lambda draw: f"2027-01-11T10:0{draw.randrange(3)}:0{draw.randrange(3)}", str),
    "text": (lambda draw: draw.choice(["a", "A", "01", "1x"]) + "b" * draw.randrange(3), str.lower),
}


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", COLUMNS)
async def test_shown_value_finds_exactly_the_equal_ones_and_text_its_continuations(kind, seed):
    draw = random.Random(seed)
    generate, parse = COLUMNS[kind]
    holds = str.startswith if kind == "text" else operator.eq
    async with table_of({"v": generate(draw)} for _ in range(40)) as browser:
        shown = cells(await browser.ask(TABLE))
        assert len(shown) == 40
        for text in sorted(set(shown.values())):
            expected = [key for key, cell in shown.items() if holds(parse(cell), parse(text))]
            assert list(cells(await search(browser, text))) == expected, text


async def test_digits_match_by_their_start_unless_their_column_has_decimals():
    rows = [("69001", "69"), ("69", "690"), ("75069", "69.00"), ("69120", "69.50")]
    async with table_of({"zip": code, "cost": cost} for code, cost in rows) as browser:
        for column, expected in (("zip", ["r000", "r001", "r003"]), ("cost", ["r000", "r002"])):
            page = await search(browser, "69", column)
            assert list(cells(page, column)) == expected
            export = await press(browser, page, "Export the matches", format="jsonl")
            assert [json.loads(line)["id"] for line in export.text.splitlines()] == expected


def test_long_number_is_found_by_its_shortened_cell():
    assert TypedSearch.of("12…").matches("12" * 50)


@pytest.mark.parametrize("first", [None, "n/a"])
async def test_search_reads_its_text_as_each_record_needs(first):
    photo = {"name": "Roof.jpg", "media_type": "image/jpeg", "size_bytes": 1, "sha256": "00"}
    later = [10, "10", 100, 304.16, "304.160", True, False, 1, [7, 70], [77], ["Red", "big"]]
    later += [1_200, 1.2, 1_234.5, photo, [*range(1_000, 1_200), "last"]]
    async with table_of({"v": value} for value in [first] * 50 + later) as browser:
        for text, expected in {
            "10": [10, "10"],
            "304,16": [304.16, "304.160"],
            "yes": [True],
            "No": [False],
            "7": [[7, 70]],
            "red": [["Red", "big"]],
            "re": [],
            "1,200": [1_200, 1.2],
            "1.234,50": [1_234.5],
            "1,234.5": [1_234.5],
            "roof": [photo],
            "last": [later[-1]],
            "null": [],
        }.items():
            found = [later[int(key[1:]) - 50] for key in cells(await search(browser, text))]
            assert repr(found) == repr(expected), text


def test_any_typed_text_is_a_search_that_finds_itself():
    draw = random.Random(1)
    pieces = (*PIECES, "\\ud800", "\\U0010ffff", "\\u", "\\", "e+99999", "9" * 300, "٣", "²")
    for _ in range(2_000):
        text = "".join(draw.choices(pieces, k=draw.randrange(1, 6)))
        assert TypedSearch.of(text).matches(text)


async def test_search_by_id_exports_only_that_record():
    async with table_of([{"v": 1}, {"v": 2}]) as browser:
        page = await search(browser, "r001", column="")
        export = await press(browser, page, "Export the matches", format="jsonl")
    assert json.loads(export.text) == {"id": "r001", "v": 2, "_version": ANY}


async def test_search_and_menus_reveal_no_secret():
    desk = Desk()
    async with table_of([{"v": SECRET, SECRET: 1}, {"v": [SECRET]}], desk) as browser:
        assert len(cells(await search(browser, SECRET[:9]))) == 1
        set_secrets(desk.journals, SECRET)
        for text in SECRET[:9], SECRET, f'["{SECRET[:9]}':
            assert cells(await search(browser, text)) == {}
        assert SECRET not in repr(await operations.field_uses.function(desk.records, "notes"))


@pytest.mark.parametrize("record_id", ["r1", SECRET])
async def test_erasure_effects_reveal_no_secret(record_id):
    desk = Desk()
    write = await desk.update(record_id, {"v": SECRET, SECRET: 1})
    set_secrets(desk.journals, SECRET)
    (effect,) = await operations.erasure_effects.function(desk.records, "notes", write["places"])
    assert len(effect["changes"]) == 2
    assert SECRET not in repr(effect)


@pytest.mark.parametrize("query", ["", "&sort=-v", "&column=v&text=x&sort=%2Bv"])
async def test_previous_page_leads_back_through_the_same_pages(query):
    async with table_of({"v": f"x{at % 7}"} for at in range(170)) as browser:
        forward = await walk(browser, await browser.ask(TABLE + query))
        backward = await walk(browser, forward[-1], "Previous page")
        again = await browser.ask(link(backward[2], "Next page"))
    assert len(forward) == 4
    assert [list(cells(page)) for page in backward[::-1]] == [list(cells(page)) for page in forward]
    assert cells(again) == cells(forward[2])


async def test_late_field_is_a_column_until_it_is_erased_and_null_is_an_empty_cell():
    desk = Desk()
    async with table_of([{"v": None}] * 300 + [{"late": 1}], desk) as browser:
        page = await browser.ask(TABLE)
        assert '<option value="late"' in page.text
        assert ">late</a></th>" in page.text
        assert set(cells(page).values()) == {""}
        write = await desk.update("z", {"newest": 1})
        assert "newest" in (await browser.ask(TABLE)).text
        desk.erase_places(write["places"])
        assert "newest" not in (await browser.ask(TABLE)).text
