"""Nonstandard response streams, as real proxies and gateways send them."""

import gzip
import json
from collections.abc import Callable

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.features.inference import exchange as module
from sandbox.errors import ActFailed, FaultCode, RequestFailed
from sandbox.formats.sse import EventLines, Events
from sandbox.models.provider_answers import PartialAnswer
from tests.akshi_mesh.features.inference.routers import (
    HELLO,
    OLLAMA,
    PRICE,
    USAGE,
    ask,
    delta,
    router_of,
    stream,
)
from tests.akshi_mesh.http.world import answer, saying, serving

DONE = b"data: [DONE]\n\n"
WHOLE = {
    "object": "chat.completion",
    "choices": [{"message": {"role": "assistant", "content": "hello"}, "finish_reason": "stop"}],
    "usage": {"prompt_tokens": 10, "completion_tokens": 5},
}


def sse(*events: object, end: bytes = b"\n\n") -> bytes:
    return b"".join(b"data: " + json.dumps(event).encode() + end for event in events)


TEXT = sse(delta("hel"), delta("lo"))
END = sse(delta("", "stop"), USAGE) + DONE
ODD: dict[str, bytes] = {
    "an empty frame": b"data:\n\n" + TEXT + b"data: \n\n" + END,
    "comments": b": OPENROUTER PROCESSING\n\n" + TEXT + b":\n\n" + END,
    "words of a proxy": b"ping\n\ndata: ping\n\ndata: null\n\n" + TEXT + END,
    "no error": sse({**delta("hello"), "error": None}) + END,
    "no choices": sse({"id": "x"}) + TEXT + sse({"object": "x", "choices": None}) + END,
    "empty choices first": sse({"choices": [], "prompt_filter_results": []}) + TEXT + END,
    "usage in each chunk": sse(
        {**delta("hel"), "usage": {"prompt_tokens": 10, "completion_tokens": 2}},
        {**delta("lo", "stop"), "usage": {"prompt_tokens": 10, "completion_tokens": 5}},
    )
    + DONE,
    "no usage in the others": sse({**delta("hello"), "usage": None}) + END,
    "an empty usage last": TEXT
    + sse(delta("", "stop"), USAGE, {"choices": [], "usage": {}})
    + DONE,
    "no end but the last reason": TEXT + sse({**delta("", "stop"), "usage": USAGE["usage"]}),
    "no empty line at the end": TEXT + END.removesuffix(DONE) + b"data: [DONE]",
    "only carriage returns": (TEXT + END).replace(b"\n", b"\r"),
    "carriage returns": (TEXT + END).replace(b"\n", b"\r\n"),
    "no space": (TEXT + END).replace(b"data: ", b"data:"),
    "no empty lines": (TEXT + END).replace(b"\n\n", b"\n"),
    "an event over several lines": sse(delta("hello")).replace(b", ", b",\ndata: ") + END,
    "a byte order mark": b"\xef\xbb\xbf" + TEXT + END,
    "names and numbers of events": b"event: message\nid: 1\nretry: 5\n" + TEXT + END,
    "a role alone": sse({"choices": [{"delta": {"role": "assistant", "content": None}}]})
    + TEXT
    + END,
    "an empty reason in each chunk": sse(delta("hel", ""), delta("lo", "")) + END,
    "the reason in the delta": TEXT
    + sse({"choices": [{"delta": {"finish_reason": "stop"}}]}, USAGE)
    + DONE,
    "an empty delta": sse({"choices": [{"delta": {}}]}, {"choices": [{}]}) + TEXT + END,
    "the whole answer again at the end": TEXT + sse(WHOLE) + DONE,
    "content in parts": sse(delta([{"type": "text", "text": "hello"}])) + END,  # type: ignore[arg-type]
    "a whole answer": json.dumps(WHOLE).encode(),
    "a whole answer, written nicely": json.dumps(WHOLE, indent=2).encode(),
    "a whole answer as the only event": sse(WHOLE),
    "an error after the end": TEXT + END.removesuffix(DONE) + sse({"error": {"message": "late"}}),
    "objects without events": b"\n".join(
        json.dumps(event).encode() for event in (delta("hel"), delta("lo", "stop"), USAGE)
    ),
    "the other provider": OLLAMA.partition(b"\r\n\r\n")[2],
    "the other provider in events": sse(
        *map(json.loads, OLLAMA.partition(b"\r\n\r\n")[2].splitlines())
    ),
}


