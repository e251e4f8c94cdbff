"""Let a guest send and receive large HTTP bodies with a single `http-fetch.fetch` call.

The worker uploads a large request body in chunks, and reassembles a stored response. Existing
components and `wasi:http` therefore need no changes, and the cost falls on the agent's process
rather than on the node. A guest that reads the chunks itself sets `accept_stored_body`.
"""

import base64
import json
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from sandbox.errors import Fault, FaultCode, MalformedInput, PortRefused
from sandbox.formats import guest_json, stored_body
from sandbox.formats.stored_body import INLINE_BYTES_MAX, READ_BYTES, WRITE_BYTES, StoredBody
from sandbox.hostcall import TEXT_BYTES_MAX
from sandbox.worker.calls import Argument

# A guest needs this many times a body's size: for the JSON, the base64 string and the bytes.
GUEST_COPIES: Final = 4
# The base64 decoder of the C SDK and of `wasi:http` would exhaust the default fuel on a large body.
DECODING_FUEL_PER_BYTE: Final = 2_000
# Extra fuel for each byte of a response beyond FREE_BYTES, which the default fuel was chosen for.
# Python's `html.parser` needs about 8,000 per byte of a list of links.
DOWNLOAD_FUEL_PER_BYTE: Final = 20_000
FREE_BYTES: Final = 1 << 20
_STORED_SIZE: Final = re.compile(r'\{"stored_body": ?"[a-z2-7]{59}/([0-9]{1,8})"')
_FETCH: Final = "http-fetch.fetch"
_ACCEPT: Final = "accept_stored_body"
_STORED_RESPONSE: Final = '{"stored_body":'  # the node writes this key first


