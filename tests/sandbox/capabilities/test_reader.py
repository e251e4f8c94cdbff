"""The reader only gets files that the task may read, and secrets in them are masked."""

import base64
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from identity.blobs import BlobRef
from identity.trust import Capability
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities import reader
from sandbox.capabilities.base import Unreadable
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


def test_only_short_requests_are_parsed_for_their_mount_name():
    (short,), (long,) = (
        request("file", path=f"/notes/{name}").arguments for name in ("a", "a/" * 600)
    )
    assert json_cbor.loads(short)["method"] == "POST"
    assert "notes" in reader.ReadFileText.listed_in(short)
    assert reader.ReadFileText.listed_in(long) == ""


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
