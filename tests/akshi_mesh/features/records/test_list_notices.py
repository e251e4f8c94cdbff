"""A query that was probably meant differently is refused, or has a notice."""

import logging
from unittest.mock import patch

import pytest

from akshi_mesh.client.notices import LOGGER, NoticeLog
from sync.errors import JournalError
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.features.records.desk import Desk


@pytest.fixture
async def desk():
    desk = Desk()
    await desk.update("5", {"expiry": "2030-02-01", "ref": {"$oid": "7"}})
    await desk.update("6", {"expiry": "2030-01-01", 'rare "one"': None})
    return desk


@pytest.mark.parametrize("conflicts", [False, True])
@pytest.mark.parametrize(
    ("where", "remedy"),
    [
        ({"expiry": {"$lt": "2031"}}, "`find`"),
        ({"expiry__lt": "2031"}, "`find`"),
        ({"id": "5"}, "`get`"),
    ],
)
async def test_where_in_another_databases_syntax_is_refused(desk, where, remedy, conflicts):
    with pytest.raises(JournalError) as refused:
        await desk.list_(where=where, conflicts=conflicts)
    assert remedy in refused.value.hint


async def test_fields_that_only_look_like_that_syntax_are_compared(desk):
    await desk.update("7", {"id": "x", "n__lt": 1, "filter": {"$lt": 1}})
    assert await desk.ids(where={"id": "x", "n__lt": 1, "filter": {"$lt": 1}}) == ["7"]
    assert await desk.ids(where={"id": "y", "n__lt": 2}, conflicts=True) == []


async def test_total_of_a_journal_without_records_has_a_notice(desk):
    empty = Desk()
    for total in await empty.count(), await empty.sum_("qty", [["qty", "<", 5]]):
        assert [notice["text"] for notice in total["notices"]] == [
            "journal 'notes' has no records here"
        ]
    assert "notices" not in await desk.count([["expiry", "==", "never"]])


@pytest.mark.parametrize(
    ("options", "ids", "words"),
    [
        ({"where": {"expiri": "2031"}}, [], "'expiri'"),
        ({"order_by": "expiri"}, ["5", "6"], "'expiri'"),
        ({"order_by": "-id"}, ["6", "5"], "'id'"),
    ],
)
async def test_misleading_list_gets_a_notice_and_no_note(desk, options, ids, words):
    page = await desk.list_(**options)
    assert [record["id"] for record in page["records"]] == ids
    assert page["notes"] == []
    (notice,) = page["notices"]
    assert words in notice["text"] + notice["hint"]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"where": {"expiry": "never"}},
        {"where": {"ref": {"$oid": "7"}}},
        {"where": {"ref": {"$oid": "8"}}},
        {"where": {"unset": None}},
        {"order_by": 'rare "one"', "limit": 1},
    ],
)
async def test_ordinary_list_gets_no_notice(desk, options):
    assert "notices" not in await desk.list_(**options)


async def test_empty_journal_has_no_unknown_fields():
    assert "notices" not in await Desk().list_(where={"status": "open"}, order_by="due")


async def test_notice_does_not_confirm_a_secret_in_the_name_of_a_field(desk):
    await desk.update("7", {SECRET: 1})
    set_secrets(desk.journals, SECRET)
    assert len((await desk.list_(where={SECRET: 2}))["notices"]) == 1


async def test_client_logs_it_once_although_other_reads_come_between(desk):
    notices = (await desk.list_(order_by="expiri"))["notices"]
    log = NoticeLog()
    with patch.object(logging.getLogger(LOGGER), "warning") as warning:
        for given in (notices, (), notices):
            log.update("read", "notes", given)
    warning.assert_called_once()
