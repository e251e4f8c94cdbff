"""Lists agree with plain Python over the records as they are shown, and reveal no secret."""

import base64
import json
import random
import threading
from dataclasses import replace

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import OWNER
from akshi_mesh.client.record_pages import PagedList
from akshi_mesh.features.records import listing, operations
from sync.errors import JournalError, RecordRefused
from sync.records import planner
from tests.akshi_mesh.features.journal.redacting import OTHER_SECRET, PASSWORD, SECRET, set_secrets
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk
from tests.akshi_mesh.features.records.query_oracle import is_equal, rank

MARK = "[redacted]"
VALUES = [
    *(None, True, False, 0, 1, 1.0, -2.5, 2**53 + 1, float(2**53), float(2**63), 10**400),
    *(
        2**63 + 5,
        2**63 + 6,
        -(2**63) - 5,
        "",
        "1",
        "a\0b",
        "é",
        "q6",
        "q8",
        "x" * 200 + "a",
        "x" * 201,
    ),
    *("10.00", "120.00", "9.50", "Zed", "2030-01-01T01:00+02:00", "2030-01-01"),
    *([1], [True], {"a": 1}, MARK, SECRET, f"a {SECRET}", "x" * 190 + SECRET, [SECRET]),
]


@pytest.fixture
def desk():
    desk = Desk()
    set_secrets(desk.journals, SECRET)
    return desk


def as_token(desk, name, *args, **kwargs):
    return getattr(operations, name).function(desk.records, APP, "notes", *args, **kwargs)


def shown(value):
    return json.loads(json.dumps(value).replace(SECRET, MARK))


def expected(records, where, order_by):
    """Return the IDs that a list must have."""

    def key(record_id):
        return rank(records[record_id].get(order_by.lstrip("-"))), record_id

    ids = [
        record_id
        for record_id, fields in records.items()
        if all(is_equal(fields.get(name), wanted) for name, wanted in where.items())
    ]
    return sorted(ids, key=key, reverse=order_by.startswith("-"))


async def listed(desk, page_size, limit=None, between=None, order_by="", **query):
    pages = PagedList(lambda record: record, order_by, limit)
    while not pages.is_complete:
        page = await as_token(
            desk, "list_", after=pages.after, limit=page_size, order_by=order_by, **query
        )
        pages.add(json.loads(json.dumps(page, allow_nan=False)))
        if between and not pages.is_complete:
            await between(page)
    return pages.records()


@pytest.mark.parametrize("indexes_max", [0, 32])
async def test_list_agrees_with_plain_python(desk, monkeypatch, indexes_max):
    monkeypatch.setattr("sync.records.key_store.INDEXES_MAX", indexes_max)
    monkeypatch.setattr(listing, "SORTED_MAX", 5)
    dice = random.Random(1)
    stored = {f"r{n}": {"a": value, "b": dice.choice(VALUES)} for n, value in enumerate(VALUES)}
    await desk.update_many([{"id": name, "fields": fields} for name, fields in stored.items()])
    records = shown(stored)
    for value in VALUES:
        assert await desk.ids(where={"a": value}) == expected(records, {"a": value}, "")
    for order_by in "a", "-a", "b", "-b", "", "-":
        assert await desk.ids(order_by=order_by, limit=2) == expected(records, {}, order_by)
        found = await listed(desk, 3, order_by=order_by)
        assert [(record["id"], record["value"]) for record in found] == [
            (name, records[name]) for name in expected(records, {}, order_by)
        ]


@pytest.mark.parametrize("seed", range(24))
async def test_list_catches_up_with_changes_between_its_pages(desk, seed, monkeypatch):
    dice = random.Random(seed)
    monkeypatch.setattr(listing, "SORTED_MAX", dice.choice([5, 100]))
    records = {f"r{n}": {"n": dice.randrange(9), "open": n % 4 > 0} for n in range(20)}
    await desk.update_many([{"id": name, "fields": fields} for name, fields in records.items()])
    quiet = []

    async def edit(page):
        if page["catch_up"] or page["outdated"]:
            quiet.append(page)
        for name in (f"r{dice.randrange(25)}" for _ in range(4 if len(quiet) < 2 else 0)):
            if dice.random() < 0.3:
                await desk.delete(name)
                records.pop(name, None)
            else:
                records[name] = {"n": dice.randrange(9), "open": dice.random() < 0.7}
                await desk.update(name, records[name], force=True)

    limit = dice.choice([None, 10])
    order_by = dice.choice(["n", "-n", ""])
    found = await listed(desk, 3, limit, edit, order_by, where={"open": True})
    assert [(record["id"], record["value"]) for record in found] == [
        (name, records[name]) for name in expected(records, {"open": True}, order_by)[:limit]
    ]


