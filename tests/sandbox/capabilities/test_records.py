"""The gate's rules for records and files."""

import json
import random
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from sandbox.agents.lasting_calls import is_lasting
from sandbox.capabilities import journal, records
from sandbox.capabilities.base import Allow, Deny, Unreadable
from sandbox.capabilities.blobs import CALL_MS
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats import json_cbor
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
from tests.sandbox.fakes import asked

QUERIES = ("record-find", "record-count", "record-sum")
READS = ("record-get", "record-list", "record-history", "file-open", "file-read", *QUERIES)
WRITES = ("record-update", "file-append", "file-write/log/")
SECRET = 'pass"wo\\rd'  # both JSON and `repr` escape it
UPDATE = {"id": "1", "fields": {"a": [SECRET]}, "files": {"b": {"upload": "1"}}}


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
    for upload, name in ("", "7"), ("3", "3"):
        call = request(WRITES[2] + upload).call
        assert json.loads(await call.perform(served, "log"))["body"] == name


@pytest.mark.parametrize(("method", "is_last"), [("PUT", False), ("POST", True)])
def test_only_post_ends_an_upload(method, is_last):
    fetch = {"url": records.ORIGIN.decode() + WRITES[2], "method": method, "body": "roof"}
    call = asked(1, "http-fetch.fetch", (json.dumps(fetch),)).call
    assert call == records.WriteFilePiece("log", "", b"roof", is_last)


def test_reading_starts_at_the_first_byte_of_the_first_file():
    assert request("file-read", place="a").call == records.ReadFilePiece("log", "a", 0, 0)


@pytest.mark.parametrize("path", ["file-read", WRITES[2]])
async def test_each_piece_is_charged_to_the_task(path):
    served = serving()
    served.opened_files.add(("log", "", 0))
    await request(path).call.perform(served, "log")
    served.charge.assert_called_once_with(CALL_MS)


def test_update_is_a_read_and_a_write_under_the_rule_for_appending():
    call = request("record-update").call
    served = serving(entries=PRIVATE, writers=["other"])
    append = request("append").call.flow(WRITER, served)
    assert call.flow(WRITER, served) == replace(append, source=PRIVATE, reads="journal:log")
    assert request("file-append").call.flow(WRITER, served) == append
    assert (call.scope("log"), call.shown_arguments) == ("append log", ("log",))
    assert call.problem(served.task, WRITER, served.ports).code is FaultCode.NOT_ALLOWED


@pytest.mark.parametrize("path", QUERIES)
def test_query_has_the_labels_and_the_refusals_of_a_list(path):
    call = request(path).call
    listing = request("record-list").call
    served = serving(entries=PRIVATE, writers=["other"])
    assert call.flow(READER, served) == listing.flow(READER, served)
    assert call.flow(READER, served).source == PRIVATE
    assert call.problem(served.task, WRITER, served.ports).code is FaultCode.NOT_ALLOWED


def test_query_options_omit_the_page_and_the_summed_field():
    query = {"conditions": [], "defaults": {}, "nullable": []}
    assert request("record-sum", field="a").call.query == query
    assert request("record-find", order_by="a").call.query == query | {"order_by": "a"}


async def test_secret_is_found_although_json_escapes_it():
    call = request("record-update").call
    served = serving()
    await call.prepare(served)
    assert json.loads(await call.perform(served, "log"))["body"] == "{}"
    leaks = AsyncMock(side_effect=lambda _, text, **__: SECRET.encode() in text and "key")
    served.ports.secrets = Mock(leaks=leaks)
    with pytest.raises(ActFailed, match="secret key"):
        await call.prepare(served)
    assert leaks.call_args.kwargs == {"are_sent": False}
    served.ports.records().plan.assert_awaited_once_with(served, call)  # only without the secret


def test_update_is_neither_forced_nor_a_delete_unless_it_says_so():
    call = request("record-update", updates=[{"id": "1", "version": "v1"}]).call
    (update,) = call.options["updates"]
    assert (update["version"], update["force"], update["delete"]) == ("v1", False, False)


def test_updates_and_their_files_share_one_limit():
    updates = [{"id": str(number)} for number in range(records.PATCHES_MAX)]
    assert isinstance(request("record-update", updates=updates).call, records.UpdateRecords)
    updates[0]["files"] = UPDATE["files"]
    assert isinstance(request("record-update", updates=updates).call, Unreadable)


