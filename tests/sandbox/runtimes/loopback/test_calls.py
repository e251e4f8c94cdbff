"""A program's HTTP requests become valid host calls, and their results become responses."""

import json
from unittest.mock import AsyncMock

import pytest
import trio

from sandbox.capabilities.http_fetch import answer_of, read_fetch
from sandbox.errors import STATUS_OF, Fault, FaultCode
from sandbox.formats import json_cbor, long_json
from sandbox.hostcall import Answer
from sandbox.runtimes.native.loopback.fetches import web
from sandbox.runtimes.native.loopback.json_responses import refusal
from sandbox.runtimes.native.loopback.server import WebRequest
from sandbox.runtimes.native.loopback.task_calls import TaskCalls


def answering(answer):
    call = AsyncMock(body=None, answer=AsyncMock(return_value=answer))
    return AsyncMock(start=AsyncMock(return_value=call))


async def test_typical_client_request_becomes_a_valid_fetch_call() -> None:
    headers = {
        "host": "api.example.org",
        "authorization": "Bearer none-needed",
        "cookie": "a=b",
        "connection": "keep-alive",
        "accept-encoding": "gzip",
        "content-length": "3",
        "x_odd": "1",
        "accept": "*/*",
    }
    asked = WebRequest(
        "https", "api.example.org", 443, "POST", "/v1?a=b", (*headers.items(),), b"a\xff"
    )
    calls = answering(await long_json.write(answer_of(200, {}, b"", asked.url)))
    await web(asked, calls)
    function, argument = calls.start.call_args.args
    assert function == "http-fetch.fetch"
    assert isinstance(argument, bytes)
    request = read_fetch(json_cbor.loads(argument))
    assert str(request.url) == "https://api.example.org/v1?a=b"
    assert (request.method, request.body) == ("POST", b"a\xff")
    assert request.headers == (("accept", "*/*"),)


@pytest.mark.parametrize("body", [b"sunny", b"\xff\0"])
async def test_fetch_result_becomes_the_http_response(body: bytes) -> None:
    asked = WebRequest("http", "example.org", 8080, "GET", "/")
    answer = await long_json.write(answer_of(418, {"content-type": "text/plain"}, body, asked.url))
    response = await web(asked, answering(answer))
    assert (response.status, response.body) == (418, body)
    assert response.headers == (("content-type", "text/plain"),)


def test_only_faults_without_side_effects_get_retryable_statuses() -> None:
    """Model SDKs retry 408, 409, 429 and every status from 500 up."""
    assert set(STATUS_OF) == set(FaultCode)
    repeated = {code for code, status in STATUS_OF.items() if status in {408, 409, 429, 503}}
    assert repeated == {FaultCode.RATE_LIMITED, FaultCode.UNAVAILABLE}
    response = refusal(Fault(FaultCode.UNKNOWN, "it was cut off"))
    assert json.loads(response.body)["error"]["message"] == "akshi: it was cut off"


async def test_both_of_two_concurrent_prompts_count_as_overlapping() -> None:
    frames, sent = trio.open_memory_channel(3)
    calls = TaskCalls(frames)
    await calls.start("inference.prompt", "alone")
    calls.answered(Answer(0, "{}"))
    await calls.start("inference.prompt", "first")
    await calls.start("inference.prompt", "second")
    assert [sent.receive_nowait().has_overlapped() for _ in range(3)] == [False, True, True]