async def test_list_ends_and_is_whole_although_every_page_is_followed_by_changes(desk):
    names = [f"r{n}" for n in range(12)]
    await desk.update_many([{"id": name, "fields": {"n": 0}} for name in names])
    pages = []

    async def move_all_to_the_front(page):
        pages.append(page)
        assert len(pages) < 20
        fields = {"n": -len(pages)}
        await desk.update_many(
            [{"id": name, "fields": fields} for name in (*names, f"new{len(pages)}")]
        )

    found = await listed(desk, 5, None, move_all_to_the_front, "n")
    assert sorted(record["id"] for record in found if record["id"] in names) == sorted(names)


async def test_any_cursor_gives_a_page_or_is_refused(desk):
    await desk.update_many([{"id": name, "fields": {"n": 1}} for name in "ab"])
    dice = random.Random(2)
    items = ["", "a", "01", "\ud800", None, True, 0, 5, -1, 2**70, float("nan"), float("inf"), []]
    outcomes = set()
    for _ in range(400):
        key = dice.choice([dice.choices(items, k=2), dice.choice(items)])
        cursor = ["", key, *dice.choices(items, k=dice.choice([0, 0, 2, 2, 1]))]
        after = base64.urlsafe_b64encode(json.dumps(cursor).encode()).decode()
        try:
            await desk.list_(after=after, order_by=dice.choice(["", "n"]))
            outcomes.add("page")
        except BadRequest:
            outcomes.add("refused")
    assert outcomes == {"page", "refused"}


async def all_that_a_token_sees(secret):
    """Store `secret` wherever a record has text, then guess at it, and return every answer."""
    desk = Desk()
    set_secrets(desk.journals, secret)
    fields = {"key": secret, secret: 1, "nested": {secret: 1, "k": 1}, "long": "x" * 180 + secret}
    await desk.update_many(
        [{"id": name, "fields": fields} for name in ("r", secret, secret.upper())]
    )
    answers = []
    for guess in "k", SECRET[:1], SECRET[:20], SECRET[:-1]:
        before = (await as_token(desk, "get", "r"))["record"]
        await as_token(desk, "update", guess, {"key": guess, "long": "x" * 180 + guess})
        answers.append((await as_token(desk, "update", "r", {guess: 1}))["fields"])
        answers.append((await as_token(desk, "get", "r"))["record"]["value"])
        answers.append((await as_token(desk, "list_", where={"key": guess}))["keys"])
        await desk.update("r", {"key": f"{secret} {guess}"})
        with pytest.raises(RecordRefused) as refused:
            await as_token(desk, "update", "r", {"key": guess}, version=before["version"])
        answers.append((str(refused.value), refused.value.fields))
    for order_by in "", "-", "key", "-long", "nested":
        page = {"after": None}
        while page["after"] or len(page) == 1:
            page = await as_token(desk, "list_", order_by=order_by, after=page["after"], limit=1)
            cursor = page["after"] and json.loads(base64.urlsafe_b64decode(page["after"]))[1:]
            answers.append([cursor, page["keys"], [record["value"] for record in page["records"]]])
    answers += [patch["values"] for patch in (await as_token(desk, "history", "r"))["patches"]]
    async for batch in await as_token(desk, "watch", wait=False):
        answers += [(change["id"], change["record"]["value"]) for change in batch.changes]
    answers.append((await as_token(desk, "update", secret, {"key": SECRET[:-1]}))["fields"])
    return json.dumps(answers)


async def test_no_answer_to_a_token_depends_on_the_secret():
    answers = await all_that_a_token_sees(SECRET)
    assert MARK in answers
    assert answers == await all_that_a_token_sees(OTHER_SECRET)


async def test_records_whose_ids_look_alike_are_all_listed(desk, monkeypatch):
    monkeypatch.setattr(planner, "_IDS_AT_ONCE", 1)
    set_secrets(desk.journals, SECRET, OTHER_SECRET)
    names = ["A", SECRET, OTHER_SECRET, "a"]
    await desk.update_many([{"id": name, "fields": {"n": names.index(name)}} for name in names])
    found = [(record["id"], record["value"]["n"]) for record in await listed(desk, 1)]
    assert found == [("A", 0), (MARK, 1), (MARK, 2), ("a", 3)]


