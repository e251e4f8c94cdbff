"""The operations on records, in one process."""

import json
import random
from unittest import mock

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.api.operation import OWNER
from akshi_mesh.config.model import JournalConfig
from akshi_mesh.features.journal.record_use import in_effect
from akshi_mesh.features.journal.writes import NewEntry
from akshi_mesh.features.records import listing, service
from sync.clock import Moment
from sync.errors import JournalError, RecordRefused, UnknownPosition
from sync.journal.content import PATCH_MARK
from sync.keep import Keep
from sync.record_tables import discard_index
from sync.records.answers import ShownRecord
from sync.records.patch import RANK_MAX
from sync.records.planner import QueryPlanner
from tests.akshi_mesh.features.records.desk import Desk


@pytest.fixture
def desk():
    return Desk()


def patch(rank, fields):
    return json.dumps({"rank": rank, "seen": {}, "set": fields})


async def reason_of(call):
    with pytest.raises(RecordRefused) as refusal:
        await call
    return refusal.value.reason


async def test_stale_form_writes_only_its_edits(desk):
    first = await desk.update("17", {"a": 1, "b": 1})
    await desk.update("17", {"a": 2})
    write = await desk.update("17", {"a": 1, "b": 2}, version=first["version"])
    assert write["fields"] == ["b"]
    assert (await desk.get("17"))["record"]["version"] == write["version"]
    assert await desk.value("17") == {"a": 2, "b": 2}
    assert await desk.value("17", version=first["version"]) == {"a": 1, "b": 1}
    assert await reason_of(desk.update("17", {"a": 3}, version=first["version"])) == "stale"
    assert await reason_of(desk.update("17", {"a": 3}, version="")) == "stale"
    desk.erase_places(first["places"])
    assert await reason_of(desk.get("17", version=first["version"])) == "unknown-version"


async def test_deleted_record_is_restored_only_by_force(desk):
    await desk.update("*", {"a": 1})
    await desk.update("other", {})
    await desk.delete("*")
    assert await desk.ids() == ["other"]
    assert await reason_of(desk.update("*", {"b": 2})) == "deleted"
    await desk.update("*", {"b": 2}, force=True)
    assert await desk.value("*") == {"a": 1, "b": 2}
    history = (await desk.history("*"))["patches"]
    assert [(item["values"], item["is_delete"]) for item in history] == [
        ({"a": 1}, False),
        ({}, True),
        ({"b": 2}, False),
    ]


async def test_repeat_returns_the_first_result_even_if_that_wrote_nothing(desk):
    await desk.update("same", {"a": 1})
    batch = [{"id": "same", "fields": {"a": 1}}, {"id": "new", "fields": {"a": 1}, "version": ""}]
    first = await desk.update_many(batch, idempotency_key="k")
    assert [len(write["places"]) for write in first] == [0, 1]
    await desk.update_many([{"id": update["id"], "fields": {"a": 2}} for update in batch])
    assert await desk.update_many(batch, idempotency_key="k") == [
        {**write, "is_repeat": True} for write in first
    ]
    desk.erase_places(first[1]["places"])
    assert (await desk.update_many(batch, idempotency_key="k"))[1]["is_erased"]
    assert await desk.changes() == {"same": {"a": 2}, "new": {"a": 2}}


@pytest.mark.parametrize("key", ["k", None])
async def test_concurrent_updates_of_one_version_write_once(desk, monkeypatch, key):
    monkeypatch.setattr(service, "TURN_S", 0)
    batch = [{"id": name, "fields": {"a": 1}, "version": ""} for name in "xyz"]
    refused = []

    async def post():
        try:
            await desk.update_many(batch, idempotency_key=key)
        except RecordRefused as error:
            refused.append(error.reason)

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(post)
    assert refused == ([] if key else ["stale"] * 2)
    assert len((await desk.history("x"))["patches"]) == 1


@pytest.mark.parametrize(
    "bad",
    [
        {"id": "good"},
        {"id": ""},
        {"id": 1},
        {"fields": None},
        {"fields": {"_a": 1}},
        {"forse": True},
        {"fields": {"a": float("nan")}},
        {"fields": {"a": "é" * 7_500}},
        {"version": "unknown"},
    ],
)
async def test_batch_with_a_bad_update_writes_nothing(desk, bad):
    with pytest.raises((BadRequest, JournalError)):
        await desk.update_many([{"id": "good", "fields": {}}, {"id": "bad", "fields": {}, **bad}])
    assert await desk.ids() == []


async def test_only_the_first_patch_is_refused_among_plain_entries(desk):
    desk.journals.append_batch("notes", ["plain"], tag="17")
    with pytest.raises(Denied, match="plain entries"):
        await desk.update("17", {})
    desk.sign("18", patch(1, {}))
    assert (await desk.update("17", {}))["places"]


