"""Pages of groups add up to what plain Python counts, or say that the records have changed."""

import base64
import json
import random
from collections import Counter

import pytest

from sandbox.sdk.python.akshi_schema.record_groups import GroupCollector, GroupsChanging
from sync.errors import JournalError
from sync.records import group_pages
from sync.records.answers import count_in
from sync.records.conditions import Query
from sync.records.group_pages import GroupPaging
from tests.akshi_mesh.features.records.desk import Desk

VALUES = [None, 1, 2.5, "1", "2.50", "a", "A", "É", "x" * 300, "x" * 301, "2030-01-01"]


async def write(desk, people):
    await desk.update_many([{"id": key, "fields": fields} for key, fields in people.items()])


def oracle(people, by, min_count=1):
    counts = Counter(tuple(fields[name] for name in by) for fields in people.values())
    return {key: count for key, count in counts.items() if count >= min_count}


@pytest.mark.parametrize("seed", range(16))
async def test_pages_equal_plain_python_unless_one_reports_a_change(seed):
    dice = random.Random(seed)
    desk = Desk()

    def person():
        return {"nid": dice.choice(VALUES), "site": dice.randrange(3)}

    people = {str(number): person() for number in range(40)}
    await write(desk, people)
    by = dice.choice([["nid"], ["site", "nid"]])
    options = {"by": by, "min_count": dice.randint(1, 3), "limit": dice.randint(1, 4)}
    seen = []
    after = None
    while True:
        page = await desk.count(after=after, **options)
        now = oracle(people, by, options["min_count"])
        groups = [(tuple(values), count) for values, count in page["groups"]]
        assert len(groups) <= options["limit"]
        assert all(now[key] == count for key, count in groups)
        everything = await desk.count(by=by, min_count=options["min_count"])
        current = [(tuple(values), count) for values, count in everything["groups"]]
        assert dict(current) == now
        is_exact = [*seen, *groups] == current[: len(seen) + len(groups)]
        if page["after"] is None:
            is_exact = [*seen, *groups] == current
        assert page["has_changed"] != is_exact
        assert any("changed" in note["text"] for note in page["notes"]) != is_exact
        if (after := page["after"]) is None:
            break
        seen = current[: current.index(groups[-1]) + 1]
        if seed % 2:
            change = {dice.choice(sorted(people)): person()}
            people |= change
            await write(desk, change)


def test_more_than_ten_thousand_groups_need_pages_or_a_minimum():
    numbers = [*range(10_050), 7, 10_049, 10_049]
    infos = [
        {"id": str(at), "value": {"nid": number}, "conflicts": {}}
        for at, number in enumerate(numbers)
    ]
    query = Query.of("people")
    with pytest.raises(JournalError, match="more than 10,000 groups") as refusal:
        count_in(infos, query, ["nid"])
    assert "limit" in refusal.value.hint
    twice = count_in(infos, query, ["nid"], GroupPaging(min_count=2))
    assert twice["groups"] == [([7], 2), ([10_049], 3)]
    assert twice["count"] == len(numbers)
    collector = GroupCollector()
    while collector.add(count_in(infos, query, ["nid"], GroupPaging(**collector.request()))):
        pass
    assert {key: count for (key,), count in collector.groups} == Counter(numbers)


async def collect_while_changing(desk, people, changes):
    """Move a record from the first page to the last, or back, after each of some pages."""
    await write(desk, people)
    collector = GroupCollector()
    while collector.add(await desk.count(by=["nid"], **collector.request())):
        if changes:
            changes -= 1
            people["0"] = {"nid": 9 - people["0"]["nid"]}
            await write(desk, people)
    return {tuple(values): count for values, count in collector.groups}


async def test_collector_starts_again_after_a_change(monkeypatch):
    monkeypatch.setattr(group_pages, "PAGE_GROUPS_MAX", 2)
    people = {str(number): {"nid": number} for number in range(5)}
    assert await collect_while_changing(Desk(), people, 1) == oracle(people, ["nid"])


async def test_collector_returns_no_mixed_totals_if_the_changes_go_on(monkeypatch):
    monkeypatch.setattr(group_pages, "PAGE_GROUPS_MAX", 2)
    people = {str(number): {"nid": number} for number in range(5)}
    with pytest.raises(GroupsChanging):
        await collect_while_changing(Desk(), people, 99)


async def test_page_ends_at_its_size_but_is_never_empty(monkeypatch):
    monkeypatch.setattr(group_pages, "PAGE_BYTES_MAX", 100)
    desk = Desk()
    await write(desk, {name: {"nid": name * 200, "qty": 2} for name in "ab"})
    first = await desk.sum_("qty", by=["nid"], limit=5)
    last = await desk.sum_("qty", by=["nid"], after=first["after"])
    assert (first["groups"], last["groups"]) == ([(["a" * 200], 2)], [(["b" * 200], 2)])
    assert (last["sum"], last["after"]) == (4, None)


async def test_bad_options_and_foreign_cursors_are_refused():
    desk = Desk()
    await write(desk, {name: {"nid": name, "x": 1} for name in "abc"})
    after = (await desk.count(by=["nid"], limit=1))["after"]
    for options in (
        {"min_count": 2},
        {"limit": 2},
        {"by": ["nid"], "min_count": 0},
        {"by": ["nid"], "limit": 0},
        {"by": ["x"], "after": after},
        {"by": ["nid"], "after": after, "min_count": 2},
        {"by": ["nid"], "after": after, "conditions": [["x", "==", 1]]},
        {"by": ["nid"], "after": "é"},
    ):
        with pytest.raises(JournalError):
            await desk.count(**options)
    dice = random.Random(0)
    items = json.loads(base64.urlsafe_b64decode(after))
    for junk in (None, 1, "zz", [], [[]], [[1, 2]], [["zz", ""]], {"a": 1}, [["00", "\ud800"]]):
        damaged = [*items]
        damaged[dice.choice([0, 2])] = junk
        cursor = base64.urlsafe_b64encode(json.dumps(damaged).encode()).decode()
        try:
            page = await desk.count(by=["nid"], after=cursor)
        except JournalError:
            continue
        assert page["has_changed"]