async def test_each_caller_queries_what_it_is_shown(desk):
    await desk.update_many([{"id": name, "fields": {"key": PASSWORD}} for name in "abc"])
    first = await desk.list_(where={"key": MARK}, order_by="key", limit=1)
    assert [record["id"] for record in first["records"]] == ["a"]
    # Otherwise a token could store its guesses of a password, and see which one is redacted.
    assert await listed(desk, 5, where={"key": MARK}) == []
    assert len(await listed(desk, 5, where={"key": PASSWORD})) == 3


async def test_sort_is_not_reused_after_a_new_secret(desk):
    values = {"a": "a", "b": "b", "c": OTHER_SECRET, "d": "c", "e": "d"}
    await desk.update_many([{"id": name, "fields": {"key": values[name]}} for name in values])
    after = (await desk.list_(order_by="key", limit=1))["after"]
    set_secrets(desk.journals, OTHER_SECRET)
    assert await desk.ids(after, order_by="key", limit=1) == ["b", "d", "e"]


@pytest.mark.parametrize("indexes_max", [0, 32])
async def test_event_loop_redacts_only_the_page(desk, monkeypatch, indexes_max):
    monkeypatch.setattr("sync.records.key_store.INDEXES_MAX", indexes_max)
    await desk.update_many([{"id": f"r{n}", "fields": {"key": "x" * 100}} for n in range(300)])
    await as_token(desk, "list_", order_by="key", limit=2)  # builds the index, in short turns
    redaction = desk.journals.journal_search.redaction()
    loop = threading.current_thread()
    on_loop = []

    def text(text):
        if threading.current_thread() is loop:
            on_loop.append(len(text))
        return redaction.text(text)

    desk.journals.journal_search.redaction = lambda: replace(redaction, text=text)
    assert len((await as_token(desk, "list_", order_by="key", limit=2))["records"]) == 2
    assert 0 < sum(on_loop) < 1_000


async def stored(desk):
    merged = await desk.records.merged("notes", "r")
    return desk.records.info("notes", "r", merged)["value"]


@pytest.mark.parametrize("caller", [OWNER, APP])
@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("has_version", [False, True])
async def test_form_that_is_passed_back_keeps_its_secrets(desk, caller, force, has_version):
    fields = {"key": SECRET, "text": f"a {SECRET}", "list": [{"key": SECRET}], SECRET: 1, "n": 1}
    version = (await desk.update("r", fields))["version"]
    form = (await as_token(desk, "get", "r"))["record"]["value"] | {"n": 2}
    options = {"force": force, "version": version if has_version else None}
    write = await operations.update.function(desk.records, caller, "notes", "r", form, **options)
    assert write["fields"] == (["key", "list", "n", "text"] if force else ["n"])
    assert await stored(desk) == fields | {"n": 2}


async def test_redacted_field_is_not_stale_after_another_edit(desk):
    version = (await desk.update("r", {"key": SECRET, "n": 1}))["version"]
    await desk.update("r", {"key": "new"})
    await as_token(desk, "update", "r", {"key": MARK, "n": 2}, version=version)
    assert await stored(desk) == {"key": "new", "n": 2}


@pytest.mark.parametrize(
    ("before", "given", "after"),
    [
        ({"key": SECRET, "on": 1}, {"key": MARK, "on": True}, {"key": SECRET, "on": True}),
        ([{"key": SECRET, "n": 1}], [{"key": MARK, "n": 2}], [{"key": SECRET, "n": 2}]),
        ([[1, SECRET], [2, OTHER_SECRET]], [[2, MARK]], [[2, OTHER_SECRET]]),
        ([SECRET, OTHER_SECRET], ["a", MARK, MARK], ["a", SECRET, OTHER_SECRET]),
        ({"key": SECRET}, {"other": MARK}, {"other": MARK}),
        ({"n": 1, SECRET: 1}, {"n": 2, MARK: 3}, {"n": 2, SECRET: 3}),
        ({"n": 1, SECRET: 1}, {"n": MARK}, {"n": MARK}),
        ({SECRET: 1, OTHER_SECRET: 1}, {MARK: 1, "n": 2}, {SECRET: 1, OTHER_SECRET: 1, "n": 2}),
        ([{"n": 1}], [{"key": MARK}, 2], [{"key": MARK}, 2]),
        (SECRET, OTHER_SECRET, OTHER_SECRET),
        (SECRET, f"{MARK}!", f"{MARK}!"),
        ("plain", MARK, MARK),
    ],
)
async def test_edited_value_keeps_the_secrets_in_its_untouched_parts(desk, before, given, after):
    set_secrets(desk.journals, SECRET, OTHER_SECRET)
    await desk.update("r", {"field": before})
    await as_token(desk, "update", "r", {"field": given})
    assert json.dumps((await stored(desk))["field"]) == json.dumps(after, sort_keys=True)


