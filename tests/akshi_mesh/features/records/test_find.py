"""`find`, `count` and `sum` agree with plain Python over `list`, with and without indexes."""

import json
import random
from contextlib import suppress
from datetime import date, datetime
from fractions import Fraction
from itertools import product

import pytest
import trio

from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.records import operations, query_upkeep, querying, service
from sync.errors import JournalError, RecordRefused
from sync.journal.redaction import NO_REDACTION
from sync.records import key_store, keys, planner
from sync.records.answers import count_in, find_in, sum_in
from sync.records.conditions import Query
from tests.akshi_mesh.features.journal.redacting import OTHER_SECRET, PASSWORD, SECRET, set_secrets
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk
from tests.akshi_mesh.features.records.query_oracle import RANGES, Oracle, uncompared_in

NUMBERS = [0, 1, 1.0, -2.5, -2.55, 0.1, 0.2, 25, "9.50", 9.5, "-0", "1E+2", 2**63 + 5, 2**63 + 6]
DATES = ["2030-01-31", "2030-01-31T00:00:00Z", "2030-01-31T01:30:00+02:00", "2030-01-30 23:45"]
DATES += ["2030-01-31 09:00:00+00", "2030-01-31 23:59:59.5 UTC", "2030-01-30", "2030-02-01"]
DATES += ["2030-02-01T00:30+01:00[Europe/Paris]", "2030-01-30T20:00-08:00"]
TEXTS = [
    "Æble",
    "Œuf",
    "Йод",
    "Иван",
    "",
    "adam",
    "Adam",
    "Émile",
    "emil",
    "Zed",
    "a\0b",
    "2030-13-01",
    "x" * 201,
]
TEXTS += ["x" * 200 + "a", "[redacted]", SECRET, f"a {SECRET}", PASSWORD]
SCALARS = [True, False, *NUMBERS, *DATES, *TEXTS]
LISTS = [[], [1, "adam"], [1.0, 1, True], ["Adam", None, SECRET], [[1], 25, "Zed", 0]]
VALUES = [None, *SCALARS, *LISTS, *LISTS, {"a": 1}]
FIELDS = "abc"


@pytest.fixture
def desk():
    return Desk()


def call(desk, caller, name, *args, **kwargs):
    return getattr(operations, name).function(desk.records, caller, "notes", *args, **kwargs)


async def all_pages(desk, caller, name, *args, **options):
    page = await call(desk, caller, name, *args, **options)
    records = page["records"]
    while page["after"]:
        page = await call(desk, caller, name, *args, after=page["after"], **options)
        records += page["records"]
    return records


def random_condition(draw):
    name = draw.choice(["==", "<", "<=", ">", ">=", "in", "prefix", "has"])
    operand = draw.choice(SCALARS)
    if name == "==":
        operand = draw.choice(VALUES)
    elif name == "in":
        operand = draw.sample(VALUES, draw.choice([0, 1, 20, 30]))
    elif name == "prefix":
        operand = draw.choice([*TEXTS, *DATES, "9.5"])[: draw.choice([0, 1, 3, 300])]
    elif name == "has":
        operand = draw.choice(draw.choice(LISTS[1:]))
    return [draw.choice(FIELDS), name, operand]


def random_query(draw):
    conditions = [random_condition(draw) for _ in range(draw.choice([0, 1, 1, 1, 2, 2, 3]))]
    defaults = draw.choice([None, None, {"a": 25}, {"b": ["Zed", 1]}])
    return conditions, {"defaults": defaults, "nullable": draw.choice([(), ("a",)])}


class Writers:
    """Edit, delete and erase the records whose IDs start with `letter`."""

    def __init__(self, desk, draw, letter):
        self._desk = desk
        self._draw = draw
        self._ids = [f"{letter}{number}" for number in range(30)] + [letter + SECRET]
        self._places = []

    async def act(self):
        desk, draw = self._desk, self._draw
        record_id = draw.choice(self._ids)
        fields = {name: draw.choice(VALUES) for name in draw.sample(FIELDS, draw.randint(1, 3))}
        chance = draw.random()
        with suppress(RecordRefused):
            if chance < 0.7:
                self._places += (await desk.update(record_id, fields, force=True))["places"]
            elif chance < 0.8:  # a writer that has seen nothing, which causes conflicts
                patch = {"rank": draw.randint(1, 9), "seen": {}, "set": fields}
                self._places += desk.sign_in_new_log(record_id, json.dumps(patch))
            elif chance < 0.85:
                self._places += (await desk.delete(record_id))["places"]
            elif self._places:
                desk.erase_places([self._places.pop(draw.randrange(len(self._places)))])


