"""The reader only gets files that the task may read, and secrets in them are masked."""

import base64
import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from identity.blobs import BlobRef
from identity.trust import Capability
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities import reader
from sandbox.capabilities.base import THREAD_MS, Unreadable
from sandbox.capabilities.filesystem import FilePiece
from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.formats import json_cbor
from sandbox.rules.labels import Label
from sandbox.rules.secrets import Redactor, Search, Watch
from tests.sandbox.fakes import FakeNode, asked, spec, task

CID = "bafkrei" + "a" * 52
BLOB = str(BlobRef(CID, 100_000))
OURS, EARLIER = task().id, task(2).id
TOKEN = "sk-0123456789abcdefghij"


def request(path, method="POST", /, **body):
    fetch = {"url": reader.ORIGIN.decode() + path, "method": method, "body": json.dumps(body)}
    return asked(0, "http-fetch.fetch", (json.dumps(fetch),))


def raw(text):
    return base64.b64encode(text.encode()).decode()


async def echo(_user, source, start):
    return (await source.read(start, 100)).data


def opened(call, agent=None, **ports):
    host = FakeNode().host_context()
    host.ports = replace(host.ports, **{"readers": SimpleNamespace(read=echo), **ports})
    return TaskContext(host.agent_context(agent or spec()), task()).open(call)


async def text(call, agent=None, target="", **ports):
    return json.loads(await opened(call, agent, **ports).perform(target))["body"]


def held_by(holder):
    def read(asker, _cid, **_span):
        if asker != holder:
            raise PortRefused(FaultCode.INVALID, "not its blob")
        return b"rent"

    return SimpleNamespace(read=read)


async def test_extracting_text_counts_as_reading_the_file(tmp_path):
    (notes := tmp_path / "notes").mkdir()
    (notes / "a.md").write_text("the rent")
    call, agent = (
        request("file", path="/notes/a.md", after="4"),
        spec(filesystem_allowed=(str(notes),)),
    )
    assert call.function.capability is Capability.FILESYSTEM
    assert call.call.shown_arguments == ("/notes/a.md",)
    assert opened(call, agent).flow().source == Label.unknown("files:/notes")
    assert await text(call, agent, str(notes)) == "rent"


@pytest.mark.parametrize(("excess", "listed"), [(0, "/notes"), (1, "")])
def test_only_short_requests_are_parsed_for_their_mount_name(excess, listed):
    start = "/notes" + ("/" + "a" * 200) * 4 + "/a"
    (shorter,) = request("file", path=start).arguments
    padding = "a" * (reader.LISTED_BYTES_MAX - len(shorter) + excess)
    (encoded,) = request("file", path=start + padding).arguments
    assert json_cbor.loads(encoded)["method"] == "POST"
    assert reader.ReadFileText.listed_in(encoded) == listed


async def test_secret_in_extracted_text_is_masked_and_reported():
    found, watch = [], Watch.over("token", TOKEN.encode())
    secrets = SimpleNamespace(redactor=lambda _: Redactor(Search([watch]), found.append))
    assert await text(request("part", raw=raw(f"a {TOKEN}")), secrets=secrets) == "a " + "*" * 23
    assert found == [watch]


async def test_blob_is_readable_only_by_its_task_or_later_in_its_conversation():
    call = request("part", url=BLOB)
    same, other = (SimpleNamespace(earlier_task_with=lambda *_, x=x: x) for x in (EARLIER, None))
    assert call.call.target == CID
    assert await text(call, blobs=held_by(OURS), conversations=other) == "rent"
    assert await text(call, blobs=held_by(EARLIER), conversations=same) == "rent"
    for conversations in (other, None):
        with pytest.raises(PortRefused, match="not its blob"):
            await text(call, blobs=held_by(EARLIER), conversations=conversations)


@pytest.mark.parametrize(
    ("port", "why"), [("blobs", "no blobs"), ("readers", "no document reader")]
)
async def test_reader_call_fails_without_its_port(port, why):
    with pytest.raises(ActFailed, match=why):
        await text(request("part", url=BLOB), **{port: None})


@pytest.mark.parametrize(
    ("start", "body", "why"),
    [
        (["part"], {"raw": "?"}, "expected base64"),
        (["part"], {"raw": "YQ?=="}, "expected base64"),
        (["part"], {"url": "https://a.example/a.pdf"}, "links are not followed"),
        (["part"], {"as": "text"}, 'expected "image", "rows"'),
        (["part"], {"page_url": "ftp://a.example/"}, "http"),
        (["file"], {"path": "/notes/a", "as": "image"}, 'expected "rows"'),
        (["part", "PUT"], {}, "expected POST"),
        (["part"], {"path": "/notes/a"}, "an object with string values"),
        (["part"], {"filename": 1}, "an object with string values"),
        *(
            (["file"], {"path": "/notes/a", "after": after}, "an earlier result")
            for after in ("-1", "\N{ARABIC-INDIC DIGIT ONE}", "1" * 99)
        ),
    ],
)
def test_malformed_reader_request_is_invalid(start, body, why):
    call = request(*start, **body).call
    assert isinstance(call, Unreadable)
    assert why in call.why