@pytest.mark.parametrize("rest", [[], ["b"], ["b", "c"]])
async def test_edit_that_would_lose_an_items_secret_is_refused(desk, rest):
    before = ["b", {"key": SECRET, "n": 1}]
    await desk.update("r", {"field": before})
    with pytest.raises(JournalError, match="could not tell which secret"):
        await as_token(desk, "update", "r", {"field": [{"key": MARK, "n": 2}, *rest]})
    assert await stored(desk) == {"field": before}


async def test_redacted_value_of_a_conflict_can_be_chosen(desk):
    for value in SECRET, "z":  # writes of one rank in one log conflict
        desk.sign("r", json.dumps({"rank": 1, "seen": {}, "set": {"key": value}}))
    rivals = (await as_token(desk, "get", "r"))["record"]["conflicts"]["key"]
    assert [rival["value"] for rival in rivals] == ["z", MARK]
    await as_token(desk, "update", "r", {"key": MARK}, force=True)
    assert await stored(desk) == {"key": SECRET}


@pytest.mark.parametrize(
    ("secret", "value", "redacted"),
    [
        ("83920174658302917465", 83920174658302917465, MARK),
        ('{"id":"q7Zk2VxN9fLp4RtB"}', {"id": "q7Zk2VxN9fLp4RtB"}, {MARK: MARK}),
        ('q7Zk2V"xN9\\fLp4RtB8', 'a q7Zk2V"xN9\\fLp4RtB8', f"a {MARK}"),
    ],
)
async def test_secret_in_json_syntax_leaves_a_valid_record(desk, secret, value, redacted):
    set_secrets(desk.journals, secret)
    await desk.update("r", {"key": value})
    (record,) = await listed(desk, 1, where={"key": redacted})
    assert record["value"] == {"key": redacted}
    assert (await as_token(desk, "update", "r", record["value"]))["fields"] == []


@pytest.mark.parametrize(
    ("before", "given"),
    [
        (2.0, 2),
        (2, 2.0),
        (-0.0, 0),
        ([{"a": 2.0}], [{"a": 2}]),
        (1.23456789e20, 123456789 * 10**12),
    ],
)
async def test_number_in_another_spelling_is_unchanged_only_with_a_version(desk, before, given):
    version = (await desk.update("r", {"hours": before, "n": 1}))["version"]
    await desk.update("r", {"hours": 9})
    assert (await desk.update("r", {"hours": given, "n": 2}, version=version))["fields"] == ["n"]
    await desk.update("r", {"hours": before})
    assert (await desk.update("r", {"hours": given}))["fields"] == ["hours"]


@pytest.mark.parametrize(
    ("before", "given"), [(1.0, True), ([0], [False]), (2.0, "2"), (2**63 + 5, float(2**63))]
)
async def test_other_value_is_still_stale(desk, before, given):
    version = (await desk.update("r", {"hours": before}))["version"]
    await desk.update("r", {"hours": 9})
    with pytest.raises(RecordRefused, match="hours"):
        await desk.update("r", {"hours": given}, version=version)


@pytest.mark.parametrize("has_conflict", [False, True])
async def test_redacted_member_of_a_set_is_shown_last(desk, has_conflict):
    members = {"!": True, SECRET: True, "~": True}
    await desk.update("r", {"list": ["!", SECRET, "~"]}, apply={"tags": {"members": members}})
    if has_conflict:
        desk.sign_in_new_log("r", json.dumps({"rank": 1, "seen": {}, "set": {"tags": []}}))
        desk.sign_in_new_log("r", json.dumps({"rank": 1, "seen": {}, "set": {"tags": ["~"]}}))
    tags = ["!", "~", MARK]
    record = (await as_token(desk, "get", "r"))["record"]
    assert record["value"] == {"list": ["!", MARK, "~"], "tags": tags}
    assert bool(record["conflicts"]) == has_conflict
    assert all(rivals[0]["value"] == tags for rivals in record["conflicts"].values())
    assert await listed(desk, 5, where={"tags": tags}) == [record]
    assert (await as_token(desk, "find", [["tags", "==", tags]]))["records"] == [record]
    assert (await as_token(desk, "count", [["tags", "==", ["!", MARK, "~"]]]))["count"] == 0
    (batch,) = [batch async for batch in await as_token(desk, "watch", wait=False)]
    assert batch.changes[0]["record"] == record
    assert (await as_token(desk, "update", "r", record["value"]))["fields"] == []
