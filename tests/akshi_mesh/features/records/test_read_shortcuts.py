"""The cheap ways to read sources and histories agree with a full merge."""

import json
import random
from contextlib import suppress

import pytest

from sync.errors import RecordRefused
from sync.records import sources
from sync.records.history import shown_patches
from sync.records.index import finish
from sync.records.sources import RecordSources, current_sources
from tests.akshi_mesh.features.records.desk import Desk

IDS = [f"r{number}" for number in range(20)]
MALFORMED = ["{", '{"rank":0,"seen":{},"set":{"a":1}}', '{"rank":1,"seen":{},"set":{"_a":1}}']


async def varied_desk(seed):
    """Return a desk with edits, counters, sets, conflicts, deletes, erasures and bad patches."""
    draw = random.Random(seed)
    desk = Desk()
    places = []
    for record_id in draw.choices(IDS, k=70):
        rival = {"rank": draw.randint(1, 9), "seen": {}, "set": {"a": draw.random()}}
        operation = draw.choice([{"n": {"add": 2}}, {"tags": {"members": {"new": True}}}])
        is_visible = await desk.value(record_id) is not None
        match draw.randrange(12):
            case 0:
                desk.sign(record_id, draw.choice(MALFORMED))
            case 1 | 2:
                places += desk.sign_in_new_log(record_id, json.dumps(rival))
            case 3 if is_visible:
                await desk.delete(record_id)
            case 4 | 5 if is_visible:
                places += (await desk.update(record_id, {}, apply=operation))["places"]
            case _:
                fields = {draw.choice("abc"): "x" * draw.choice([1, 2, 5_000])}
                with suppress(RecordRefused):  # the field has a conflict
                    write = await desk.update(record_id, fields, replace=not is_visible, by="ann")
                    places += write["places"]
    desk.erase_places(draw.sample(places, 3))
    return desk


@pytest.mark.parametrize("seed", range(5))
async def test_sources_are_those_of_the_merged_record(seed):
    desk = await varied_desk(seed)
    index = desk.records.index("notes")
    await desk.records.drive("notes", index.refresh(IDS))
    found = current_sources(index, IDS)
    assert len(found) > 5
    for record_id, known in found.items():
        assert index.merged(record_id).is_visible
        assert known == RecordSources.of(index.merged(record_id))


async def test_sources_leave_out_a_record_that_is_stale_or_large(monkeypatch):
    monkeypatch.setattr(sources, "STATE_BYTES_MAX", 1_000)
    desk = Desk()
    for record_id, size in [("stale", 1), ("large", 1_000), ("plain", 1)]:
        await desk.update(record_id, {"a": 1})
        await desk.update(record_id, {"b": "x" * size})
    ids = await desk.ids()
    desk.sign("stale", json.dumps({"rank": 5, "seen": {}, "set": {"c": 1}}))
    index = desk.records.index("notes")
    await desk.records.drive("notes", index.follow())
    assert list(current_sources(index, ids)) == ["plain"]


@pytest.mark.parametrize("is_merged", [False, True])
@pytest.mark.parametrize("seed", range(3))
async def test_history_has_the_patches_that_a_merge_reads(seed, is_merged):
    desk = await varied_desk(seed)
    desk.sign(IDS[0], *MALFORMED)
    index = desk.records.index("notes")
    with desk.database.transaction():
        finish(index.refresh(IDS) if is_merged else index.follow())
    for record_id in IDS:
        after = 0
        while after is not None:
            page = index.page(record_id, after)
            patches, _, after = shown_patches(index, record_id, after)
            assert after == (page.last if page.has_more else None)
            assert [(it.place, it.is_delete, it.applied, it.by) for it in patches] == [
                (f"{log}:{seq}", patch.is_delete, patch.applied, patch.by)
                for log, seq, patch in page.patches
            ]