async def check_query(desk, caller, draw, records):
    """Compare the three answers to a random query with the oracle's, and with the mock host's."""
    for _ in range(4):  # most random queries match nothing
        conditions, options = random_query(draw)
        oracle = Oracle(records, conditions, **options)
        if oracle.matches:
            break
    order_by = draw.choice(["", "-"]) + draw.choice(["", *FIELDS])
    why = (conditions, options, order_by)
    limit = draw.choice([7, 50])
    found = await all_pages(
        desk, caller, "find", conditions, order_by=order_by, limit=limit, **options
    )
    assert found == oracle.sorted(order_by), why
    ordered = Query.of("notes", conditions, order_by=order_by, **options)
    assert find_in(records, ordered, limit=limit)["records"] == found[:limit], why

    query = Query.of("notes", conditions, **options)
    counted = await call(desk, caller, "count", conditions, **options)
    assert counted["count"] == len(found), why
    assert counted == count_in(records, query), why
    first = await call(desk, caller, "find", conditions, order_by=order_by, limit=1, **options)
    assert first["notes"] == find_in(records, ordered, limit=1)["notes"], why
    for answer in first, counted:
        assert uncompared_in(answer["notes"]) == oracle.uncompared(), why
    summed = await call(desk, caller, "sum_", "a", conditions, **options)
    total, kind = oracle.sum("a")
    assert type(summed["sum"]) is kind, why
    assert (Fraction(summed["sum"]) if kind is str else summed["sum"]) == (
        float(total) if kind is float else total
    ), why
    assert summed == sum_in(records, query, "a"), why
    return len(found)


def use_indexes(monkeypatch, draw, how):
    monkeypatch.setattr(keys, "ITEMS_MAX", 3)
    monkeypatch.setattr(key_store, "STEP_RECORDS", 16)
    monkeypatch.setattr(key_store, "STEP_KEYS", 20)
    monkeypatch.setattr(key_store, "INDEXES_MAX", 100)
    monkeypatch.setattr(planner, "FEW_KEYS", 1 if how == "walking" else 2_000)
    if how == "scanning":
        monkeypatch.setattr(querying, "_room_bytes", lambda _: 0)
    elif how == "partial":  # the disk fills up at any step
        monkeypatch.setattr(querying, "_room_bytes", lambda _: draw.choice([0, 1e9]))
    elif how == "postponed":  # the builds run between the steps of later writes and queries
        monkeypatch.setattr(querying, "BACKLOG_MAX", 0)
        monkeypatch.setattr(query_upkeep, "BUILD_DELAY_S", 0)
        monkeypatch.setattr(service, "TURN_S", 0)


@pytest.mark.parametrize(
    ("seed", "how"), list(enumerate(["scanning", "starting", "walking", "partial", "postponed"]))
)
async def test_queries_agree_with_plain_python(desk, monkeypatch, nursery, seed, how):
    await nursery.start(desk.records.upkeep.run)
    draw = random.Random(seed)
    use_indexes(monkeypatch, draw, how)
    set_secrets(desk.journals, SECRET)
    writers = Writers(desk, draw, "r")
    matches = 0
    for turn in range(6):
        for _ in range(12 if turn else 60):
            await writers.act()
        if turn == 4:
            set_secrets(desk.journals, OTHER_SECRET)
        caller = OWNER if turn % 4 == 3 else APP
        records = await all_pages(desk, caller, "list_")
        for _ in range(4):
            matches += await check_query(desk, caller, draw, records)
    assert matches > 100
    has_keys = bool(desk.database.value("SELECT 1 FROM journal_record_keys"))
    assert has_keys == (how != "scanning")


@pytest.mark.parametrize("how", ["scanning", "starting", "partial"])
async def test_ranges_count_what_they_could_not_compare(desk, monkeypatch, how):
    draw = random.Random(how)
    use_indexes(monkeypatch, draw, how)
    writers = Writers(desk, draw, "r")
    omitted = 0
    for _ in range(25):
        for _ in range(5):
            await writers.act()
        conditions = [
            [draw.choice("ab"), draw.choice(["<", "<=", ">", ">="]), draw.choice(SCALARS)]
            for _ in range(draw.randint(1, 3))
        ]
        conditions += draw.choice([[], [["c", "in", draw.sample(VALUES, 30)]]])
        expected = Oracle(await all_pages(desk, OWNER, "list_"), conditions).uncompared()
        for answer in await desk.find(conditions, limit=1), await desk.sum_("c", conditions):
            assert uncompared_in(answer["notes"]) == expected, conditions
        omitted += sum(expected.values())
    assert omitted > 50