@pytest.mark.parametrize("name", ["n", "a.b", '"', "$[0]", "' OR 1 --", "-é\\"])
async def test_where_and_order_by_take_any_field_name(desk, name):
    values = {"a": 10, "b": 9.5, "c": "10", "d": True, "e": None, "f": [1], "g": "[1]", "h": 1}
    await desk.update_many([{"id": key, "fields": {name: value}} for key, value in values.items()])
    for key, value in values.items():
        assert await desk.ids(where={name: value, "missing": None}) == [key]
    assert await desk.ids(order_by=f"+{name}", limit=1) == list("edhbacgf")
    assert await desk.ids(order_by=f"-{name}", limit=3) == list("fgcabhde")


async def test_pages_without_an_index_share_a_sort(desk, monkeypatch):
    monkeypatch.setattr("sync.records.key_store.INDEXES_MAX", 0)
    numbers = random.Random(1).sample(range(50), 50)
    await desk.update_many([{"id": str(number), "fields": {"n": number}} for number in numbers])
    scans = []
    first = QueryPlanner.first
    monkeypatch.setattr(
        QueryPlanner, "first", lambda *args, **kw: scans.append(args) or first(*args, **kw)
    )
    monkeypatch.setattr(listing, "SORTED_MAX", 30)
    assert await desk.ids(order_by="n", limit=2) == list(map(str, range(50)))
    assert len(scans) == 3


@pytest.mark.parametrize("options", [{}, {"order_by": "-n"}, {"where": {"is_odd": True}}])
async def test_page_of_a_list_and_a_count_parse_few_records(desk, monkeypatch, options):
    fields = [{"n": n, "is_odd": bool(n % 2), "text": "x" * 400} for n in range(400)]
    await desk.update_many([{"id": str(item["n"]), "fields": item} for item in fields])
    after = (await desk.list_(limit=5, **options))["after"]
    with mock.patch("sync.records.planner.ShownRecord", wraps=ShownRecord) as parsed:
        assert len((await desk.list_(limit=5, after=after, **options))["records"]) == 5
        assert (await desk.count())["count"] == 400
    assert 0 < parsed.call_count < 10


async def test_list_sorts_a_missing_field_by_its_default(desk):
    values = {"a": {"n": 9}, "b": {}, "c": {"n": 1}}
    await desk.update_many([{"id": name, "fields": values[name]} for name in values])
    assert await desk.ids(order_by="n", defaults={"n": 5}, limit=1) == ["c", "b", "a"]


@pytest.mark.parametrize("cursor", ["x", "é", "W10=", "WyIiLG51bGwsIiJd"])
async def test_bad_cursor_is_refused(desk, cursor):
    for call in (desk.list_(after=cursor), desk.history("17", after=cursor)):
        with pytest.raises(BadRequest):
            await call


async def test_position_of_a_list_covers_changes_between_its_pages(desk):
    await desk.update_many([{"id": name, "fields": {"n": 1}} for name in "abc"])
    first = await desk.list_(limit=1, where={"n": 1}, order_by="n")
    await desk.update_many([{"id": name, "fields": {"n": 2}} for name in "ab"])
    second = await desk.list_(limit=1, where={"n": 1}, order_by="n", after=first["after"])
    assert [record["id"] for record in second["records"]] == ["c"]
    assert await desk.changes(second["position"]) == {"a": {"n": 2}, "b": {"n": 2}}


async def test_erasure_purges_the_index_at_once_and_is_watched_after_a_rebuild(desk):
    await desk.update_many([{"id": name, "fields": {"n": "old"}} for name in "ac"])
    writes = await desk.update_many([{"id": name, "fields": {"n": "hunter2"}} for name in "ab"])
    position = (await desk.list_())["position"]
    desk.erase_places([write["places"][0] for write in writes])
    assert b"hunter2" not in desk.database.image()
    discard_index(desk.database)
    assert await desk.changes(position) == {"a": {"n": "old"}, "b": None}


@pytest.mark.parametrize("read", ["list_", "changes"])
async def test_read_omits_what_is_erased_while_it_waits_for_the_disk(desk, read):
    places = (await desk.update("a", {"n": "hunter2"}))["places"]

    async def flushed():
        if places:
            desk.erase_places([places.pop()])

    desk.journals.followers.flushed = flushed
    assert "hunter2" not in str(await getattr(desk, read)())


async def test_position_is_lost_only_if_its_changes_were_rolled_back(desk):
    await desk.update("a", {})
    kept = (await desk.list_())["position"]
    image = desk.database.image()
    await desk.update("b", {})
    lost = (await desk.list_())["position"]
    desk.database.restore(image)
    desk.engine.store.arrivals.run = b"the next run"
    await desk.update("c", {})
    assert await desk.changes(kept) == {"c": {}}
    with pytest.raises(UnknownPosition):
        await desk.changes(lost)


