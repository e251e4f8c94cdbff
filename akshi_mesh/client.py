"""Control a node from Python: send tasks to agents, use journals and call any API operation.

    async with akshi_mesh.client.connect() as node:  # with trio or asyncio
        answer = await node.ask("self/reader", "hello")

    with akshi_mesh.client.connect() as node:  # without an event loop
        answer = node.ask("self/reader", "hello")
        for text in node.stream("self/reader", "and then?", context_id="story", on_question=input):
            print(text, end="")

`connect()` finds the current user's local node. `connect(URL, token=TOKEN)` connects to a remote
node's `[clients]` listener, with a token from `akshi-node client add`.

Operations are the typed functions in each feature's `operations.py`:

    from akshi_mesh.features.journal import operations as journal

    page = await node.call(journal.search, "notes", "train")

Both clients run the same coroutines. `AsyncClient` suspends the task while it waits, and `Client`
blocks the thread.
"""

import json
import math
import os
import sys
import time
from collections import deque
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Iterable,
    Iterator,
    Mapping,
)
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Generic,
    ParamSpec,
    Self,
    TypedDict,
    TypeVar,
    Unpack,
    cast,
    overload,
)

from akshi_mesh.api.connection import (
    Blocking,
    LocalNode,
    NodeConnection,
    NoNode,
    Place,
    RemoteNode,
    Suspending,
)
from akshi_mesh.api.encoding import decode
from akshi_mesh.api.errors import ControlError
from akshi_mesh.api.operation import BRIEF_WAIT_S, Event, Operation
from akshi_mesh.batch.api import BatchStopped, MapOptions, MapProgress, MapResult
from akshi_mesh.client_journals import AsyncJournalMixin, EntryStream, JournalMixin
from akshi_mesh.client_requests import RequestSender, expecting_a_node
from akshi_mesh.errors import CommandFailed, UsageError
from identity.blobs import BLOB_BYTES_MAX, fits_inline, kind_of
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from akshi_mesh.process.home import Home  # it cannot be imported on Windows

__all__ = (
    "AsyncClient",
    "BatchStopped",
    "Client",
    "ControlError",
    "EntryStream",
    "EventStream",
    "InputRequired",
    "InvalidInput",
    "InvalidResult",
    "MapOptions",
    "MapProgress",
    "MapResult",
    "NoNode",
    "NodeBug",
    "NotCompleted",
    "RequestOptions",
    "connect",
    "parts_of",
)

P = ParamSpec("P")
ResultT = TypeVar("ResultT")
EventT = TypeVar("EventT", bound=Event)
# Receives an agent's question and returns the reply. With `AsyncClient`, it can be async.
OnQuestion = Callable[[str], str | Awaitable[str]]
Task = dict[str, Any]  # a `TaskInfo`

TOKEN_VARIABLE: Final = "AKSHI_CLIENT_TOKEN"  # noqa: S105 - its name, not the token
WAIT_S: Final = 20.0  # duration of one long-poll request
AGAIN_S: Final = 0.5  # delay between reconnection attempts
PATIENCE_S: Final = 60.0  # a node starts in seconds, and a machine in less than a minute
DATA_INLINE_BYTES_MAX: Final = 48 << 10  # leaves room in the envelope for text and metadata


class NodeBug(ControlError):
    """The node hit an internal error. The traceback is in its log."""

    exit_code = 1

    def __init__(self, status: int) -> None:
        super().__init__(f"internal error of the node (http {status}); the traceback is in its log")


class NotCompleted(CommandFailed):
    """The task did not complete successfully. The `task` attribute is its `TaskInfo`."""

    def __init__(self, task: Mapping[str, Any]) -> None:
        state = task["state"].removeprefix("TASK_STATE_").lower().replace("_", " ")
        why = task["why"] or task["text"] or "no reason given"
        super().__init__(f"task {task['id']} {state}: {why}", hint=task["hint"])
        self.task = task


class InputRequired(NotCompleted):
    """The agent asked `question`. Call `reply(task["id"], text, question_id=question_id)`."""

    def __init__(self, task: Mapping[str, Any], question: str) -> None:
        super().__init__({**task, "why": f"it asks {question[:200]!r}"})
        self.task = task
        self.question = question
        self.question_id: str | None = (task.get("question") or {}).get("id")


