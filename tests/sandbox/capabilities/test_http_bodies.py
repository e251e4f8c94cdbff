"""Large HTTP bodies move in bounded chunks, and only through the calling task's store."""

import base64
import json
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from sandbox.capabilities.blobs import CALL_MS
from sandbox.capabilities.body_store import chunks_of
from sandbox.capabilities.http_bodies import ReadBody, WriteBody
from sandbox.capabilities.http_fetch import Fetch, answer_of, read_fetch
from sandbox.errors import MalformedInput
from sandbox.formats.stored_body import READ_BYTES, READ_URL, WRITE_BYTES, WRITE_URL, StoredBody
from tests.sandbox.fakes import task

BODY = StoredBody("bafkrei" + "a" * 52, 5)


def context_with(store):
    context = Mock(task=task())
    context.ports.blobs.bodies = {task(): store}.get
    return context


def write(method, body):
    return WriteBody.read({"url": f"{WRITE_URL}3", "method": method, "body": body})


async def test_one_chunk_is_read_from_the_given_offset():
    store = Mock(**{"read.return_value": b"\xff!"})
    response = await ReadBody.read({"url": f"{READ_URL}{BODY}/3"}).perform(context_with(store), "")
    assert base64.b64decode(json.loads(response)["body_base64"]) == b"\xff!"
    store.read.assert_called_once_with(BODY, offset=3, count=READ_BYTES)


@pytest.mark.parametrize(("method", "stored"), [("PUT", None), ("POST", BODY)])
async def test_only_the_last_chunk_returns_a_reference(method, stored):
    store = Mock(append=AsyncMock(return_value=stored))
    context = context_with(store)
    response = await write(method, "a").perform(context, "")
    assert json.loads(response)["body"] == (str(BODY) if stored else "")
    store.append.assert_awaited_once_with(b"a", offset=3, is_last=method == "POST")
    context.charge.assert_called_once_with(CALL_MS)


def test_read_needs_an_offset():
    with pytest.raises(MalformedInput):
        ReadBody.read({"url": f"{READ_URL}{BODY}"})


def test_largest_chunk_is_accepted_and_audited_by_its_offset():
    assert write("PUT", "a" * WRITE_BYTES).target == "request/3"


@pytest.mark.parametrize(("method", "size"), [("PUT", 0), ("PUT", WRITE_BYTES + 1), ("PATCH", 1)])
def test_invalid_chunk_is_refused(method, size):
    with pytest.raises(MalformedInput):
        write(method, "a" * size)


def test_chunks_add_up_to_the_body():
    data = bytes(range(251)) * 1_200
    store = Mock(read=lambda _body, offset, count: data[offset : offset + count])
    assert b"".join(chunks_of(store, replace(BODY, size_bytes=len(data)))) == data


@pytest.mark.parametrize("inline", [{"body": "a"}, {"body_base64": "YQ=="}])
def test_request_has_a_stored_or_an_inline_body(inline):
    request = {"url": "https://a.example/", "method": "POST", "stored_body": str(BODY)}
    assert read_fetch(request).stored_body == BODY
    with pytest.raises(MalformedInput, match="not both"):
        read_fetch(request | inline)


def test_response_starts_with_the_reference_to_its_stored_body():
    assert next(iter(answer_of(200, {}, BODY, "https://a.example/").items())) == (
        "stored_body",
        str(BODY),
    )


def test_stored_body_is_rated_like_an_inline_body():
    request = {"url": "https://a.example/", "method": "POST", "stored_body": str(BODY)}
    assert "http_fetch.body" in Fetch.read(request).risk_fields


def test_get_cannot_have_a_stored_body():
    with pytest.raises(MalformedInput, match="cannot have a body"):
        read_fetch({"url": "https://a.example/", "stored_body": str(BODY)})
