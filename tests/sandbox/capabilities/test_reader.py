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
    ("call", "why"),
    [
        (request("part", raw="?"), "expected base64"),
        (request("part", url="https://a.example/a.pdf"), "links are not followed"),
        (request("part", **{"as": "text"}), 'expected "image", "rows"'),
        (request("file", path="/notes/a", **{"as": "image"}), 'expected "rows"'),
        (request("part", "PUT"), "expected POST"),
        (request("part", path="/notes/a"), "an object with string values"),
        (request("file", path="/notes/a", after="-1"), "an earlier result"),
    ],
)
def test_malformed_reader_request_is_invalid(call, why):
    assert isinstance(call.call, Unreadable)
    assert why in call.call.why