class InvalidInput(NotCompleted):
    """The agent refused the task's input. The message names each field and its expected type."""


class InvalidResult(CommandFailed):
    """The task completed, but not with the JSON that was expected. `task` is its `TaskInfo`."""

    def __init__(self, task: Mapping[str, Any], why: str) -> None:
        hint = f"akshi-node task get {task['id']}"
        super().__init__(f"task {task['id']} returned an unexpected result: {why}", hint=hint)
        self.task = task


class RequestOptions(TypedDict, total=False):
    """The keyword arguments that `request` shares with `ask`."""

    message_id: str | None
    wait_s: float
    context_id: str | None
    metadata: Mapping[str, Any] | None
    on_question: OnQuestion | None
    at_least_once: bool


def connect(
    url: str | None = None,
    *,
    token: str | None = None,
    home: Path | str | None = None,
    patience_s: float = PATIENCE_S,
) -> "Connecting":
    """Connect to a node. Use `with` to get a `Client`, or `async with` to get an `AsyncClient`.

    Args:
        url: The address of a remote node, such as ``https://node.example.com:3211``. Defaults to
            the node on this machine.
        token: A token from `akshi-node client add`, used with `url`. Defaults to the
            AKSHI_CLIENT_TOKEN environment variable.
        home: The home directory of a local node. The default is the same as for `akshi-node`.
        patience_s: How long `ask` and streams keep retrying after the connection is lost.

    Raises:
        NoNode: No node has ever run in this home.
        UsageError: `url` is malformed or would send the token unencrypted, or there is no token.
    """
    if url is None:
        if sys.platform == "win32":
            why = (
                "nodes do not run natively on Windows; pass the URL of a node on another "
                "machine or in WSL"
            )
            raise UsageError(why)
        from akshi_mesh.process.home import Home

        found = Home.find(None if home is None else Path(home), os.environ)
        return Connecting(LocalNode(found.socket_path), _token_of(found), patience_s)
    token = token or os.environ.get(TOKEN_VARIABLE)
    if not token:
        raise UsageError(
            "no token was given for the remote node",
            hint="akshi-node client add NAME --allow a2a:AGENT",
        )
    if not token.strip().isprintable():
        raise UsageError("the token has a line break in it", hint="copy the token again")
    return Connecting(RemoteNode(url), token.strip(), patience_s)


