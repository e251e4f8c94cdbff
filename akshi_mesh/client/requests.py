"""Send the HTTP requests of the two Python clients."""

import io
import json
import math
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Any, Final, Self, cast

from akshi_mesh.api.connection import CONNECT_S, LocalNode, NodeConnection, NoNode, Place, Waits
from akshi_mesh.api.encoding import decode, plain
from akshi_mesh.api.errors import (
    BY_STATUS,
    CONFLICT_KEYS,
    OLDER_NODE,
    POSITION_LOST,
    RECORD_CONFLICT,
    RESTART,
    BadRequest,
    BadToken,
    ControlError,
    FileNotAvailable,
    PositionLost,
    RecordConflict,
)
from akshi_mesh.api.operation import Operation
from akshi_mesh.api.raw import CHUNK_BYTES, OCTETS, RawBody, RawResult
from akshi_mesh.client.errors import BodyTooLarge, InvalidResult, NodeBug
from akshi_mesh.client.notices import NoticeLog
from akshi_mesh.client.parts import parts_of
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.http.messages import write_head
from identity.blobs import BLOB_BYTES_MAX, PIECE_BYTES, blob_at, fits_inline, kind_of
from sandbox.formats.hints import run_on

AGAIN_S: Final = 0.5  # delay between reconnection attempts
DATA_INLINE_BYTES_MAX: Final = 48 << 10  # leaves room in the envelope for text and metadata
_PROXY_ERRORS: Final = {502, 503, 504}  # returned by a proxy that cannot reach the node
_MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
_ENCODER: Final = json.JSONEncoder(default=plain)


