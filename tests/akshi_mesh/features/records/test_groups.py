"""Totals by group agree with plain Python, and are refused where a dict could not hold them."""

import json
import random
from collections import defaultdict
from fractions import Fraction
from itertools import product

import pytest

from akshi_mesh.features.records import operations
from sync.errors import JournalError
from sync.records import groups
from sync.records.answers import count_in, sum_in
from sync.records.conditions import Query
from tests.akshi_mesh.features.journal.redacting import OTHER_SECRET, SECRET, set_secrets
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk
from tests.akshi_mesh.features.records.query_oracle import rank

COLUMNS = {
    "kind": ["tent", "Tent", "Émile", "", "1", "9.50", "9.5", 1, 1.0, -2.5, 25, None, "2030-01-01"],
    "is_lent": [True, False, None, "no"],
    "tags": [[], ["a"], ["b", "a"], ["a", "a", "c"], "a", None],
    "qty": [0, 3, -7, 2**70, 0.1, 0.2, "1.25", "many", None],
    "shelf": list(range(5)),
}


async def filled(records):
    desk = Desk()
    await desk.update_many([{"id": str(n), "fields": fields} for n, fields in enumerate(records)])
    return desk


def expected(records, by, defaults):
    """Return the count and the exact sum of `qty` for each key."""
    totals = defaultdict(lambda: [0, Fraction()])
    for stored in records:
        fields = defaults | {name: value for name, value in stored.items() if value is not None}
        values = (fields.get(name) for name in by)
        members = [set(value or [None]) if type(value) is list else [value] for value in values]
        for key in product(*members):
            totals[key][0] += 1
            if fields.get("qty") not in (None, "many"):
                totals[key][1] += Fraction(str(fields["qty"]))
    return totals


@pytest.mark.parametrize("seed", range(12))
async def test_groups_agree_with_plain_python(seed):
    dice = random.Random(seed)
    records = [
        {name: dice.choice(values) for name, values in COLUMNS.items() if dice.random() < 0.8}
        for _ in range(dice.choice([3, 120]))
    ]
    desk = await filled(records)
    infos = (await desk.list_())["records"]
    for _ in range(6):
        by = dice.sample(["kind", "is_lent", "tags"], dice.randint(1, 3))
        defaults = dice.choice([{}, {"kind": "tent", "qty": 1}])
        conditions = dice.choice([[], [["shelf", "<", 3]], [["shelf", "<", 0]]])
        bound = conditions[0][2] if conditions else None
        matching = [row for row in records if bound is None or row.get("shelf", bound) < bound]
        wanted = expected(matching, by, defaults)

        counted = await desk.count(conditions, by=by, defaults=defaults)
        summed = await desk.sum_("qty", conditions, by=by, defaults=defaults)
        assert len(counted["groups"]) == len(summed["groups"]) == len(wanted)
        for (key, count), (same_key, total) in zip(
            counted["groups"], summed["groups"], strict=True
        ):
            exact_count, exact = wanted[tuple(key)]
            assert (same_key, count) == (key, exact_count)
            assert total == float(exact) if type(total) is float else Fraction(total) == exact
        order = [[rank(value) for value in key[:1]] for key, _ in counted["groups"]]
        assert order == sorted(order)
        assert counted["count"] == len(matching)
        assert summed["sum"] == (await desk.sum_("qty", conditions, defaults=defaults))["sum"]

        query = Query.of("notes", conditions, defaults=defaults)
        dice.shuffle(infos)
        assert json.dumps(count_in(infos, query, by)["groups"]) == json.dumps(counted["groups"])
        assert json.dumps(sum_in(infos, query, "qty", by)["groups"]) == json.dumps(summed["groups"])


async def test_secrets_share_one_redacted_group():
    desk = await filled([{"key": SECRET}, {"key": OTHER_SECRET}, {"key": [SECRET, OTHER_SECRET]}])
    set_secrets(desk.journals, SECRET, OTHER_SECRET)
    counted = await operations.count.function(desk.records, APP, "notes", by=["key"])
    assert counted["groups"] == [(["[redacted]"], 3)]


@pytest.mark.parametrize(
    ("values", "why"),
    [
        ([[1]], "list that has other items than text"),
        ([{"a": 1}], "an object"),
        ([True, 2], "both booleans and numbers"),
        ([0.0, False], "both booleans and numbers"),
        (list("abcde"), "more than 4 groups"),
        ([list("abcde")], "more than 4 groups"),
        (["a" * 60, "b" * 60], "exceed"),
        ([list("abc")] * 4, "too many members"),
    ],
)
async def test_values_that_cannot_be_grouped_are_refused(monkeypatch, values, why):
    monkeypatch.setattr(groups, "GROUPS_MAX", 4)
    monkeypatch.setattr(groups, "GROUPS_BYTES_MAX", 100)
    monkeypatch.setattr(groups, "OVERLAPS_MAX", 7)
    desk = await filled([{"x": value} for value in values])
    with pytest.raises(JournalError, match=why):
        await desk.count(by=["x"])


@pytest.mark.parametrize("by", [list("abcd"), ["_deleted"], [""], [1]])
async def test_malformed_fields_are_refused(by):
    with pytest.raises(JournalError):
        await (await filled([{"a": 1}])).count(by=by)


async def test_notes_name_an_overlap_and_a_missing_field():
    desk = await filled([{"tags": ["a", "b"], "kind": "x"}, {"tags": ["a"]}])

    async def notes(*by):
        return [note["text"] for note in (await desk.count(by=by))["notes"]]

    assert await notes("kind") == []
    assert "overlap" in (await notes("tags"))[0]
    assert await notes("knid") == ["none of the 2 matching records has the field 'knid'"]
