"""The gate's rules for records and files."""

import json
import random
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from sandbox.agents.lasting_calls import is_lasting
from sandbox.capabilities import records
from sandbox.capabilities.base import Allow, Deny, Unreadable
from sandbox.errors import ActFailed, FaultCode
from sandbox.gate import keep
from tests.sandbox.capabilities.journal_calls import (
    BARE,
    PRIVATE,
    READER,
    SHARED,
    WRITER,
    context,
    posted,
    verdict,
)

READS = ("record-get", "record-list", "record-history", "file-open", "file-read")
WRITES = ("record-update", "file-append", "file-write/log/")
UPDATE = {"id": "1", "fields": {"a": ['pass"word']}, "files": {"b": {"upload": "1"}}}


def request(path, **fields):
    needed = {"updates": [UPDATE]} if path == "record-update" else {}
    return posted(path, {"journal": "log", **needed, **fields})


def serving(**options):
    served = context(WRITER, **options)
    served.wait_with_clock_paused = served.waited
    served.opened_files = set()
    port = AsyncMock(stage=Mock(return_value={}))
    port.read.return_value = {}
    port.read_piece.return_value = b"roof"
    served.ports.records = lambda: port
    served.ports.secrets = None
    return served


@pytest.mark.parametrize("path", READS + WRITES)
def test_agent_and_sender_both_need_the_grant(path):
    call = request(path)
    assert isinstance(verdict(WRITER, call, ["journal:log"]), Allow)
    assert isinstance(verdict(READER, call), Allow if path in READS else Deny)
    for agent, caps in (BARE, None), (WRITER, []), (WRITER, ["journal", "journal:other"]):
        assert verdict(agent, call, caps).code is FaultCode.NOT_ALLOWED


@pytest.mark.parametrize("path", READS + WRITES)
def test_no_call_lasts_and_pieces_are_neither_counted_nor_stored(path):
    call = request(path)
    is_piece = path in ("file-read", "file-write/log/")
    assert not is_lasting(call)
    assert isinstance(verdict(WRITER, call, has_rate=False), Allow) == is_piece
    assert (b"roof" not in keep(call, "roof")) == is_piece


async def test_only_an_opened_file_can_be_read_and_it_is_outside_and_private():
    served = serving()
    opening = request("file-open", place="a").call
    assert opening.flow(READER, served).source == SHARED
    opening.answered(served, await opening.perform(served, "log"))
    assert "cm9vZg==" in await request("file-read", place="a").call.perform(served, "log")
    for other in {"place": "b"}, {"place": "a", "index": 1}, {"place": "a", "journal": "b"}:
        with pytest.raises(ActFailed):
            await request("file-read", **other).call.perform(served, "log")


async def test_upload_is_named_after_its_first_call():
    served = serving()
    served.number = 7
    assert json.loads(await request(WRITES[2]).call.perform(served, "log"))["body"] == "7"


def test_update_is_a_read_and_a_write_under_the_rule_for_appending():
    call = request("record-update").call
    served = serving(entries=PRIVATE, writers=["other"])
    append = request("append").call.flow(WRITER, served)
    assert call.flow(WRITER, served) == replace(append, source=PRIVATE, reads="journal:log")
    assert request("file-append").call.flow(WRITER, served) == append
    assert (call.scope("log"), call.shown_arguments) == ("append log", ("log",))
    assert call.problem(served.task, WRITER, served.ports).code is FaultCode.NOT_ALLOWED


async def test_secret_is_found_although_json_escapes_it():
    call = request("record-update").call
    served = serving()
    await call.prepare(served)
    assert json.loads(await call.perform(served, "log"))["body"] == "{}"
    leaks = AsyncMock(side_effect=lambda _, text, **__: b'pass"word' in text and "key")
    served.ports.secrets = Mock(leaks=leaks)
    with pytest.raises(ActFailed, match="secret key"):
        await call.prepare(served)


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("record-update", {"updates": [UPDATE] * 2}),
        ("record-update", {"updates": [{"id": str(n)} for n in range(records.PATCHES_MAX + 1)]}),
        ("record-update", {"updates": [{"cleared": [[]]}]}),
        ("record-update", {"updates": [{"fields": {"a": "\ud800"}}]}),
        ("record-list", {"after": "\ud800"}),
        ("file-append", {"files": ["/etc/hosts"]}),
        ("file-read", {"offset": -1}),
        ("file-write/log", {}),
    ],
)
def test_malformed_call_is_refused(path, fields):
    assert isinstance(request(path, **fields).call, Unreadable)


def test_any_update_is_parsed_or_refused():
    dice = random.Random(1)
    values = [None, 1, "a", True, [], ["a"], [{}], {}, {"a": {}}, {"a": 1}, {"a": {"name": 1}}]
    keys = [*UPDATE, "version", "force", "delete", "unchanged", "given"]
    updates = ({key: dice.choice(values) for key in dice.sample(keys, 2)} for _ in range(500))
    kinds = {type(request("record-update", updates=[update]).call) for update in updates}
    assert kinds == {Unreadable, records.UpdateRecords}


def test_write_must_define_what_it_stages():
    with pytest.raises(NotImplementedError):
        records.JournalWrite("log").stage(serving())