class RequestSender:
    """Sends a client's requests over a pool of persistent connections."""

    def __init__(self, place: Place, token: str, waits: Waits, timeout_s: float) -> None:
        self._place = place
        self._headers = [
            (b"host", place.host.encode()),
            (b"authorization", f"Bearer {token}".encode()),
        ]
        self._waits = waits
        self._pid = os.getpid()
        self._timeout_s = timeout_s
        self._idle: list[NodeConnection] = []
        self._answered_s = -math.inf
        self.on_close: set[Callable[[], None]] = set()
        self.notices = NoticeLog()

    def __getstate__(self) -> dict[str, Any]:
        # A pickled client opens its own connections.
        return vars(self) | {"_idle": [], "on_close": set()}

    @property
    def waits(self) -> Waits:
        if self._pid != os.getpid():
            # After a fork, the tasks that hold the parent's locks will never release them.
            self._waits = type(self._waits)()
            self._pid = os.getpid()
        return self._waits

    async def call(self, operation: Operation[..., Any], passed: Mapping[str, Any]) -> Any:
        if passed.get("idempotency_key") is None:
            return await self._call_once(operation, passed)
        return await self.with_retries(partial(self._call_once, operation, passed))

    async def _call_once(self, operation: Operation[..., Any], passed: Mapping[str, Any]) -> Any:
        async with self.waits.place():
            connection = await self.open(operation, passed)
            try:
                data = await self._read_all(connection)
            finally:
                self.keep(connection)
        with expecting_a_node():
            is_raw = operation.result is RawResult
            result = data if is_raw else decode(json.loads(data), operation.result)
        self.note_answer()
        return result

    def note_answer(self) -> None:
        """Record that the node itself has answered, which renews the patience of retries."""
        self._answered_s = time.monotonic()

    @property
    def is_crowded(self) -> bool:
        return self.waits.is_crowded

    async def upload(self, content: bytes | str) -> dict[str, Any]:
        if isinstance(content, str) and fits_inline(content):
            return {"text": content}
        kind, data = ("text", content.encode()) if isinstance(content, str) else ("raw", content)
        return await self.store(kind, data)

    async def store(self, kind: str, data: bytes) -> dict[str, Any]:
        from akshi_mesh.features.blob.operations import put, upload

        url = ""
        if len(data) > PIECE_BYTES:
            # A proxy may allow only small requests.
            with suppress(BodyTooLarge):
                url = await self.call(upload, upload.bind(RawBody(_Slices(data), len(data))))
        if not url:
            key = int.from_bytes(os.urandom(6))
            for at in range(0, len(data), PIECE_BYTES):
                passed = put.bind(key, data[at : at + PIECE_BYTES], size=len(data), offset=at)
                url = await self.call(put, passed)
        blob = blob_at(url)
        return {"url": str(replace(blob, kind=kind))} if blob else {"raw": ""}

    async def download(self, task_id: str, part: Mapping[str, Any]) -> bytes:
        import base64
        import hashlib

        from identity.cid import wasm_cid

        blob = blob_at(part.get("url"))
        if blob is None:
            if "url" in part:
                raise UsageError(
                    "this message part only refers to a URL; the node does not fetch it"
                )
            if "raw" in part:
                return base64.b64decode(part["raw"])
            return str(part["text"] if "text" in part else json.dumps(part["data"])).encode()
        from akshi_mesh.features.blob.operations import download, get

        data = bytearray()
        if blob.size > PIECE_BYTES:
            # After a cut, the loop below gets the rest.
            with suppress(NoNode):
                async with self.waits.place():
                    connection = await self.open(download, {"task_id": task_id, "cid": blob.cid})
                    try:
                        while chunk := await self.read(connection):
                            data += chunk
                            await self.waits.pause()
                    finally:
                        self.keep(connection)
        for at in range(len(data), blob.size, PIECE_BYTES):
            # The API takes bytes in hexadecimal, so the ID is sent as it is.
            arguments = get.bind(task_id, blob.cid, offset=at)  # type: ignore[arg-type]
            data += await self.with_retries(partial(self.call, get, arguments))
        if wasm_cid(hashlib.sha256(data).digest()) != blob.cid:
            raise CommandFailed(f"the downloaded content does not match its hash {blob.cid}")
        return bytes(data)

    async def data_part(self, value: object, *, beside: Sequence[object] = ()) -> dict[str, Any]:
        """Return a part for a JSON value that fits in a message `beside` the other parts."""
        data = json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
        if len(data) > BLOB_BYTES_MAX:
            why = f"the data exceeds {BLOB_BYTES_MAX >> 20} MiB as JSON"
            raise UsageError(why, hint="split it into several tasks")
        if len(data) <= DATA_INLINE_BYTES_MAX and (not beside or fits_inline([value, *beside])):
            return {"data": value}
        return await self.with_retries(partial(self.store, "data", data))

    async def text_of(self, task: Mapping[str, Any]) -> str:
        parts = [part for part in parts_of(task) if kind_of(part) == "text"]
        if all("text" in part for part in parts):
            return str((task.get("question") or task)["text"])
        return b"\n".join([await self.download(task["id"], part) for part in parts]).decode(
            errors="replace"
        )

    async def json_of(self, task: Mapping[str, Any]) -> str:
        values = [part["data"] for part in await self.loaded_parts(task) if "data" in part]
        return "\n".join(json.dumps(value, ensure_ascii=False) for value in values)

    async def loaded_parts(self, task: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Return the parts of a task's result, with large text and data downloaded."""
        parts = [dict(part) for part in parts_of(task)]
        for part in parts:
            kind = kind_of(part)
            if kind in {"text", "data"} and "url" in part:
                text = (await self.download(task["id"], part)).decode(errors="replace")
                del part["url"]
                try:
                    part[kind] = text if kind == "text" else json.loads(text)
                except (ValueError, RecursionError) as malformed:
                    raise InvalidResult(task, "a data part is not valid JSON") from malformed
        return parts

    async def with_retries[ResultT](
        self, act: Callable[[], Coroutine[Any, Any, ResultT]], *, end_s: float = math.inf
    ) -> ResultT:
        """Call `act`, and retry while the node is unreachable, for up to this client's timeout.

        There is no retry after the monotonic time `end_s`, or if the address has never responded.
        """
        # `missed_s` is the start of the current outage. It stays at -inf for a node that has never
        # responded, so a wrong address fails immediately.
        missed_s = -math.inf
        while True:
            try:
                return await act()
            except NoNode:
                now_s = time.monotonic()
                if self._answered_s > missed_s:
                    missed_s = now_s
                if now_s - missed_s > self._timeout_s or now_s >= end_s:
                    raise
            await self.waits.sleep(AGAIN_S)

    async def open(
        self, operation: Operation[..., Any], passed: Mapping[str, Any]
    ) -> NodeConnection:
        """Send a request, and return the connection on which its result can be read.

        Raises:
            NoNode: no node answers.
            ControlError: the node refused the request.
        """
        # `wait_s` is the time that the node itself may wait before it answers.
        timeout_s = operation.timeout_s + passed.get("wait_s", 0.0)
        sent = operation.without_defaults(passed)
        body = sent.pop("body") if operation.is_upload else None
        request = self._request(operation, sent, body)
        end_s = time.monotonic() + timeout_s
        while True:
            connection = self._reusable() or await self._connection()
            connection.timeout_s = timeout_s
            try:
                with self._place.failures(timeout_s):
                    status = await connection.ask(request, body)
                # A proxy's response shows that the address is right, but not that the node runs.
                is_streaming = status == HTTPStatus.OK and operation.is_stream
                if is_streaming or self._answered_s == -math.inf:
                    self._answered_s = time.monotonic()
                if status == HTTPStatus.OK:
                    return connection
                refusal = await self._read_all(connection)
            except BaseException:
                connection.close()
                raise
            self.keep(connection)
            if status != HTTPStatus.TOO_MANY_REQUESTS or time.monotonic() > end_s:
                raise self._explained(_refusal(status, refusal), operation, sent)
            await self.waits.sleep(AGAIN_S)

    def _request(
        self, operation: Operation[..., Any], sent: Mapping[str, Any], body: RawBody | None
    ) -> bytes:
        """Return the HTTP request for a call, without its raw `body`."""
        target = self._place.path + operation.name
        headers = [*self._headers, *_trace_headers()]
        data = b""
        if body is None:
            try:
                data = _ENCODER.encode(sent).encode()
            except RecursionError:
                why = f"the arguments of {operation.name} are nested too deeply"
                hint = "keep the data within 32 levels, or send it as text or as a file"
                raise BadRequest(why, hint=hint) from None
            headers.append((b"content-type", b"application/json"))
        else:
            from urllib.parse import urlencode

            target += f"?{urlencode(sent, errors='replace')}"
            headers += (b"content-type", OCTETS.encode()), (b"expect", b"100-continue")
        size_bytes = len(data) if body is None else body.size_bytes
        if size_bytes is None:
            headers.append((b"transfer-encoding", b"chunked"))
        else:
            headers.append((b"content-length", b"%d" % size_bytes))
        return write_head(f"POST {target} HTTP/1.1".encode(), headers) + data

    def _explained(
        self, refusal: ControlError, operation: Operation[..., Any], sent: Mapping[str, Any]
    ) -> ControlError:
        """Return `refusal`, adding an upgrade hint if the node is too old for the request."""
        # Released nodes send no error code for this, so these strings are part of the protocol.
        unknown = {f"{operation.name} takes no {name!r}" for name in sent}
        unknown.add(f"no such operation: {operation.name}")
        if str(refusal) not in unknown:
            return refusal
        hint = f"upgrade the node; {run_on('its machine')} {RESTART}"
        if isinstance(self._place, LocalNode):  # the client may be installed separately
            hint = f"upgrade the node if you have not yet, then run: {RESTART}"
        return type(refusal)(f"{OLDER_NODE}: {refusal}", hint=hint)

    async def read(self, connection: NodeConnection) -> bytes:
        """Return the next chunk of a response, or b"" at its end."""
        with self._place.failures(connection.timeout_s):
            return await connection.read()

    async def _read_all(self, connection: NodeConnection) -> bytes:
        parts = []
        while part := await self.read(connection):
            parts.append(part)
        return b"".join(parts)

    async def _connection(self) -> NodeConnection:
        """Open a connection, or reuse one that became idle while waiting to connect.

        Connections are opened one at a time, because the node limits its time on handshakes.
        """
        async with self.waits.connecting:
            if reusable := self._reusable():
                return reusable
            with self._place.failures(CONNECT_S):
                connected = await self.waits.run(self._place.connect)
        return self._place.connection(connected, self.waits)

    def _reusable(self) -> NodeConnection | None:
        """Return a pooled connection that is still open, or None."""
        with suppress(IndexError):  # another thread took the last one
            while self._idle:
                kept = self._idle.pop()
                # An idle connection is readable if the node closed it or sent unsolicited data.
                if not kept.is_inherited and not kept.is_readable:
                    return kept
                kept.close()
        return None

    def keep(self, connection: NodeConnection) -> None:
        """Return a connection to the pool, or close it if its response is not fully read."""
        if connection.is_free:
            self._idle.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        for release in list(self.on_close):
            release()
        while self._idle:
            self._idle.pop().close()


class _Slices:
    """The chunks of `data`. Each iteration begins at its start, so a request can be repeated."""

    def __init__(self, data: bytes) -> None:
        self._stream = io.BytesIO(data)

    def __aiter__(self) -> Self:
        self._stream.seek(0)
        return self

    async def __anext__(self) -> bytes:
        if chunk := self._stream.read(CHUNK_BYTES):
            return chunk
        raise StopAsyncIteration


def run_blocking[ResultT](coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
    """Run a coroutine that never suspends, without an event loop, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return cast(ResultT, ended.value)
    raise AssertionError("a coroutine of the blocking client tried to suspend")


@contextmanager
def expecting_a_node() -> Iterator[None]:
    """Convert response parsing errors to NoNode, since the server may not be a node at all."""
    try:
        yield
    except _MALFORMED as failure:
        why = (
            "received a malformed response: the server is not a node, or runs an incompatible "
            "release"
        )
        raise NoNode(why, hint="akshi-node doctor") from failure


def _refusal(status: int, body: bytes) -> ControlError:
    """Build the exception for an error response, using `NodeBug` if it is not a known error."""
    kind = BY_STATUS.get(status)
    try:
        answer = json.loads(body)
        message, hint = str(answer["error"]), str(answer["hint"])
    except _MALFORMED:
        if status == HTTPStatus.UNAUTHORIZED:
            return BadToken("the node did not accept the token", hint="akshi-node client list")
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            return BodyTooLarge()
        return (
            NoNode(f"a proxy returned http {status}")
            if status in _PROXY_ERRORS
            else NodeBug(status)
        )
    if answer.get("code") == FileNotAvailable.code:
        kind = FileNotAvailable
    if answer.get("code") == POSITION_LOST:
        kind = PositionLost
    if answer.get("code") == RECORD_CONFLICT:
        return RecordConflict(message, hint=hint, **{key: answer[key] for key in CONFLICT_KEYS})
    return NodeBug(status) if kind is None else kind(message, hint=hint)


def _trace_headers() -> list[tuple[bytes, bytes]]:
    """Return a `traceparent` header if the calling program has an active OpenTelemetry span."""
    api = sys.modules.get("opentelemetry.trace")
    if api is None:
        return []
    span = api.get_current_span().get_span_context()
    if not span.is_valid:
        return []
    text = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    return [(b"traceparent", text.encode())]


def check_operation(operation: object) -> None:
    """Raise TypeError unless `operation` is one. Its name is the usual mistake."""
    if not isinstance(operation, Operation):
        raise TypeError(
            f"expected an operation, not {operation!r:.80}; import it from its feature, as in "
            "`from akshi_mesh.features.node import operations`, and pass `operations.status`"
        )