@dataclass(eq=False, repr=False)
class BodyChunker:
    """Transfers a WebAssembly agent's large HTTP bodies to and from the node in chunks.

    It wraps the handler `call_host`, so the agent still sees a single call. A response is
    refused if it would not fit in `memory_bytes`, the agent's memory limit.

    Attributes:
        decoding_fuel: The extra fuel (instruction budget) needed to decode the latest result.
        download_fuel: The extra fuel for processing the latest result, if it is a large response.
    """

    call_host: Callable[[str, tuple[Argument, ...]], str | Fault]
    memory_bytes: int
    allows_large_uploads: Callable[[], bool] = lambda: True

    def __post_init__(self) -> None:
        self.decoding_fuel = 0
        self.download_fuel = 0
        self._to_inline: set[int] = set()  # background requests whose guest expects a whole body

    def answer(self, function: str, arguments: tuple[Argument, ...]) -> str | Fault:
        self.decoding_fuel = 0
        self.download_fuel = 0
        try:
            match function, arguments:
                case "http-fetch.fetch", (str(text),):
                    request, accepts_stored = self._prepared(text)
                    response = self._call(_FETCH, request)
                    return response if accepts_stored else self._inlined(response)
                case "task.start", ("http-fetch.fetch", str(listed)):
                    return self._start(listed)
                case "task.take", (int(number),) if number in self._to_inline:
                    return self._inlined(self._call(function, number))
        except PortRefused as refused:
            return refused.fault
        return self._forward(function, arguments)

    def _forward(self, function: str, arguments: tuple[Argument, ...]) -> str | Fault:
        result = self.call_host(function, arguments)
        may_be_response = function in (_FETCH, "task.take")
        if may_be_response and isinstance(result, str) and (found := _STORED_SIZE.match(result)):
            self.download_fuel = DOWNLOAD_FUEL_PER_BYTE * max(0, int(found[1]) - FREE_BYTES)
        return result

    def _call(self, function: str, *arguments: Argument) -> str:
        result = self._forward(function, arguments)
        if isinstance(result, Fault):
            raise PortRefused(result.code, result.why)
        return result

    def _start(self, listed: str) -> str:
        accepts_stored = False
        match _parsed(listed):
            case [str(text)]:
                request, accepts_stored = self._prepared(text)
                listed = json.dumps([request])
        number = self._call("task.start", _FETCH, listed)
        if not accepts_stored:
            self._to_inline.add(int(number))
        return number

    def _prepared(self, text: str) -> tuple[str, bool]:
        """Prepare an agent's JSON HTTP request for the node, uploading a large body separately.

        Return the request, and whether the agent set `accept_stored_body` to read a large response
        in chunks itself. That key is removed, so that the request has the same hash with any SDK
        version, which replay relies on. A malformed request is passed on for the node to refuse.
        """
        may_be_large = len(text) > INLINE_BYTES_MAX // 4  # a character takes up to four bytes
        request = _parsed(text) if may_be_large or _ACCEPT in text else None
        if not isinstance(request, dict):
            return text, False
        if _ACCEPT not in request and not self.allows_large_uploads():
            return text, False  # exactly what the release that started the task sent
        accepts_stored = request.pop(_ACCEPT, False) is True
        body = _body_of(request)
        if len(body) > INLINE_BYTES_MAX or (body and len(text) > TEXT_BYTES_MAX):
            request.pop("body", None)
            request.pop("body_base64", None)
            request["stored_body"] = self._store(body)
        return json.dumps(request, ensure_ascii=False, separators=(",", ":")), accepts_stored

    def _store(self, body: bytes) -> str:
        """Upload `body` to the node, and return its reference."""
        if len(body) > stored_body.BYTES_MAX:
            raise PortRefused(FaultCode.INVALID, f"the body is {stored_body.TOO_LARGE}")
        for offset in range(0, len(body), WRITE_BYTES):
            end = offset + WRITE_BYTES
            request = {
                "url": f"{stored_body.WRITE_URL}{offset}",
                "method": "PUT" if end < len(body) else "POST",
                "body_base64": base64.b64encode(body[offset:end]).decode(),
            }
            response = self._call(_FETCH, json.dumps(request))
        return str(json.loads(response)["body"])

    def _inlined(self, text: str) -> str:
        """Return the JSON HTTP response `text` with its body inline.

        If it only refers to a large body that the node has stored, that body is downloaded.
        """
        if not text.startswith(_STORED_RESPONSE):
            return text
        response = json.loads(text)
        stored = StoredBody.parse(response.pop("stored_body"))
        needed_mb = (GUEST_COPIES * stored.size_bytes >> 20) + 2
        if needed_mb > self.memory_bytes >> 20:
            why = f"the response has {stored.size_bytes} bytes: raise memory_mb to {needed_mb}"
            raise PortRefused(FaultCode.UNKNOWN, why)
        response |= _body_field(self._load(stored))
        self.decoding_fuel = DECODING_FUEL_PER_BYTE * stored.size_bytes
        return json.dumps(response, ensure_ascii=False, separators=(",", ":"))

    def _load(self, stored: StoredBody) -> bytearray:
        body = bytearray()
        for offset in range(0, stored.size_bytes, READ_BYTES):
            request = json.dumps({"url": f"{stored_body.READ_URL}{stored}/{offset}"})
            chunk = self.call_host(_FETCH, (request,))
            if isinstance(chunk, Fault):  # any other code would imply that nothing was sent
                raise PortRefused(FaultCode.UNKNOWN, chunk.why)
            body += base64.b64decode(json.loads(chunk)["body_base64"])
        return body


def _parsed(text: str) -> Any:
    """Return the JSON value in `text`, or None if it is malformed."""
    try:
        return guest_json.read(text, chars_max=len(text))
    except MalformedInput:
        return None


def _body_of(request: dict[str, Any]) -> bytes:
    """Return a request's inline body, or empty bytes if it is missing or malformed."""
    if len(request.keys() & {"body", "body_base64", "stored_body"}) != 1:
        return b""
    try:
        if isinstance(text := request.get("body"), str):
            return text.encode()
        return base64.b64decode(request.get("body_base64", ""), validate=True)
    except TypeError, ValueError:
        return b""


def _body_field(body: bytearray) -> dict[str, str]:
    """Return `body` as a JSON field: `body` for UTF-8 text, and otherwise `body_base64`.

    Data with NUL bytes counts as binary, because JSON needs six characters to escape each one.
    """
    with suppress(UnicodeDecodeError):
        if 0 not in body:
            return {"body": body.decode()}
    return {"body_base64": base64.b64encode(body).decode()}