def test_reader_request_must_be_an_object():
    fetch = {"url": reader.ORIGIN.decode() + "part", "method": "POST", "body": "[]"}
    assert "an object" in asked(0, "http-fetch.fetch", (json.dumps(fetch),)).call.why


def test_reader_request_may_have_every_key():
    call = request("file", path="/notes/a", after="1", **{"as": "rows"}).call
    assert (call.start, call.table_form) == (1, "rows")


@pytest.mark.parametrize(("form", "read_as"), [("image", (True, "")), ("rows", (False, "rows"))])
def test_inline_part_is_read_as_an_image_or_a_table(form, read_as):
    call = request("part", raw=raw("a"), **{"as": form}).call
    assert (call.as_image, call.table_form, call.target) == (*read_as, "")


async def test_inline_part_needs_no_blob_store():
    call = request("part", raw=raw("rent"))
    assert await text(call, blobs=held_by(OURS), conversations=SimpleNamespace()) == "rent"


def test_text_of_a_writable_note_has_the_label_of_that_file():
    agent = SimpleNamespace(filesystem_writable=("/srv/notes",))
    flow = request("file", path="/notes/a.md").call.flow(agent, None)
    assert flow.source == Label.of_folder("/srv/notes", "/srv/notes/a.md")


def test_cursor_may_reach_its_limit():
    after = "9" * reader.AFTER_DIGITS_MAX
    assert request("file", path="/notes/a", after=after).call.start == int(after)


async def test_blob_cannot_be_read_on_a_node_that_only_has_conversations():
    with pytest.raises(ActFailed, match="no blobs"):
        await text(request("part", url=BLOB), blobs=None, conversations=SimpleNamespace())


async def test_blob_that_no_earlier_task_has_is_read_as_the_current_task():
    blobs = Mock(wraps=held_by(EARLIER))
    conversations = SimpleNamespace(earlier_task_with=lambda *_: None)
    with pytest.raises(PortRefused):
        await text(request("part", url=BLOB), blobs=blobs, conversations=conversations)
    probe, read = blobs.read.call_args_list
    assert (probe.args, probe.kwargs) == ((OURS, CID), {"offset": 0, "count": 1})
    assert read.args == (OURS, CID)


async def test_text_is_returned_without_inflating_it_with_escapes():
    assert "Miete €" in await opened(request("part", raw=raw("Miete €"))).perform("")


async def read_one_piece(call):
    """Let a reader take 4 of 8 requested bytes and return two blocks. Return piece and charges."""
    pieces = []

    async def read(_user, source, _start):
        pieces.append(await source.read(0, 8))
        return b"a" * 2 * reader.BLOCK_BYTES

    async def in_thread(function):
        return function()

    context = Mock(task=task(), in_thread=in_thread)
    context.waited = context.wait_with_clock_paused = lambda work: work
    context.mount().piece.return_value = FilePiece(b"rent", 4, 1, "stamp")
    context.ports = SimpleNamespace(
        readers=SimpleNamespace(read=read),
        secrets=None,
        blobs=held_by(EARLIER),
        conversations=SimpleNamespace(earlier_task_with=lambda *_: EARLIER),
    )
    await call.call.perform(context, "")
    return pieces[0], [charge.args[0] for charge in context.charge.call_args_list]


async def test_file_is_charged_for_its_thread_its_bytes_and_its_text():
    _, charges = await read_one_piece(request("file", path="/notes/a.md"))
    assert charges == [THREAD_MS, reader.BLOCK_MS / 2, 2 * reader.BLOCK_MS]


@pytest.mark.parametrize(("body", "blocks"), [({"raw": raw("rent")}, 3), ({"url": BLOB}, 4)])
async def test_part_is_charged_for_its_block_its_text_and_a_search_of_earlier_tasks(body, blocks):
    _, charges = await read_one_piece(request("part", **body))
    assert sum(charges) == blocks * reader.BLOCK_MS


@pytest.mark.parametrize("body", [{"raw": raw("rent")}, {"url": BLOB}])
async def test_part_has_no_modification_time(body):
    piece, _ = await read_one_piece(request("part", **body))
    assert (piece.data, piece.modified_ms) == (b"rent", 0)