@pytest.mark.parametrize("body", ODD.values(), ids=ODD)
async def test_complete_nonstandard_stream_is_parsed(body: bytes) -> None:
    """The agent gets the text, and is charged for the reported tokens."""
    async with serving(saying(answer(body))) as server:
        said = await ask(router_of(server, price=PRICE))
        told = json.loads(said.json)
        assert (told["text"], told["finish"]) == ("hello", "stop")
        assert told["usage"] == {"tokens_in": 10, "tokens_out": 5}
        assert told["cost"] == "0.00002USD"


@pytest.mark.parametrize("size", [1, 2, 3, 7])
async def test_decoder_joins_characters_split_across_chunks(size: int) -> None:
    halves = sse(delta("\ud83d"), delta("\ude00")) + sse(delta("é", "stop")) + DONE
    body = halves + '{"choices": [{"delta": {"content": "ü"}}]}'.encode()
    chunked = b"".join(
        b"%x\r\n%b\r\n" % (len(part), part)
        for part in (body[at : at + size] for at in range(0, len(body), size))
    )
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    async with serving(saying(head + chunked + b"0\r\n\r\n")) as server:
        assert json.loads((await ask(router_of(server))).json)["text"] == "😀é"


LOST: dict[str, bytes] = {
    "nothing": b"",
    "half of it": TEXT,
    "an error": sse({"error": {"message": "no"}}) + DONE,
    "an error as the whole answer": b'{"error": "no"}',
    "an error in the middle": sse(delta("hel"), {"error": {"code": 500}}),
    "a page": b"<!doctype html><p>{hello}</p>",
    "a hole": sse(delta("hel")) + b'data: {"choices": [{"del\n\n' + END,
}


@pytest.mark.parametrize("body", LOST.values(), ids=LOST)
async def test_incomplete_stream_is_unknown_and_not_retried(body: bytes) -> None:
    async with serving(saying(answer(body))) as server:
        with pytest.raises(ActFailed) as failure:
            await ask(router_of(server, price=PRICE))
        assert failure.value.code is FaultCode.UNKNOWN
        assert len(server.requests) == 1


async def test_finished_response_on_open_connection_does_not_time_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """There is no `[DONE]` and the body never ends, but the text is complete."""
    monkeypatch.setattr(module, "USAGE_WAIT_S", 0.05)
    body = TEXT + sse(delta("", "stop"))
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 9999\r\n\r\n"

    async def talk(stream: trio.abc.Stream, request: bytes) -> bool:
        await stream.send_all(head + body)
        await trio.sleep_forever()
        return False

    async with serving(talk) as server:
        router = router_of(server, price=PRICE, timeout_s=60)
        with trio.fail_after(30):
            said = await ask(router)
        assert json.loads(said.json)["text"] == "hello"
        assert said.cost is not None  # the full reservation, since no usage was reported


def read(data: bytes, cut: Callable[[bytes], list[bytes]]) -> PartialAnswer:
    received, events, lines = PartialAnswer(), Events(), EventLines(bytes_max=1 << 20)
    for piece in cut(data):
        for line in lines.feed(piece):
            for event in trio.run(events.read, line):
                if event is not None:
                    received.feed(event)
    return received


@given(st.binary() | st.sampled_from([*ODD.values(), HELLO, stream(delta("x"))]), st.data())
def test_stream_parsing_is_independent_of_chunk_boundaries(
    data: bytes, draw: st.DataObject
) -> None:
    at = draw.draw(st.integers(0, len(data)))
    spoiled = data[:at] + draw.draw(st.binary(max_size=3)) + data[at:]
    found = []
    for cut in (lambda all: [all], lambda all: [bytes([byte]) for byte in all]):
        try:
            received = read(spoiled, cut)
            found.append((received.text, received.finish, received.counts.tokens_out))
        except RequestFailed as malformed:
            found.append((str(malformed), "", None))
    assert found[0] == found[1]


def test_content_parts_are_joined_and_nested_lists_rejected() -> None:
    received = PartialAnswer()
    received.feed(delta([{"type": "text", "text": "hel"}, "lo"]))  # type: ignore[arg-type]
    assert received.text == "hello"
    with pytest.raises(RequestFailed):
        received.feed(delta([["no"]]))  # type: ignore[arg-type]


async def test_response_that_is_compressed_unasked_is_decoded() -> None:
    body = gzip.compress(HELLO.partition(b"\r\n\r\n")[2])
    async with serving(saying(answer(body, "Content-Encoding: gzip"))) as server:
        answered = await ask(router_of(server, price=PRICE))
    assert (json.loads(answered.json)["text"], answered.cost.micro) == ("hello", 20)