async def test_record_is_returned_without_escaping_its_letters():
    served = serving()
    served.ports.records().read.return_value = {"name": "Zoë"}
    assert "Zoë" in await request("record-get").call.perform(served, "log")


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("record-update", {"updates": [UPDATE] * 2}),
        ("record-update", {"updates": [{"id": str(n)} for n in range(records.PATCHES_MAX + 1)]}),
        ("record-update", {"updates": [{"cleared": [[]]}]}),
        ("record-update", {"updates": [{"fields": {"a": "\ud800"}}]}),
        ("record-list", {"after": "\ud800"}),
        ("record-find", {"limit": "1"}),
        ("record-count", {"conditions": {"a": 1}}),
        ("record-count", {"order_by": "a"}),
        ("record-sum", {"field": 1}),
        ("file-append", {"files": ["/etc/hosts"]}),
        ("file-append", {"tag": "a" * (journal.TAG_CHARS_MAX + 1)}),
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


def test_list_leaves_out_ignored_conditions_and_replay_compares_everything_else():
    where = {"a": 1, "ignored": ["a"]}
    call = request("record-list", where=where, ignored=["a"])
    assert call.call.options["where"] == {"ignored": ["a"]}
    assert call.hash == request("record-list", where=where).hash
    sorted_by = {"defaults": {"n": 1}, "nullable": ["n"]}
    assert call.hash == request("record-list", where=where, ignored=[], **sorted_by).hash
    assert call.hash != request("record-list", where={"a": 1}, ignored=["a"]).hash
    assert request("record-get", ignored=[]).hash != request("record-get").hash


@pytest.mark.parametrize("verb", ["record-count", "record-sum"])
def test_replay_of_a_total_disregards_only_the_size_of_its_pages(verb):
    first = request(verb, by=["a"]).hash
    assert request(verb, by=["a"], limit=10_000).hash == first
    assert request(verb, by=["a"], limit=10_000, after="x").hash != first
    assert request(verb, by=["a"], min_count=2).hash != first


def test_list_without_disregarded_options_is_compared_byte_for_byte():
    url = f"{records.ORIGIN.decode()}record-list"
    argument = json_cbor.dumps({"url": url, "method": "POST", "body": '{"journal":"é"}'})
    assert records.ListRecords.compared_part(argument) == argument


@pytest.mark.parametrize(("excess", "is_parsed"), [(0, True), (1, False)])
def test_list_over_the_size_limit_is_hashed_without_being_parsed(excess, is_parsed):
    def argument(padding):
        body = json.dumps({"ignored": [], "after": "a" * padding})
        url = f"{records.ORIGIN.decode()}record-list"
        return json_cbor.dumps({"url": url, "method": "POST", "body": body})

    size = records.ListRecords.json_bytes_max + excess
    padding = size // 2
    whole = argument(padding + size - len(argument(padding)))
    assert len(whole) == size
    assert (records.ListRecords.compared_part(whole) != whole) == is_parsed


@pytest.mark.parametrize("body", ['"ignored"', '{"ignored": ', '{"a": "ignored"}', ['"ignored"']])
def test_malformed_list_that_mentions_ignored_is_refused(body):
    fetch = {"url": f"{records.ORIGIN.decode()}record-list", "method": "POST", "body": body}
    call = asked(1, "http-fetch.fetch", (json.dumps(fetch),))
    assert isinstance(call.call, Unreadable)


def test_replay_disregards_the_values_that_a_class_adds_to_an_update():
    def compared(**keys):
        body = json.dumps(
            {"journal": "items", "updates": [{"id": "é", "fields": {"n": 2.0}} | keys]}
        )
        url = f"{records.ORIGIN.decode()}record-update"
        argument = json_cbor.dumps({"url": url, "method": "POST", "body": body})
        return records.UpdateRecords.compared_part(argument)

    assert compared(initial={"ref": "a"}, derived={"n": 3}) == compared()
    assert compared(initial={"ref": "a"}, force=True) != compared()


def test_all_pages_of_a_listing_have_the_same_query():
    first, second = (request("record-list", order_by="a", after=at).call for at in ("", "next"))
    assert first.query == second.query
    assert first.query["order_by"] == "a"


def test_count_is_paged_only_if_the_agent_sends_a_limit():
    whole = request("record-count", by=["a"]).call
    assert whole.paging == {"min_count": 1, "after": None, "limit": None}
    paged = request("record-count", by=["a"], limit=5, min_count=2).call
    assert paged.paging == {"min_count": 2, "after": None, "limit": 5}