class Client(JournalMixin):
    """A blocking client. It is thread-safe and reuses its connections."""

    def __init__(self, place: "Path | Place", *, token: str, patience_s: float = 0.0) -> None:
        """Create a client for the node at `place`, such as the path of its socket."""
        found = LocalNode(place) if isinstance(place, Path) else place
        self._requests = _Requests(found, token, Blocking(), patience_s)

    @classmethod
    def at(cls, home: "Home") -> Self:
        """Return a client for the node in `home`.

        Raises:
            NoNode: The home has no API token, so no node has ever run there.
        """
        return cls(home.socket_path, token=_token_of(home))

    def call(
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `operation` and return its result. A streaming operation returns an iterator.

        Raises:
            NoNode: The node is not running or did not respond in time.
            ControlError: The node rejected the call.
        """
        passed = operation.bind(*args, **kwargs)
        if operation.is_stream:
            return cast(ResultT, _items(EventStream(self._requests, operation, passed)))
        return cast(ResultT, _run(self._requests.call(operation, passed)))

    def ask(
        self,
        agent: str,
        text: str,
        *,
        message_id: str | None = None,
        wait_s: float = math.inf,
        context_id: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        on_question: OnQuestion | None = None,
        at_least_once: bool = False,
    ) -> str:
        """Send a task to an agent and return the result as text. See `AsyncClient.ask`."""
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        more = {**about, "at_least_once": at_least_once}
        return _run(_TaskSession(self._requests, wait_s, on_question).ask(agent, text, more))

    def reply(
        self,
        task_id: str,
        text: str,
        *,
        wait_s: float = math.inf,
        on_question: OnQuestion | None = None,
        question_id: str | None = None,
    ) -> str:
        """Reply to an agent's question and return the task's result. See `AsyncClient.reply`."""
        session = _TaskSession(self._requests, wait_s, on_question)
        return _run(session.reply(task_id, text, question_id))

    @overload
    def request(
        self, agent: str, data: object, *, returns: type[ResultT], **options: Unpack[RequestOptions]
    ) -> ResultT: ...

    @overload
    def request(
        self, agent: str, data: object, *, returns: object = None, **options: Unpack[RequestOptions]
    ) -> Any: ...

    def request(
        self, agent: str, data: object, *, returns: object = None, **options: Unpack[RequestOptions]
    ) -> Any:
        """Send JSON to an agent and return its JSON result. See `AsyncClient.request`."""
        return _run(_request(self._requests, agent, data, returns, options))

    def stream(
        self,
        agent: str,
        text: str,
        *,
        message_id: str | None = None,
        context_id: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        on_question: OnQuestion | None = None,
    ) -> Iterator[str]:
        """Send a task to an agent and yield its output as it arrives. See `AsyncClient.stream`."""
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        pieces = _TaskSession(self._requests, math.inf, on_question).stream(agent, text, about)
        with suppress(StopAsyncIteration):
            while True:
                yield _run(_next_of(pieces))

    def map(
        self,
        agent: str,
        inputs: Iterable[object],
        *,
        state: Path | str,
        **options: Unpack[MapOptions],
    ) -> Generator[MapResult, None, None]:
        """Send a task for each input, and yield the results in order. See `AsyncClient.map`."""
        from akshi_mesh.batch.runner import BatchRunner

        results = BatchRunner(self._requests, agent, inputs, Path(state), **options).run()
        try:
            with suppress(StopAsyncIteration):
                while True:
                    yield _run(_next_of(results))
        finally:
            _run(results.aclose())

    def upload(self, content: bytes | str) -> dict[str, Any]:
        """Upload content and return a message part for it. See `AsyncClient.upload`."""
        return _run(self._requests.upload(content))

    def download(self, task_id: str, part: Mapping[str, Any]) -> bytes:
        """Download one part of a task's result. See `AsyncClient.download`."""
        return _run(self._requests.download(task_id, part))

    def text_of(self, task: Mapping[str, Any]) -> str:
        """Return the full text of a task's result, even if it is too long for `task["text"]`."""
        return _run(self._requests.text_of(task))

    def data_part(self, value: object) -> dict[str, Any]:
        """Return a message part for a plain JSON value, and upload the value if it is large."""
        return _run(self._requests.data_part(value))

    def json_of(self, task: Mapping[str, Any]) -> str:
        """Return the data parts of a task's result, each as one line of JSON."""
        return _run(self._requests.json_of(task))

    def close(self) -> None:
        """Close the pooled connections."""
        self._requests.close()


class AsyncClient(AsyncJournalMixin):
    """An async client for trio and asyncio. Any number of tasks can use it concurrently."""

    def __init__(self, place: "Place", *, token: str, patience_s: float) -> None:
        self._requests = _Requests(place, token, Suspending(), patience_s)

    async def call(
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `operation` on the node and return its result.

        Raises:
            NoNode: The node is not running or did not respond in time.
            ControlError: The node rejected the call.
        """
        assert not operation.is_stream, f"{operation.name} is a stream: use `events`"
        found: ResultT = await self._requests.call(operation, operation.bind(*args, **kwargs))
        return found

    def events(
        self, operation: Operation[P, Iterator[EventT]], /, *args: P.args, **kwargs: P.kwargs
    ) -> "EventStream[EventT]":
        """Return an async iterator over a streaming operation, such as `approvals.watch`."""
        return EventStream(self._requests, operation, operation.bind(*args, **kwargs))

    async def ask(
        self,
        agent: str,
        text: str,
        *,
        message_id: str | None = None,
        wait_s: float = math.inf,
        context_id: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        on_question: OnQuestion | None = None,
        at_least_once: bool = False,
    ) -> str:
        """Send a task to an agent and return the result as text.

        The task is delivered exactly once, even if the connection breaks or the node restarts.
        Cancelling this call does not cancel the task. If the result has data and no text part,
        each data part becomes one line of JSON.

        Args:
            agent: The target, such as ``self/reader``, or ``bob/reader`` on another node.
            text: The message to send.
            message_id: An idempotency key. The same id and text return the same task's result.
            wait_s: How long to wait for the result.
            context_id: Tasks that you send with the same id form a conversation.
            metadata: Extra data that the agent receives with the text.
            at_least_once: Reassign a pool task if its member is lost. The task may then run twice.
            on_question: A function such as `input` that replies to the agent's questions.

        Raises:
            InputRequired: The agent asked a question, and `on_question` was not given.
            NotCompleted: The task failed, or was rejected or cancelled.
            TimeoutError: The task did not finish within `wait_s`.
            NoNode: The node could not be reached.
            ControlError: The node did not accept the task.
        """
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        more = {**about, "at_least_once": at_least_once}
        return await _TaskSession(self._requests, wait_s, on_question).ask(agent, text, more)

    async def reply(
        self,
        task_id: str,
        text: str,
        *,
        wait_s: float = math.inf,
        on_question: OnQuestion | None = None,
        question_id: str | None = None,
    ) -> str:
        """Reply to an agent's question exactly once, then wait for the result as `ask` does.

        With `question_id`, from `InputRequired`, the reply is refused unless that question is open.
        """
        session = _TaskSession(self._requests, wait_s, on_question)
        return await session.reply(task_id, text, question_id)

    @overload
    async def request(
        self, agent: str, data: object, *, returns: type[ResultT], **options: Unpack[RequestOptions]
    ) -> ResultT: ...

    @overload
    async def request(
        self, agent: str, data: object, *, returns: object = None, **options: Unpack[RequestOptions]
    ) -> Any: ...

    async def request(
        self, agent: str, data: object, *, returns: object = None, **options: Unpack[RequestOptions]
    ) -> Any:
        """Send up to 32 MiB of JSON to an agent and return its JSON result.

        The result is the answer's first data part, or else its text as JSON. Delivery, `options`
        and the other errors are as for `ask`.

        Args:
            agent: The target, such as ``acme/sales``.
            data: Plain values, dataclasses, pydantic models, dates, decimals or enums.
            returns: The type of the result, such as a dataclass or ``list[Total]``. Unknown keys
                are ignored. By default, the result has plain values, with dates as ISO text.

        Raises:
            InvalidInput: The agent refused `data`.
            InvalidResult: The result is not JSON, or does not match `returns`.
            TypeError: `data` or `returns` has an unsupported type. Nothing was sent.
        """
        return await _request(self._requests, agent, data, returns, options)

    def stream(
        self,
        agent: str,
        text: str,
        *,
        message_id: str | None = None,
        context_id: str | None = None,
        metadata: Mapping[str, Any] | None = None,
        on_question: OnQuestion | None = None,
    ) -> AsyncIterator[str]:
        """Send a task as `ask` does, and yield the agent's output as it arrives.

        Any intermediate output comes first, followed by the result.
        """
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        return _TaskSession(self._requests, math.inf, on_question).stream(agent, text, about)

    def map(
        self,
        agent: str,
        inputs: Iterable[object],
        *,
        state: Path | str,
        **options: Unpack[MapOptions],
    ) -> AsyncGenerator[MapResult, None]:
        """Send a task for each input, and yield the results in order, including failures.

        The batch advances only while you iterate. Repeat the call to resume it: every result is
        yielded again, and no input runs twice. If you leave the loop early, close the generator to
        unlock `state`. The open tasks continue.

        Args:
            agent: The target, such as ``@gpu/clerk``.
            inputs: A string is sent as text, and other values as in `request`.
            state: The file that records the batch. All inputs are copied to it first.

        Raises:
            BatchStopped: Twenty inputs failed in a row.
            UsageError: An input cannot be sent, or `state` belongs to a different batch.
            Refused: The batch is already running.
        """
        from akshi_mesh.batch.runner import BatchRunner

        return BatchRunner(self._requests, agent, inputs, Path(state), **options).run()

    async def upload(self, content: bytes | str) -> dict[str, Any]:
        """Upload up to 32 MiB of bytes or text, and return a part for `task.send(parts=...)`.

        The node keeps an upload for 10 minutes, or for as long as a task refers to it.
        """
        return await self._requests.upload(content)

    async def download(self, task_id: str, part: Mapping[str, Any]) -> bytes:
        """Download one of the parts from `parts_of(task)`. Structured data is returned as JSON.

        Raises:
            CommandFailed: The content does not match the hash that the agent's node signed.
            ControlError: The node does not have the content.
        """
        return await self._requests.download(task_id, part)

    def close(self) -> None:
        """Close the pooled connections."""
        self._requests.close()


class Connecting:
    """A context manager that creates a `Client` or `AsyncClient`, and closes it on exit."""

    def __init__(self, place: "Place", token: str, patience_s: float) -> None:
        self._client = partial(Client, place, token=token, patience_s=patience_s)
        self._async_client = partial(AsyncClient, place, token=token, patience_s=patience_s)
        self._entered: list[Client | AsyncClient] = []

    def __enter__(self) -> Client:
        client = self._client()
        self._entered.append(client)
        return client

    def __exit__(self, *_: object) -> None:
        self._entered.pop().close()

    async def __aenter__(self) -> AsyncClient:
        client = self._async_client()
        self._entered.append(client)
        return client

    async def __aexit__(self, *_: object) -> None:
        self._entered.pop().close()


class EventStream(Generic[EventT]):
    """An async iterator of events that resumes after the last event if the connection breaks.

    A stream that modifies state is never requested twice, and raises NoNode instead. Cancelling a
    wait does not lose events.
    """

    def __init__(
        self,
        requests: "_Requests",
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
            event: EventT = decode(json.loads(line), self._operation.result)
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


class _Requests(RequestSender):
    """Adds the requests that depend on this module's public errors, limits and functions."""

    retry_s = AGAIN_S
    unknown_error = NodeBug

    async def data_part(self, value: object) -> dict[str, Any]:
        data = json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()
        if len(data) > BLOB_BYTES_MAX:
            why = f"the data exceeds {BLOB_BYTES_MAX >> 20} MiB as JSON"
            raise UsageError(why, hint="split it into several tasks")
        if len(data) <= DATA_INLINE_BYTES_MAX:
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


class _TaskSession:
    """Follows one task from submission to result. Message ids make every request idempotent."""

    def __init__(self, requests: _Requests, wait_s: float, on_question: OnQuestion | None) -> None:
        from akshi_mesh.features.task import operations

        self._operations = operations
        self._requests = requests
        self._wait_s = wait_s
        self._end_s = time.monotonic() + wait_s
        self._on_question = on_question

    async def ask(self, agent: str, text: str, about: Mapping[str, Any]) -> str:
        return await self._answer(await self._send(agent, text, about, self._left_s(BRIEF_WAIT_S)))

    async def reply(self, task_id: str, text: str, question_id: str | None) -> str:
        return await self._answer(await self._reply(task_id, text, question_id))

    async def stream(self, agent: str, text: str, about: Mapping[str, Any]) -> AsyncIterator[str]:
        task = await self._send(agent, text, about, 0.0)
        shown = ""
        while not task["final"]:
            task = await self._wait(task, shown=len(shown))
            if piece := task.pop("piece"):
                shown += piece
                yield piece
            task = await self._replied(task)
        if rest := self._operations.rest_of(await self._answer(task), shown=shown):
            yield rest

    async def send_data(self, agent: str, value: object, about: Mapping[str, Any]) -> Task:
        part = await self._requests.data_part(value)
        task = await self._send(agent, "", {**about, "parts": [part]}, self._left_s(BRIEF_WAIT_S))
        return await self._completed(task)

    async def _answer(self, task: Task) -> str:
        task = await self._completed(task)
        with expecting_a_node():
            kinds = set(map(kind_of, parts_of(task)))
            if "data" in kinds and "text" not in kinds:
                return await self._requests.json_of(task)
            return await self._requests.text_of(task)

    async def _completed(self, task: Task) -> Task:
        with expecting_a_node():
            is_final = task["final"]
        while not is_final:
            if not task.get("question") and not self._left_s(WAIT_S):
                why = f": {task['why']}" if task.get("why") else ""
                raise TimeoutError(
                    f"no answer within {self._wait_s:g} s; task {task['id']} is still running{why}"
                )
            task = await (self._replied(task) if task.get("question") else self._wait(task))
            is_final = task["final"]
        with expecting_a_node():
            if task["state"] != TaskState.COMPLETED:
                raise (InvalidInput if is_invalid_input(task) else NotCompleted)(task)
        return task

    async def _replied(self, task: Task) -> Task:
        """Reply to the task's pending question, if any, and return the updated task."""
        if not task.get("question"):
            return task
        question = await self._requests.text_of(task)
        if self._on_question is None:
            raise InputRequired(task, question)
        given = self._on_question(question)
        text = await given if isinstance(given, Awaitable) else given
        return await self._reply(task["id"], text, task["question"]["id"])

    async def _send(self, agent: str, text: str, about: Mapping[str, Any], wait_s: float) -> Task:
        given = {key: value for key, value in about.items() if value}
        passed = await self._content(text) | given
        return await self._call(self._operations.send, agent, **passed, wait_s=wait_s)

    async def _reply(self, task_id: str, text: str, question_id: str | None) -> Task:
        passed = await self._content(text)
        return await self._call(self._operations.reply, task_id, **passed, question_id=question_id)

    async def _wait(self, task: Task, **shown: int) -> Task:
        wait_s = self._left_s(BRIEF_WAIT_S if self._requests.is_crowded else WAIT_S)
        return await self._call(self._operations.wait, task["id"], wait_s=wait_s, **shown)

    async def _content(self, text: str) -> dict[str, Any]:
        content: dict[str, Any] = {"text": text}
        if not fits_inline(text):
            part = await self._requests.with_retries(partial(self._requests.upload, text))
            content = {"parts": [part]}
        return content | {"message_id": os.urandom(16).hex()}

    async def _call(self, operation: Operation[..., Any], *args: Any, **kwargs: Any) -> Task:
        call = partial(self._requests.call, operation, operation.bind(*args, **kwargs))
        task: Task = await self._requests.with_retries(call)
        return task

    def _left_s(self, most_s: float) -> float:
        return min(most_s, max(0.0, self._end_s - time.monotonic()))


async def _request(
    requests: _Requests, agent: str, data: object, returns: object, options: RequestOptions
) -> Any:
    if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
        from akshi_schema import convert
    else:
        from sandbox.sdk.python.akshi_schema import convert

    if unknown := options.keys() - RequestOptions.__optional_keys__:
        raise TypeError(f"request() got an unexpected keyword argument {min(unknown)!r}")
    shape = None if returns is None else convert.shape_of(returns)
    session = _TaskSession(
        requests, options.pop("wait_s", math.inf), options.pop("on_question", None)
    )
    task = await session.send_data(agent, convert.to_json(data), options)
    try:
        value = convert.data_in(await requests.loaded_parts(task))
        return value if shape is None else shape.read(value, convert.RESULT)
    except convert.Mismatch as mismatch:
        raise InvalidResult(task, str(mismatch)) from mismatch


def is_invalid_input(task: Mapping[str, Any]) -> bool:
    """Return whether a task failed because its agent refused the input."""
    from sandbox.errors import INVALID_INPUT

    metadata = (task.get("result") or {}).get("metadata") or {}
    return bool(metadata.get("code") == INVALID_INPUT)


def parts_of(task: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the message parts of a task's result, or of its pending question."""
    if task.get("question"):
        return list(task["question"]["message"]["parts"])
    artifacts = (task.get("result") or {}).get("artifacts", ())
    return [part for artifact in artifacts for part in artifact["parts"]]


def _run(coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
    """Run a coroutine that never suspends, without an event loop, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return cast(ResultT, ended.value)
    raise AssertionError("a coroutine of the blocking client tried to suspend")


async def _next_of(items: AsyncIterator[ResultT]) -> ResultT:
    return await anext(items)


def _items(events: EventStream[EventT]) -> Iterator[EventT]:
    try:
        while True:
            try:
                event = _run(events.__anext__())
            except StopAsyncIteration:
                return
            yield event
    finally:
        events.close()


def _token_of(home: "Home") -> str:
    try:
        return home.token_path.read_text(encoding="ascii").strip()
    except (OSError, UnicodeDecodeError) as failure:
        raise NoNode(f"no node is running at {home.path}") from failure
