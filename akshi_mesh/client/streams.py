"""Read a streaming operation's events, and resume after a broken connection."""

import json
from collections import deque
from collections.abc import AsyncIterator
from typing import Any

from akshi_mesh.api.connection import NodeConnection, NoNode
from akshi_mesh.api.encoding import decode
from akshi_mesh.api.notices import NOTICES
from akshi_mesh.api.operation import Event, Operation
from akshi_mesh.client.requests import RequestSender, expecting_a_node


class EventStream[EventT: Event]:
    """An async iterator of events that resumes after the last event if the connection breaks.

    A stream that modifies state is never requested twice, and raises NoNode instead. Cancelling a
    wait does not lose events.
    """

    def __init__(
        self,
        requests: RequestSender,
        operation: Operation[..., Any],
        passed: dict[str, Any],
    ) -> None:
        self._requests = requests
        self._operation = operation
        self._passed = passed
        self._answer: NodeConnection | None = None
        self._lines: deque[bytes] = deque()
        self._rest = b""

    def __aiter__(self) -> AsyncIterator[EventT]:
        return self

    async def __anext__(self) -> EventT:
        if self._operation.changes:
            line = await self._line()
        else:
            line = await self._requests.with_retries(self._line)
        if line is None:
            raise StopAsyncIteration
        with expecting_a_node():
            data = json.loads(line)
            event: EventT = decode(data, self._operation.result)
        if NOTICES in data:  # only the batches of journals and records have notices
            self._requests.notices.update("read", self._passed["journal"], data[NOTICES])
        self._passed["after"] = event.cursor
        return event

    async def _line(self) -> bytes | None:
        """Return the next line of the response, or None at its end."""
        while not self._lines:
            if self._answer is None:
                self._rest = b""
                self._answer = await self._requests.open(self._operation, self._passed)
            try:
                data = await self._requests.read(self._answer)
            except NoNode:
                self.close()
                raise
            if not data:
                self.close()
                return None
            *lines, self._rest = (self._rest + data).split(b"\n")
            self._lines += filter(None, lines)  # Empty lines are keepalives.
        return self._lines.popleft()

    def close(self) -> None:
        """Close the connection of the stream."""
        if self._answer is not None:
            self._answer.close()
            self._answer = None
