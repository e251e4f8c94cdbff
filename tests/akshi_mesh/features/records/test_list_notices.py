"""A `list` that was probably meant differently has the same result, and a notice."""

import logging
from unittest.mock import patch

import pytest

from akshi_mesh.client.notices import LOGGER, NoticeLog
from tests.akshi_mesh.features.journal.redacting import SECRET, set_secrets
from tests.akshi_mesh.features.records.desk import Desk


@pytest.fixture
async def desk():
    desk = Desk()
    await desk.update("5", {"expiry": "2030-02-01", "ref": {"$oid": "7"}})
    await desk.update("6", {"expiry": "2030-01-01", 'rare "one"': None})
    return desk


@pytest.mark.parametrize(
    ("options", "ids", "words"),
    [
        ({"where": {"expiry": {"$lt": "2031"}}}, [], "`find`"),
        ({"where": {"expiry__lt": "2031"}}, [], "`find`"),
        ({"where": {"id": "5"}}, [], "`get`"),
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
