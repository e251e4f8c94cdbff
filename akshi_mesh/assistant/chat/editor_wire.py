"""Newline-delimited JSON-RPC with an editor. Sending is thread-safe."""

import itertools
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, BinaryIO, Final

Json = dict[str, Any]

LINE_BYTES_MAX: Final = 64 << 20  # fits a 32 MiB file in base64
POLL_S: Final = 0.5  # how often to check that a pending request is still needed
PARSE_ERROR: Final = -32700
INVALID_REQUEST: Final = -32600
NO_METHOD: Final = -32601
INVALID_PARAMS: Final = -32602
FAILED: Final = -32603


class EditorWire:
    """A bidirectional JSON-RPC connection to an editor."""

    def __init__(self, reading: BinaryIO, writing: BinaryIO) -> None:
        self._reading = reading
        self._writing = writing
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._asked: dict[int, Future[object]] = {}

    def calls(self) -> Iterator[Json]:
        """Yield the editor's requests and notifications until EOF.

        Each has a string `method` and a dict `params`. Responses and malformed lines are handled
        here.
        """
        while line := self._reading.readline(LINE_BYTES_MAX):
            if len(line) == LINE_BYTES_MAX and not line.endswith(b"\n"):
                while line and not line.endswith(b"\n"):
                    line = self._reading.readline(LINE_BYTES_MAX)
                self.refuse(None, INVALID_REQUEST, "the message is too long: attach fewer files")
            elif line.strip() and (call := self._call_in(line)) is not None:
                yield call

    def _call_in(self, line: bytes) -> Json | None:
        try:
            message = json.loads(line)
        except ValueError, RecursionError:
            self.refuse(None, PARSE_ERROR, "the line is not JSON")
            return None
        match message:
            case {"method": str()} if isinstance(params := message.get("params") or {}, dict):
                return {**message, "params": params}
            case {"id": int(number)} if "method" not in message:
                if (asked := self._asked.pop(number, None)) is not None:
                    asked.set_result(message.get("result"))
            case _:
                id = message.get("id") if isinstance(message, dict) else None
                self.refuse(
                    id, INVALID_REQUEST, "expected a request with a method and named params"
                )
        return None

    def send(self, **message: object) -> None:
        """Send a JSON-RPC message to the editor. It is dropped if the editor has disconnected."""
        line = json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n"
        with self._lock, suppress(BrokenPipeError):
            self._writing.write(line)
            self._writing.flush()

    def refuse(self, id: object, code: int, why: str) -> None:
        self.send(id=id, error={"code": code, "message": why})

    def ask(self, method: str, params: Json, *, is_wanted: Callable[[], bool]) -> object:
        """Send a JSON-RPC request to the editor, and wait for its result.

        Return None if the editor responds with an error. If `is_wanted()` becomes false during the
        wait, cancel the request and return None.
        """
        number = next(self._numbers)
        answer = self._asked[number] = Future()
        self.send(id=number, method=method, params=params)
        while not wait([answer], timeout=POLL_S).done:
            if not is_wanted():
                self._asked.pop(number, None)
                self.send(method="$/cancel_request", params={"requestId": number})
                return None
        return answer.result()
