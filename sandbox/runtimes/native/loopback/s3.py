"""Turn the request of an S3 library in the jail into a plain `http_fetch` call.

The library signs with a placeholder key, and adds a date and a random ID. All of that is removed
here, before the host call is made, so that a replay finds the call by its hash. Nothing is
authorized here: `sandbox.capabilities.s3_fetch` checks what remains.
"""

import json
import math
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from typing import Final

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.body_store import chunks_of
from sandbox.capabilities.http_fetch import why_refused
from sandbox.errors import STATUS_OF, ActFailed, Fault, FaultCode, MalformedInput, PortRefused
from sandbox.formats.aws_chunked import AwsChunkedDecoder
from sandbox.formats.stored_body import OBJECT_BYTES_MAX, StoredBody, too_large
from sandbox.pacing.keep_alive import Write
from sandbox.rules.endpoint import ObjectUrl, Url, named_rules
from sandbox.rules.s3_grants import BUCKET, is_for_s3
from sandbox.rules.s3_responses import XML_HEADERS, error_body
from sandbox.runtimes.native.loopback import s3_early_responses as early
from sandbox.runtimes.native.loopback.calls import TASK_HEADER, HostCalls, OpenCall
from sandbox.runtimes.native.loopback.fetches import StartFetch, response_of, start_fetch
from sandbox.runtimes.native.loopback.s3_retries import OPERATION_HEADER, WriteTry
from sandbox.runtimes.native.loopback.server import BODY_BYTES_MAX, WebRequest, WebResponse

_CHUNKED: Final = "aws-chunked"
_DECODED_LENGTH: Final = "x-amz-decoded-content-length"
_DROPPED: Final = frozenset(
    {"x-amz-date", "date", "x-amz-content-sha256", "x-amz-trailer", _DECODED_LENGTH}
    | {OPERATION_HEADER, "amz-sdk-request", "x-amzn-trace-id", "traceparent"}
    | {"user-agent", "x-amz-user-agent", "x-amz-api-version", "x-amz-te", TASK_HEADER}
)
# Clients retry on some codes, whatever the status. None of these is among them.
_CODES: Final = {
    FaultCode.INVALID: "InvalidRequest",
    FaultCode.RATE_LIMITED: "TooManyRequests",
    FaultCode.UNAVAILABLE: "Unavailable",
    FaultCode.UNKNOWN: "OutcomeUnknown",
}