@pytest.mark.parametrize("how", ["scanning", "starting", "walking", "partial"])
async def test_bare_date_is_compared_with_the_date_that_a_value_spells(desk, monkeypatch, how):
    use_indexes(monkeypatch, random.Random(how), how)
    days = ["0001-01-01", "2027-03-30", "2027-03-31", "2027-04-01", "9999-12-31"]
    times = ["", "T08:00+09:00", "T20:00-08:00", "T00:00+23:59", "T23:59:59.999999-23:59"]
    values = [day + time for day in days for time in times]
    for number, value in enumerate([*values, "soon", 7]):
        await desk.update(f"r{number:02}", {"at": value})
    for day, (name, compare) in product(days, RANGES.items()):
        wanted = date.fromisoformat(day)
        expected = [at for at in values if compare(datetime.fromisoformat(at).date(), wanted)]
        for order_by in "", "at":
            found = await all_pages(desk, OWNER, "find", [["at", name, day]], order_by=order_by)
            assert sorted(record["value"]["at"] for record in found) == sorted(expected)
        assert (await desk.count([["at", name, day]]))["count"] == len(expected)


@pytest.mark.parametrize("how", ["scanning", "starting"])
@pytest.mark.parametrize("operand", ["2027-03", "2027-03-31T09", "2027", 2027])
async def test_partial_date_is_refused_while_the_field_has_dates(desk, monkeypatch, how, operand):
    use_indexes(monkeypatch, None, how)
    conditions = [["at", ">=", operand], ["n", "==", 1]]
    await desk.update("a", {"at": "2027-03-31T09:00:00Z"})
    for query in desk.find, desk.count:
        with pytest.raises(JournalError, match="not a full date"):
            await query(conditions)
    monkeypatch.setattr(querying, "_room_bytes", lambda _: 0)  # the index keeps the old key
    await desk.update("a", {"at": operand, "n": 1})
    assert (await desk.count(conditions))["count"] == 1


async def test_stray_date_among_numbers_does_not_make_a_bound_a_year(desk):
    await desk.update_many([{"id": str(n), "fields": {"n": n}} for n in (5, "2027-03-01")])
    counted = await desk.count([["n", "<", 2000]])
    assert (counted["count"], uncompared_in(counted["notes"])) == (1, {"n": 1})


async def test_index_of_an_earlier_order_is_not_used(desk, monkeypatch):
    await desk.update("a", {"at": "2027-03-01 09:00:00+00"})
    with monkeypatch.context() as earlier:
        earlier.setattr(keys, "ORDER_VERSION", 1)
        earlier.setattr(keys, "order_key", keys.text_key)
        assert (await desk.count([["at", ">=", "2027-03-01"]]))["count"] == 0
    assert (await desk.count([["at", ">=", "2027-03-01"]]))["count"] == 1


async def test_unchanged_records_appear_once_while_others_write(desk, monkeypatch):
    draw = random.Random(5)
    use_indexes(monkeypatch, draw, "starting")
    monkeypatch.setattr(service, "TURN_S", 0)  # the others write between any two steps
    still = Writers(desk, draw, "s")
    for _ in range(60):
        await still.act()
    records = await all_pages(desk, OWNER, "list_")
    busy = Writers(desk, random.Random(6), "b")

    async def write():
        for _ in range(6):
            await trio.lowlevel.checkpoint()
            await busy.act()

    for _ in range(10):
        conditions, options = random_query(draw)
        order_by = draw.choice(["", "a", "-b"])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            found = await all_pages(
                desk, OWNER, "find", conditions, order_by=order_by, limit=7, **options
            )
        assert Oracle(found, conditions, **options).matches == found
        unchanged = [record for record in found if record["id"].startswith("s")]
        assert unchanged == Oracle(records, conditions, **options).sorted(order_by)


async def test_overlay_replaces_adds_and_hides_records(desk):
    await desk.update_many([{"id": name, "fields": {"n": n}} for n, name in enumerate("abc")])
    info = (await desk.get("a"))["record"]
    overlay = {"a": info | {"value": {"n": 9}}, "b": None}
    overlay["d"] = info | {"id": "d", "value": {"n": 1}}
    queries = desk.records.queries
    query = Query.of("notes", [["n", ">=", 0]], order_by="n")
    first = await queries.find(query, NO_REDACTION, limit=2, after=None, overlay=overlay)
    after = first.page["after"]
    last = await queries.find(query, NO_REDACTION, limit=2, after=after, overlay=overlay)
    assert (first.ids, last.ids, last.page["after"]) == (["d", "c"], ["a"], None)
    assert (await queries.sum(query, "n", NO_REDACTION, overlay=overlay))["sum"] == 12