async def test_rank_outlives_an_erasure_and_a_clock_that_goes_back(desk):
    write = await desk.update("a", {"n": 1})
    (erased,) = await desk.records.patches("notes", "a")
    desk.erase_places(write["places"])
    desk.journals.clock = lambda: Moment(0.0, 5)
    await desk.update("a", {"n": 2})
    (later,) = await desk.records.patches("notes", "a")
    assert later.patch.rank > erased.patch.rank


async def test_forged_rank_freezes_only_its_record_until_it_is_erased(desk):
    forged = desk.sign("a", patch(RANK_MAX, {"n": 1}))
    assert await reason_of(desk.update("a", {"n": 2})) == "frozen"
    await desk.update("b", {"n": 2})
    desk.erase_places(forged)
    await desk.update("a", {"n": 2})
    assert await desk.changes() == {"a": {"n": 2}, "b": {"n": 2}}


async def test_malformed_and_oversized_records_leave_the_others_readable(desk):
    desk.sign("good", "junk", patch(1, {"n": 1}), "[]")
    desk.sign("good\0", patch(2, {"n": 2}))
    huge = desk.sign("huge", *(patch(n + 1, {str(n): "x" * 15_000}) for n in range(80)))
    assert await desk.changes() == {"good": {"n": 1}}
    notes = str((await desk.list_())["notes"])
    assert "'good' ignores 2" in notes
    assert "'huge' is left out" in notes
    assert await reason_of(desk.get("huge")) == "oversized"
    desk.erase_places(huge[50:])
    assert await desk.ids() == ["good", "huge"]
    with pytest.raises(JournalError, match="512 KiB"):
        await desk.update("huge", {"more": 1})
    assert (await desk.update("huge", {"0": None}))["fields"] == ["0"]


async def test_forced_update_brings_an_oversized_record_back_into_lists(desk):
    desk.sign("huge", *(patch(n + 1, {str(n): "x" * 15_000}) for n in range(80)))
    assert await desk.ids() == []
    cleared = dict.fromkeys(map(str, range(20)))
    for is_repeat in False, True:
        write = await desk.update("huge", cleared, force=True, idempotency_key="repair")
        assert (write["is_repeat"], len(write["fields"])) == (is_repeat, 20)
    assert await desk.ids() == ["huge"]


async def test_steady_arrivals_do_not_starve_a_stale_update(desk, monkeypatch):
    monkeypatch.setattr(service, "TURN_S", 1e-6)
    version = (await desk.update("a", {"mine": 0}))["version"]

    ranks = list(range(500, 0, -1))

    async def arrive():
        assert ranks, "the update starved"
        desk.sign("a", *(patch(2**50 + ranks.pop(), {"theirs": n}) for n in range(5)))

    monkeypatch.setattr(trio.lowlevel, "checkpoint", arrive)
    assert (await desk.update("a", {"mine": 1}, version=version))["fields"] == ["mine"]


async def test_keep_refuses_records_unless_they_came_first(desk):
    limited = [JournalConfig("notes", keep=Keep.parse("1d"))]
    assert await desk.ids() == []  # finding no records is not a use
    desk.journals.journals = limited
    for call in (desk.update("a", {}), desk.get("a"), desk.list_(), desk.watch()):
        with pytest.raises(Denied, match="keep"):
            await call
    assert in_effect(desk.database, limited) == limited
    desk.journals.journals = []
    await desk.update("a", {})
    desk.journals.journals = limited
    assert await desk.ids() == ["a"]
    assert in_effect(desk.database, limited)[0].keep is None


async def test_key_of_an_unchanged_update_confirms_no_guess_after_an_erasure(desk):
    write = await desk.update("17", {"name": "Ada"})
    await desk.update("17", {"name": "Ada"}, idempotency_key="k")
    desk.erase_places(write["places"])
    for guess in ("Ada", "Bob"):
        assert (await desk.update("17", {"name": guess}, idempotency_key="k"))["is_erased"]


@pytest.mark.parametrize("marks", [[""], ["", PATCH_MARK], [PATCH_MARK], [PATCH_MARK, ""]])
async def test_read_rules_out_keep_only_in_a_journal_of_records(desk, marks):
    entries = [NewEntry("a", patch(1, {"n": 1}), mark) for mark in marks]
    desk.journals.writes.commit(OWNER, "notes", entries)
    for read in (desk.ids(), desk.get("a"), desk.history("a"), desk.changes()):
        await read
    (config,) = in_effect(desk.database, [JournalConfig("notes", keep=Keep.parse("1d"))])
    assert (config.keep is None) == (marks[0] == PATCH_MARK)
