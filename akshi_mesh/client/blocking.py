"""The blocking client, which runs the async client's coroutines without an event loop.

The methods that only wait for a coroutine are in `generated.py`.
"""

from __future__ import annotations  # so that `inspect.signature` works for users

import math
from collections.abc import AsyncIterator, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Self, Unpack, cast, overload

from akshi_mesh.api.connection import Blocking, LocalNode, NoNode, Place
from akshi_mesh.api.operation import Event, Operation
from akshi_mesh.client.asynchronous import AsyncClient
from akshi_mesh.client.batch.api import MapOptions, MapResult
from akshi_mesh.client.files import Files
from akshi_mesh.client.generated import GeneratedClientMixin
from akshi_mesh.client.handles import TaskHandle
from akshi_mesh.client.journals import JournalMixin
from akshi_mesh.client.requests import RequestSender, check_operation, run_blocking
from akshi_mesh.client.streams import EventStream
from akshi_mesh.client.tasks import (
    OnQuestion,
    RequestOptions,
    StreamOptions,
    TaskProgress,
    TaskSession,
)

if TYPE_CHECKING:
    from akshi_mesh.client.records import Records
    from akshi_mesh.process.home import Home  # it cannot be imported on Windows


class _Twin(AsyncClient):
    """An async client that shares the connections of a blocking one, and so never suspends."""

    def __init__(self, requests: RequestSender) -> None:
        self._requests = requests


class Client(GeneratedClientMixin, JournalMixin):
    """A blocking client. It reuses its connections, and is safe across threads and forks."""

    def __init__(self, place: Path | Place, *, token: str, patience_s: float = 0.0) -> None:
        """Create a client for the node at `place`, such as the path of its socket."""
        found = LocalNode(place) if isinstance(place, Path) else place
        self._requests = RequestSender(found, token, Blocking(), patience_s)
        self._twin = _Twin(self._requests)

    @classmethod
    def at(cls, home: Home) -> Self:
        """Return a client for the node in `home`.

        Raises:
            NoNode: The home has no API token, so no node has ever run there.
        """
        return cls(home.socket_path, token=token_of(home))

    def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `operation` and return its result. A streaming operation returns an iterator.

        Raises:
            NoNode: The node is not running or did not respond in time.
            ControlError: The node rejected the call.
        """
        check_operation(operation)
        passed = operation.bind(*args, **kwargs)
        if operation.is_stream:
            return cast(ResultT, blocking_events(EventStream(self._requests, operation, passed)))
        return cast(ResultT, run_blocking(self._requests.call(operation, passed)))

    @overload
    def records(self, journal: str, cls: None = None) -> Records[dict[str, Any]]: ...

    @overload
    def records[ValueT = Any](
        self, journal: str, cls: type[ValueT], *, store_validated: bool | None = None
    ) -> Records[ValueT]: ...

    def records(
        self, journal: str, cls: type[Any] | None = None, *, store_validated: bool | None = None
    ) -> Records[Any]:
        """Return the records of a journal. See `AsyncClient.records`."""
        from akshi_mesh.client.records import AsyncRecords, Records

        return Records(AsyncRecords(self._requests, journal, cls, store_validated=store_validated))

    def send(
        self, agent: str, message: object = "", **options: Unpack[RequestOptions]
    ) -> TaskHandle:
        """Store a task on the node, and return its handle. See `AsyncClient.send`."""
        return TaskHandle(run_blocking(self._twin.send(agent, message, **options)))

    def task(self, task_id: str) -> TaskHandle:
        """Return the handle of an earlier task. See `AsyncClient.task`."""
        return TaskHandle(self._twin.task(task_id))

    @overload
    def stream(
        self,
        agent: str,
        text: object,
        *,
        progress: Literal[False] = False,
        **options: Unpack[StreamOptions],
    ) -> Iterator[str]: ...

    @overload
    def stream(
        self, agent: str, text: object, *, progress: bool, **options: Unpack[StreamOptions]
    ) -> Iterator[str | TaskProgress]: ...

    def stream(
        self,
        agent: str,
        text: object,
        *,
        message_id: str | None = None,
        context_id: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        on_question: OnQuestion | None = None,
        files: Files = (),
        expires_s: float | None = None,
        progress: bool = False,
    ) -> Iterator[str | TaskProgress]:
        """Send a task to an agent and yield its output as it arrives. See `AsyncClient.stream`."""
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        session = TaskSession(self._requests, math.inf, on_question)
        pieces = session.stream(agent, text, files, progress=progress, **about, expires_s=expires_s)
        with suppress(StopAsyncIteration):
            while True:
                yield run_blocking(next_of(pieces))

    def map(
        self,
        agent: str,
        inputs: Iterable[object],
        *,
        state: Path | str,
        returns: object = None,
        **options: Unpack[MapOptions],
    ) -> Generator[MapResult]:
        """Send a task for each input, and yield the results in order. See `AsyncClient.map`."""
        from akshi_mesh.client.batch.runner import BatchRunner

        results = BatchRunner(self._requests, agent, inputs, Path(state), returns, **options).run()
        try:
            with suppress(StopAsyncIteration):
                while True:
                    yield run_blocking(next_of(results))
        finally:
            run_blocking(results.aclose())

    def close(self) -> None:
        """Close the pooled connections, and unlock the batches whose loops have been left."""
        self._requests.close()


async def next_of[ResultT](items: AsyncIterator[ResultT]) -> ResultT:
    return await anext(items)


def blocking_events[EventT: Event](events: EventStream[EventT]) -> Iterator[EventT]:
    try:
        while True:
            try:
                event = run_blocking(events.__anext__())
            except StopAsyncIteration:
                return
            yield event
    finally:
        events.close()


def token_of(home: Home) -> str:
    try:
        return home.token_path.read_text(encoding="ascii").strip()
    except (OSError, UnicodeDecodeError) as failure:
        raise NoNode(f"no node is running at {home.path}") from failure