async def test_large_records_shorten_a_page(desk):
    await desk.update_many([{"id": f"r{n:02}", "fields": {"t": "x" * 14_000}} for n in range(25)])
    assert len((await desk.find())["records"]) < 25
    assert len(await all_pages(desk, OWNER, "find")) == 25


async def test_watch_from_a_pages_position_reports_a_record_that_it_missed(desk):
    await desk.update_many([{"id": name, "fields": {"n": n}} for n, name in enumerate("abc")])
    first = await desk.find(order_by="n", limit=1)
    await desk.update("c", {"n": -1})
    rest = await desk.find(order_by="n", after=first["after"])
    assert [record["id"] for record in rest["records"]] == ["b"]
    assert await desk.changes(rest["position"]) == {"c": {"n": -1}}


async def test_notes_name_unknown_fields_omitted_values_and_conflicts(desk):
    await desk.update_many([{"id": "a", "fields": {"n": 1}}, {"id": "b", "fields": {"n": "many"}}])
    await desk.update("c", {"n": 2, "m": None})
    desk.sign_in_new_log("c", '{"rank":1,"seen":{},"set":{"n":7}}')

    def texts(result):
        return [note["text"] for note in result["notes"]]

    assert texts(await desk.find([["typo", "<", 1]])) == ["no record has the field 'typo'"]
    assert texts(await desk.find(order_by="-typo")) == ["no record has the field 'typo'"]
    assert texts(await desk.find([["typo", "<", 1]], defaults={"typo": 0})) == []
    assert texts(await desk.count([["m", "==", None]])) == []
    assert texts(await desk.sum_("typo")) == ["none of the 3 matching records has the field 'typo'"]
    assert texts(await desk.sum_("n")) == [
        "the sum omits 1 of the 3 matching records: 'n' is not a number",
        "a queried field is in conflict in 1 of the 3 matching records",
    ]


@pytest.mark.parametrize(
    ("terms", "total"),
    [
        ([], 0),
        ([0.1, 0.2], 0.3),
        (["9.50", 1], "10.50"),
        (["0." + "3" * 28] * 3, "0." + "9" * 28),
        ([1.5e308, 1.5e308], "3" + "0" * 308),
        ([10**4_300 - 1, 1], "1" + "0" * 4_300),
    ],
    ids=range(6),
)
def test_sum_is_exact(terms, total):
    infos = [{"id": "r", "value": {"n": term}, "conflicts": {}} for term in terms]
    assert repr(sum_in(infos, Query.of("notes"), "n")["sum"]) == repr(total)


@pytest.mark.parametrize(
    "options",
    [
        {"conditions": ["n", "<", 5]},
        {"conditions": [["n", "!=", 5]]},
        {"conditions": [["n", ["<"], 5]]},
        {"conditions": [[5, "<", 5]]},
        {"conditions": [["_deleted", "==", True]]},
        {"conditions": [["n", "<", None]]},
        {"conditions": [["n", "<", float("nan")]]},
        {"conditions": [["n", "==", "\ud800"]]},
        {"conditions": [["n", "in", "ab"]]},
        {"conditions": [["n", "prefix", 1]]},
        {"conditions": [["n", "in", list(range(501))]] * 2},
        {"conditions": [["n", "<", 5]] * 33},
        {"conditions": [["n", "==", "x" * 300_000]]},
        {"order_by": "_id"},
        {"defaults": {"": 1}},
        {"order_by": "m", "defaults": {"m": "\ufdfa" * 200}},
        {"limit": 0},
        {"after": "nonsense"},
    ],
    ids=range(18),
)
async def test_invalid_query_is_refused_before_it_creates_an_index(desk, options):
    await desk.update("r", {"n": 1})
    with pytest.raises(JournalError):
        await desk.find(**options)
    assert not desk.database.value("SELECT 1 FROM journal_record_indexes")


async def test_cursor_serves_only_its_own_query(desk):
    await desk.update_many([{"id": name, "fields": {"n": 1}} for name in "ab"])
    after = (await desk.find(order_by="n", limit=1))["after"]
    assert len((await desk.find(order_by="+n", limit=9, after=after))["records"]) == 1
    for other in {"order_by": "-n"}, {"conditions": [["n", "<", 5]]}, {"defaults": {"n": 0}}:
        with pytest.raises(JournalError, match="belongs to a query with other"):
            await desk.find(**{"order_by": "n"} | other, after=after)
