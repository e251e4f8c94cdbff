"""Counters, sets and `replace` through the API: retries, history and what commands print."""

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import OWNER
from akshi_mesh.commands.records.display import patch_row
from sandbox.formats.record_updates import describe_operation
from sync.errors import JournalError
from tests.akshi_mesh.features.records.desk import Desk

LEND = {"qty": {"add": -1}, "tags": {"members": {"lent": True, "new": False}}}


async def test_repeat_of_an_addition_adds_once_and_returns_the_first_result():
    desk = Desk()
    await desk.update("17", {"qty": 10})
    first = await desk.update("17", {}, apply=LEND, idempotency_key="loan")
    await desk.update("17", {}, apply=LEND)
    again = await desk.update("17", {}, apply=dict(reversed(LEND.items())), idempotency_key="loan")
    assert again == first | {"is_repeat": True}
    assert first["fields"] == ["qty", "tags"]
    assert await desk.value("17") == {"qty": 8, "tags": ["lent"]}


@pytest.mark.parametrize(
    "other",
    [
        {},
        {"apply": LEND | {"qty": {"add": -2}}},
        {"apply": LEND | {"tags": {"members": {"lent": False}}}},
        {"apply": LEND, "replace": True},
    ],
)
async def test_key_is_refused_for_another_amount_member_or_replace(other):
    desk = Desk()
    await desk.update("17", {}, apply=LEND, idempotency_key="loan")
    with pytest.raises(BadRequest, match="different content"):
        await desk.update("17", {}, idempotency_key="loan", **other)


async def test_plain_update_has_the_hash_of_release_0_10():
    desk = Desk()
    await desk.update("17", {"qty": 10}, apply={}, replace=False, idempotency_key="old")
    released = [["17", {"qty": ["10", False]}, None, False]]
    assert desk.journals.writes.repeated(OWNER, "notes", "old", released).is_repeat


@pytest.mark.parametrize(
    "bad", [{"apply": []}, {"apply": None}, {"apply": {"qty": 1}}, {"replace": "yes"}]
)
async def test_malformed_update_refuses_its_whole_batch(bad):
    desk = Desk()
    good = {"id": "a", "fields": {}, "apply": LEND}
    with pytest.raises((BadRequest, JournalError)):
        await desk.update_many([good, {"id": "b", "fields": {}, **bad}])
    assert await desk.ids() == []


async def test_history_tells_an_operation_from_a_value_that_looks_like_one():
    desk = Desk()
    await desk.update("17", {"note": {"add": 5}})
    await desk.update("17", {"note": {"add": 6}}, apply=LEND)
    plain, mixed = (await desk.history("17"))["patches"]
    assert ("applied" in plain, mixed["applied"]) == (False, ["qty", "tags"])
    assert patch_row(mixed)[-1] == (
        'note={"add": 6} qty=(add -1) tags=(include "lent", exclude "new")'
    )


@pytest.mark.parametrize("value", [None, 7, "[redacted]", {}, {"members": 1}, {"multiply": 2}])
def test_malformed_operation_of_a_peer_is_described_as_unknown(value):
    assert describe_operation(value).startswith("unknown operation ")
