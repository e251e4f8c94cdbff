"""Keep the AWS SDK for C++, which pyarrow uses, waiting for a write that takes long.

That client gives up if no byte of a body has moved for 3 s. Outside the jail, its upload moves
until the server answers. Here, the node takes the whole body at once, and only then sends it, or
asks for approval. Interim responses do not count as progress. Reading the body more slowly would
not help either, because nothing is sent before the last byte has been scanned.

So the node begins a response of status 200, and fills it with spaces until the outcome is known, as
Amazon S3 does when it completes an upload:

- On success, the server's body follows. Its headers, such as the ETag, become trailers, which curl
  passes on like headers.
- On failure, the response is cut off, so that no version of the client can take it for a success.
  The client retries, and `s3_retries` answers with the real error.
"""

from collections.abc import Callable
from typing import Final

import trio

from sandbox.errors import ActFailed
from sandbox.pacing.keep_alive import Write
from sandbox.rules.s3_responses import XML_HEADERS, code_of
from sandbox.runtimes.native.loopback.calls import OpenCall
from sandbox.runtimes.native.loopback.fetches import response_of
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse

SILENCE_S: Final = 0.5  # leaves a busy node 2.5 s
_CLIENT: Final = "aws-sdk-cpp/"
_FILLER: Final = b" " * 8  # the client requires 1 byte per second
_NO_RESULT: Final = b"<Result/>"  # the client parses any body as XML


def needs_early_response(request: WebRequest) -> bool:
    return _CLIENT in dict(request.headers).get("user-agent", "")


def early_response(call: OpenCall, warn: Callable[[str], None]) -> WebResponse:
    """Return a response that begins now, and is only completed if the write `call` succeeds."""
    trailers: dict[str, str] = {}

    def cut_off(why: str) -> trio.BrokenResourceError:
        warn(f"a write to S3 failed: {why}")  # a client without retries sees no reason
        return trio.BrokenResourceError()

    async def write_all(write: Write) -> None:
        while not call.ended.is_set():
            await write(_FILLER)
            with trio.move_on_after(SILENCE_S):
                await call.ended.wait()
        try:
            response = await response_of(call)
        except ActFailed as failure:
            raise cut_off(failure.why) from failure
        if response.status // 100 != 2 or response.body.startswith(b"<Error>"):
            raise cut_off(code_of(response.body) or f"status {response.status}")
        trailers.update(pair for pair in response.headers if pair[0].startswith(("etag", "x-amz-")))
        if response.events is not None:
            await response.events(write)
        else:
            await write(response.body or _NO_RESULT)

    return WebResponse(200, XML_HEADERS, b"", write_all, sign=b"", trailers=trailers)
