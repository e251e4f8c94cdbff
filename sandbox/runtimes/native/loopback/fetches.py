"""Convert a native agent's web request to an `http_fetch` call, and its result to a response."""

import base64
import json
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from functools import partial
from typing import Final

import trio

from sandbox.capabilities.body_store import BodyStore, chunks_of
from sandbox.capabilities.http_fetch import HEADER_CHARS_MAX, TIMEOUT_MS_MAX, why_refused
from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.formats import json_cbor
from sandbox.formats.stored_body import (
    BYTES_MAX,
    INLINE_BYTES_MAX,
    READ_BYTES,
    StoredBody,
)
from sandbox.pacing.keep_alive import Write
from sandbox.pacing.rate import settle
from sandbox.runtimes.native.loopback.calls import FETCH, TASK_HEADER, HostCalls, OpenCall
from sandbox.runtimes.native.loopback.downloads import INDEX_HEADERS, BodyPipe
from sandbox.runtimes.native.loopback.encoded_uploads import encoding_of
from sandbox.runtimes.native.loopback.server import (
    BODY_BYTES_MAX,
    WebRequest,
    WebResponse,
)

_RANGES: Final = "accept-ranges"  # removed, as Range headers are not forwarded to package indexes
# Release 0.4 sent this response without recording it, so replay needs the same text.
_OLD_UPLOAD_REFUSAL: Final = WebResponse(
    400, (("content-type", "text/plain"),), b"a request over %d bytes\n" % BODY_BYTES_MAX
)

StartFetch = Callable[[bytes], Awaitable[OpenCall]]  # takes the argument of the host call


async def web(request: WebRequest, calls: HostCalls, *, is_index: bool = False) -> WebResponse:
    """Perform a sandboxed agent's HTTP request through the node's `http_fetch` capability.

    `is_index` means that the server is a package index, whose downloads are streamed.
    """
    headers = {k: v for k, v in _headers(request).items() if k in INDEX_HEADERS or not is_index}
    call = await start_fetch(request, calls, lambda: headers, is_index=is_index)
    return await response_of(call, is_index=is_index)


async def start_fetch(
    request: WebRequest,
    calls: HostCalls,
    headers: Callable[[], dict[str, str]],
    *,
    is_index: bool = False,
    bytes_max: int = BYTES_MAX,
    start: StartFetch | None = None,
) -> OpenCall | None:
    """Read the body of `request`, and start its host call. Return None if the body is too large.

    `headers` is called after the body has been read, so that it can add a trailer. `start`
    replaces `calls.start`.
    """
    start = start or partial(calls.start, FETCH)
    fetch: dict[str, object] = {
        "url": request.url,
        "method": request.method,
        "timeout_ms": TIMEOUT_MS_MAX,
        **encoding_of(request),
    }

    def arguments() -> dict[str, object]:
        return {**fetch, "headers": headers()}

    store = await calls.body_store() if len(request.body) > INLINE_BYTES_MAX else None
    if store is not None:
        return await _start_upload(arguments, request, start, store, bytes_max)
    if len(request.body) > BODY_BYTES_MAX:
        return None
    if request.body:
        fetch["body_base64"] = base64.b64encode(request.body).decode()
    if is_index and request.method == "GET":
        return await calls.start(FETCH, json_cbor.dumps(arguments()), streams=True)
    return await start(json_cbor.dumps(arguments()))


async def response_of(call: OpenCall | None, *, is_index: bool = False) -> WebResponse:
    """Wait for the response to a call from `start_fetch`. Raises ActFailed."""
    if call is None:
        return _OLD_UPLOAD_REFUSAL
    if call.body is not None and await call.body.next() is not None:
        return _streamed(call, call.body)
    result = json.loads(await call.answer())
    if "bytes" in result:  # replayed from an earlier attempt, without the body
        raise ActFailed(
            FaultCode.UNAVAILABLE,
            "the node does not store downloads for replay; request the file again",
        )
    if is_index:
        result["headers"].pop(_RANGES, None)
    if "stored_body" in result:
        assert call.bodies is not None, "the response was stored there"
        stored = StoredBody.parse(result["stored_body"])
        return _stored_response(result["status"], result["headers"], call.bodies, stored)
    body = (
        base64.b64decode(result["body_base64"])
        if "body_base64" in result
        else result["body"].encode()
    )
    return WebResponse(result["status"], tuple(result["headers"].items()), body)


async def _start_upload(
    arguments: Callable[[], dict[str, object]],
    request: WebRequest,
    start: StartFetch,
    store: BodyStore,
    bytes_max: int,
) -> OpenCall:
    """Save the large body of `request` in `store`, and start the host call that sends the request.

    `arguments` returns that call's JSON argument. A reference to the stored body is added to it.
    """
    try:
        with closing(store.writer(bytes_max=bytes_max)) as writer:
            for offset in range(0, len(request.body), READ_BYTES):
                await writer.write(request.body[offset : offset + READ_BYTES])
                await settle()
            while request.read_more is not None and (chunk := await request.read_more()):
                await writer.write(chunk)
            fetch = {**arguments(), "stored_body": str(await writer.finish())}
            call = await start(json_cbor.dumps(fetch))
            # A request that names no task may have been attributed to another one in the meantime.
            if call.bodies is not None and call.bodies is not store:
                call.bodies.adopt(writer)
            return call
    except PortRefused as refused:
        raise ActFailed(refused.fault.code, refused.fault.why) from refused


def _stored_response(
    status: int, headers: Mapping[str, str], store: BodyStore, body: StoredBody
) -> WebResponse:
    async def write_all(write: Write) -> None:
        try:
            for chunk in chunks_of(store, body):
                await write(chunk)
        except PortRefused as failure:
            raise trio.BrokenResourceError from failure

    length = ("content-length", str(body.size_bytes))
    return WebResponse(status, (*headers.items(), length), b"", write_all, sign=b"", is_bulk=True)


def _streamed(call: OpenCall, body: BodyPipe) -> WebResponse:
    async def write_all(write: Write) -> None:
        try:
            await write(b"")
            while (chunk := await body.next()) is not None:
                await write(chunk)
            await call.answer()
        # Omit the final chunk, so that the client sees an incomplete download.
        except ActFailed as failure:
            raise trio.BrokenResourceError from failure
        finally:
            body.drop()

    assert body.head is not None
    status, headers = body.head
    shown = tuple(pair for pair in headers.items() if pair[0] != _RANGES)
    return WebResponse(status, shown, b"", write_all, sign=b"", is_bulk=True)


def _headers(request: WebRequest) -> dict[str, str]:
    """Return the request headers that a guest may set, dropping others that HTTP libraries add."""
    found: dict[str, str] = {}
    for name, value in request.headers:
        if name == TASK_HEADER:
            continue
        if why_refused(name) is None and "_" not in name and value.isascii() and value:
            found[name] = f"{found[name]}, {value}" if name in found else value
    return {name: value for name, value in found.items() if len(value) <= HEADER_CHARS_MAX}