def environment(agent: AgentSpec) -> dict[str, str]:
    """Return the variables that point the AWS libraries at the agent's S3 server, if it has one."""
    if not agent.s3:
        return {}
    grant = agent.s3[0]
    return {
        "AWS_ACCESS_KEY_ID": "none-needed",
        "AWS_SECRET_ACCESS_KEY": "none-needed",
        "AWS_REGION": grant.region,
        "AWS_DEFAULT_REGION": grant.region,
        "AWS_ENDPOINT_URL_S3": grant.url,
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def in_path_style(agent: AgentSpec, request: WebRequest) -> WebRequest:
    """Move the bucket of a request for `BUCKET.SERVER` into its path. Return others unchanged.

    A host that the agent may reach without a key stays as it is. The rule `public web` does not
    count for a granted bucket.
    """
    if not agent.s3:
        return request
    server = Url.parse(agent.s3[0].url)
    bucket = request.host.removesuffix(f".{server.host}")
    if bucket == request.host or not BUCKET.fullmatch(bucket):
        return request
    with suppress(MalformedInput):  # the gate refuses it
        url = ObjectUrl.parse(request.url)
        is_granted = any(grant.bucket == bucket for grant in agent.s3)
        rules = named_rules(agent.endpoints, url, request.method) if is_granted else agent.endpoints
        is_at_server = agent.s3[0].segments_of(replace(url, host=server.host))
        if is_at_server and not any(rule.covers(url, request.method) for rule in rules):
            base = server.path.removesuffix("/")
            target = f"{base}/{bucket}{request.target.removeprefix(base)}"
            return replace(request, host=server.host, target=target)
    return request


def is_s3_request(agent: AgentSpec, request: WebRequest) -> bool:
    if not agent.s3:
        return False
    try:
        return is_for_s3(agent.s3, agent.endpoints, ObjectUrl.parse(request.url), request.method)
    except MalformedInput:  # the gate refuses it, and the library should be able to show why
        return request.url.startswith(f"{agent.s3[0].url}/")


async def respond(
    request: WebRequest, calls: HostCalls, warn: Callable[[str], None]
) -> WebResponse:
    """Send `request` through the gate, and return a refusal as an S3 error."""
    is_read = request.method in ("GET", "HEAD")
    try:
        _refuse_oversized(request)
        return await (_read if is_read else _write)(request, calls, warn)
    except MalformedInput as malformed:
        fault = Fault(FaultCode.INVALID, malformed.why)
    except ActFailed as refused:
        fault = refused.fault
    if is_read and fault.code is FaultCode.UNKNOWN:  # the client may retry, as it does outside
        fault = Fault(FaultCode.UNAVAILABLE, fault.why)
    if request.method == "HEAD":  # its response has no body, so the library shows only the status
        warn(f"a HEAD request to S3 failed: {fault.why}")
    body = error_body(_CODES.get(fault.code, "AccessDenied"), fault.why)
    return WebResponse(STATUS_OF[fault.code], XML_HEADERS, body)


async def _read(request: WebRequest, calls: HostCalls, warn: Callable[[str], None]) -> WebResponse:
    call = await _start(request, calls)
    if call is not None:
        await call.wait_response()
        if not call.ended.is_set():
            return _followed(call, warn)
    return await response_of(call)


async def _write(request: WebRequest, calls: HostCalls, warn: Callable[[str], None]) -> WebResponse:
    with closing(WriteTry(request, calls)) as attempt:
        call = await _start(request, calls, attempt.start)
        if call is not None:
            is_impatient = attempt.operation and early.needs_early_response(request)
            with trio.move_on_after(early.SILENCE_S if is_impatient else math.inf) as silence:
                await attempt.wait(call)
            if silence.cancelled_caught:
                return early.early_response(call, warn)
    return await response_of(call)


async def _start(
    request: WebRequest, calls: HostCalls, start: StartFetch | None = None
) -> OpenCall | None:
    plain, trailer = await _decoded(request)
    headers = _headers_of(plain)
    return await start_fetch(
        plain, calls, lambda: headers | trailer(), bytes_max=OBJECT_BYTES_MAX, start=start
    )


def _followed(call: OpenCall, warn: Callable[[str], None]) -> WebResponse:
    """Return a response whose body is read from the node's store while the object arrives.

    The download does not wait for the client, so an unread body keeps no call open. The last chunk
    waits for the call's result, so a replay has every object that the agent has read to its end.
    """
    assert call.download is not None, "`wait_response` comes first"
    status, headers, writer = call.download

    async def write_all(write: Write) -> None:
        offset = 0
        try:
            await write(b"")
            while chunk := await writer.follow(offset):
                await write(chunk)
                offset += len(chunk)
            stored = StoredBody.parse(json.loads(await call.answer())["stored_body"])
            assert call.bodies is not None, "the object was stored there"
            for chunk in chunks_of(call.bodies, stored, start=offset):
                await write(chunk)
        except PortRefused as failure:  # the client only sees that the body is incomplete
            warn(f"a download from S3 was cut off: {failure.why}")
            raise trio.BrokenResourceError from failure

    return WebResponse(status, tuple(headers.items()), b"", write_all, sign=b"", is_bulk=True)


def _refuse_oversized(request: WebRequest) -> None:
    headers = dict(request.headers)
    length = headers.get(_DECODED_LENGTH, headers.get("content-length", ""))[:20]
    if length.isdecimal() and int(length) > OBJECT_BYTES_MAX:
        raise MalformedInput(f"the object is {too_large(OBJECT_BYTES_MAX)}")


def _headers_of(request: WebRequest) -> dict[str, str]:
    """Return every header that could change the object, so that the gate allows or refuses it."""
    found: dict[str, str] = {}
    for name, sent in request.headers:
        if (name, sent) == ("content-encoding", "identity"):  # `start_fetch` would leave it out
            raise MalformedInput("the Content-Encoding of an object must be gzip or deflate")
        if why_refused(name) or not (sent or name.startswith("x-amz-meta-")):
            continue
        try:
            value = sent.encode("latin-1").decode()
        except UnicodeDecodeError as failure:
            raise MalformedInput(f"the header {name[:64]} is not UTF-8") from failure
        found[name] = f"{found[name]}, {value}" if name in found else value
    return found


async def _decoded(request: WebRequest) -> tuple[WebRequest, Callable[[], dict[str, str]]]:
    """Return `request` without the library's own headers, and without `aws-chunked` framing.

    The second result returns the checksum that followed the body, once the body has been read.
    """
    stated = ",".join(value for name, value in request.headers if name == "content-encoding")
    encodings = [word.strip() for word in stated.lower().split(",") if word.strip()]
    headers = [pair for pair in request.headers if pair[0] not in {*_DROPPED, "content-encoding"}]
    headers += [("content-encoding", word) for word in encodings if word != _CHUNKED]
    request = replace(request, headers=tuple(headers))
    if _CHUNKED not in encodings:
        return request, dict
    decoder = AwsChunkedDecoder()
    read_framed = request.read_more

    async def read_more() -> bytes:
        while read_framed is not None and (piece := await read_framed()):
            if content := decoder.feed(piece):
                return content
        return b""

    # `start_fetch` only reads on if the start of the body is too large for a host call.
    start = bytearray(decoder.feed(request.body))
    while len(start) <= BODY_BYTES_MAX:
        if not (content := await read_more()):
            return replace(request, body=bytes(start), read_more=None), decoder.finish
        start += content
    return replace(request, body=bytes(start), read_more=read_more), decoder.finish
