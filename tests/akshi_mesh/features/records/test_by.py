"""A change names the application's user, without becoming a field."""

import json
from unittest.mock import AsyncMock

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.records import histories, operations
from sync.errors import JournalError
from sync.records.patch import PATCH_BYTES_MAX
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.features.journal.world import APP
from tests.akshi_mesh.features.records.desk import Desk


async def names(desk, record_id="1"):
    return [patch.get("by") for patch in (await desk.history(record_id))["patches"]]


def as_token(desk, name, *args, **kwargs):
    return getattr(operations, name).function(desk.records, APP, "notes", *args, **kwargs)


async def test_history_has_the_given_name_or_else_the_tokens():
    desk = Desk()
    await desk.update("1", {"a": 1})
    await desk.update("1", {"a": 2}, by="ann")
    await as_token(desk, "update", "1", {"a": 3})
    await as_token(desk, "update_many", [{"id": "1", "fields": {"a": 4}, "by": "Zoë"}])
    assert await desk.value("1") == {"a": 4}
    await as_token(desk, "delete", "1")
    await desk.update("1", {}, force=True)
    await desk.delete("1", by="bob")
    assert await names(desk) == [None, "ann", "app", "Zoë", "app", None, "bob"]


async def test_offline_additions_by_two_users_do_not_conflict():
    desk = Desk()
    await desk.update("1", {}, apply={"qty": {"add": 1}}, by="ann")
    seen = {"_apply": {"qty": 0}, "_by": {"bob": 0}}
    desk.sign_in_new_log("1", json.dumps({"rank": 5, "seen": seen, "set": {"qty": {"add": 1}}}))
    await desk.update("1", {}, apply={"qty": {"add": 1}}, by="ann")
    record = (await desk.get("1"))["record"]
    assert (record["value"], record["conflicts"]) == ({"qty": 3}, {})
    assert await names(desk) == ["ann", "bob", "ann"]


@pytest.mark.parametrize("by", ["", "a" * 65, "a\nb", "a\x7f", "a\x9b"])
async def test_malformed_name_is_refused_before_any_write(by):
    desk = Desk()
    batch = [{"id": "1", "fields": {"a": 1}}, {"id": "2", "fields": {"a": 1}, "by": by}]
    with pytest.raises(JournalError, match="invalid by"):
        await desk.update_many(batch)
    with pytest.raises(JournalError, match="invalid by"):
        await desk.delete("1", by=by)
    assert await names(desk) == []


@pytest.mark.parametrize("claim", [{}, {"ann": 0, "bob": 0}, {"a\x9b": 0}])
async def test_peers_malformed_claim_is_ignored(claim):
    desk = Desk()
    desk.sign("1", json.dumps({"rank": 5, "seen": {"_by": claim}, "set": {"a": 1}}))
    assert (await desk.value("1"), await names(desk)) == ({"a": 1}, [None])


async def test_largest_update_has_space_for_the_longest_name_and_a_key():
    desk = Desk()
    text = "a" * (PATCH_BYTES_MAX - len('{"rank":1234567890123,"seen":{},"set":{"a":""}}'))
    await as_token(desk, "update", "🙂" * 128, {"a": text}, by="🙂" * 64, idempotency_key="k")
    assert await names(desk, "🙂" * 128) == ["🙂" * 64]


async def test_name_is_redacted():
    desk = Desk()
    await desk.update("1", {"a": 1}, by=SECRET)
    set_secrets(desk.journals, SECRET)
    assert (await as_token(desk, "history", "1"))["patches"][0]["by"] == "[redacted]"


@pytest.mark.parametrize(("records_max", "bytes_max"), [(2, 1 << 20), (200, 1), (1, 1)])
async def test_histories_have_each_change_once(monkeypatch, records_max, bytes_max):
    monkeypatch.setattr(histories, "RECORDS_MAX", records_max)
    monkeypatch.setattr(histories, "PAGE_BYTES_MAX", bytes_max)
    desk = Desk()
    writes = [await desk.update(name, {"a": letter * 5_000}) for letter in "xyz" for name in "cab"]
    writes.append(await desk.delete("b"))
    for tag in "", "a\n", "b\n":
        desk.sign(tag, json.dumps({"rank": 5, "seen": {}, "set": {"a": 1}}))
    pages = [await desk.histories()]
    while pages[-1]["after"]:
        pages.append(await desk.histories(after=pages[-1]["after"]))
    found = [
        (item["id"], [patch["place"]])
        for page in pages
        for item in page["histories"]
        for patch in item["history"]["patches"]
    ]
    writes.sort(key=lambda write: write["id"])
    assert found == [(write["id"], write["places"]) for write in writes]
    with pytest.raises(BadRequest, match="cursor"):
        await desk.histories(after="999:")


async def test_histories_fetch_from_a_keeper_once_before_listing_the_records(monkeypatch):
    monkeypatch.setattr(histories, "RECORDS_MAX", 2)
    desk = Desk()
    fetched = []

    async def fetch(journal):
        fetched.append(journal)
        for record_id in "abc":
            desk.sign(record_id, json.dumps({"rank": 5, "seen": {}, "set": {"a": 1}}))
        return []

    monkeypatch.setattr(desk.journals, "fetch_from_keepers", fetch)
    first = await desk.histories()
    last = await desk.histories(after=first["after"])
    assert [item["id"] for item in first["histories"] + last["histories"]] == ["a", "b", "c"]
    assert fetched == ["notes"]


async def test_empty_histories_say_that_no_keeper_answered(monkeypatch):
    desk = Desk()
    note = {"text": "entries may be missing", "hint": ""}
    monkeypatch.setattr(desk.journals, "fetch_from_keepers", AsyncMock(return_value=[note]))
    assert await desk.histories() == {"histories": [], "after": None, "notes": [note]}
