"""Following and filtering a journal, on virtual time."""

from contextlib import aclosing

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OWNER, Caller
from akshi_mesh.features.journal import operations
from akshi_mesh.features.journal.following import JournalFollowers
from akshi_mesh.transport.demand import IDLE_S
from sync.clock import Moment
from sync.errors import UnknownPosition
from sync.journal import view
from sync.journal.entry import EntryPlace
from tests.akshi_mesh.features.journal.world import journal_with
from tests.sync.engine_node import NOW

FSYNC_S = 3


@pytest.fixture
def service():
    service = journal_with("first")
    service.followers = JournalFollowers(
        service.reader,
        service.fetch_from_keepers,
        wait_changed=lambda _: trio.sleep_forever(),
        flushed=lambda: trio.sleep(FSYNC_S),
    )
    return service


async def call(operation, service, caller=OWNER, **arguments):
    return await operation.run(service, caller, {"journal": "notes", **arguments})


async def test_position_waits_for_fsync_and_is_valid_only_in_its_journal(service, autojump_clock):
    service.append("other", "first", tag="")
    async with aclosing(await call(operations.follow, service)) as batches:
        batch = await anext(batches)
    assert trio.current_time() == FSYNC_S
    with pytest.raises(UnknownPosition):
        await call(operations.follow, service, journal="other", after=batch.cursor)


async def test_follow_includes_entry_from_the_future(service, autojump_clock):
    service.clock = lambda: Moment(0.0, NOW.wall_ms - 3_600_000)
    (batch,) = [batch async for batch in await call(operations.follow, service, wait=False)]
    assert [entry["text"] for entry in batch.entries] == ["first"]
    assert batch.entries[0]["is_in_future"]


async def test_follow_without_waiting_ends_while_journal_grows(service, autojump_clock):
    async for batch in await call(operations.follow, service, wait=False):
        assert batch.entries[0]["text"] == "first"
        service.append("notes", "more", tag="")


async def test_idle_follower_keeps_fetching_and_reports_an_outage_once(service, autojump_clock):
    fetched_at = [0.0]
    outage = {"text": "entries may be missing", "hint": ""}

    async def fetch(_journal):
        assert trio.current_time() - fetched_at[-1] < IDLE_S
        fetched_at.append(trio.current_time())
        return [outage]

    service.followers.fetch = fetch
    notes = []
    with trio.move_on_after(5 * IDLE_S):
        async for batch in await call(operations.follow, service):
            notes += batch.notes
    assert fetched_at[-1] > 4 * IDLE_S
    assert notes == [outage]


@pytest.mark.parametrize("name", ["read", "latest", "follow"])
async def test_client_without_permission_and_long_pattern_are_refused(service, name):
    client = Caller("app", frozenset({"journal:read"}), agents=frozenset(), journals=("note",))
    with pytest.raises(NotFound):
        await call(getattr(operations, name), service, client)
    with pytest.raises(BadRequest):
        await call(getattr(operations, name), service, tag="*" * 1_000)


async def test_filter_examines_a_bounded_number_of_entries_per_page(service, monkeypatch):
    monkeypatch.setattr(view, "READ_MAX", 2)
    monkeypatch.setattr(view, "SCANNED_MAX", 4)
    service.append_batch("notes", ["common"] * 5, tag="south")
    rare = service.append("notes", "rare", tag="north/1")
    page = await call(operations.read, service, tag="north/*")
    assert page["entries"] == []
    page = await call(operations.read, service, tag="north/*", after=page["after"])
    assert (page["entries"], page["after"]) == ([rare], None)


@pytest.mark.parametrize("name", ["read", "latest"])
async def test_since_includes_its_own_millisecond(service, name):
    service.clock = lambda: Moment(0.0, NOW.wall_ms + 1)
    entry = service.append("notes", "second", tag="north")
    for since_ms, entries in [(entry["at_ms"], [entry]), (entry["at_ms"] + 1, []), (2**53, [])]:
        page = await call(getattr(operations, name), service, since_ms=since_ms)
        assert page["entries"] == entries


async def test_read_above_page_limit_returns_cursor(service):
    service.append_batch("notes", ["more"] * operations.PAGE_MAX, tag="")
    assert (await call(operations.read, service, limit=5_000))["after"] is not None


async def test_follow_reports_each_erasure_once_whatever_the_tag(service, autojump_clock):
    async def follow(after, *, erasures=True, tag="*"):
        options = {"after": after, "erasures": erasures, "tag": tag, "wait": False}
        batches = [batch async for batch in await call(operations.follow, service, **options)]
        assert not any(batch.removed for batch in batches)
        items = [item for batch in batches for item in batch.entries]
        return items, batches[-1].cursor if batches else after

    service.append_batch("notes", ["secret"] * 149, tag="")
    read, position = await follow("")
    places = [entry["place"] for entry in read if not entry["is_erased"]]
    with service.mesh.transaction():
        service.mesh.journals.erase("notes", list(map(EntryPlace.parse, places)), NOW)
    reports, end = await follow(position, tag="other")
    assert [item["place"] for item in reports if item["is_erased"]] == places
    assert reports[0].keys() == read[0].keys()
    assert (await follow(reports[119]["position"]))[0] == reports[120:]
    assert (await follow(f"{position}.{'0' * 16}"))[0] == reports  # as after a restore
    assert await follow("now") == ([], end)
    assert (await follow(reports[0]["position"], erasures=False))[0] == []
    service.append("notes", "new", tag="")
    (new,), _ = await follow(end)
    assert (await follow(new["position"]))[0] == []
