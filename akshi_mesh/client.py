"""Use a node from a Python program: ask agents, and call every operation.

    async with akshi_mesh.client.connect() as node:  # with trio or asyncio
        answer = await node.ask("self/reader", "hello")

    with akshi_mesh.client.connect() as node:  # without an event loop
        answer = node.ask("self/reader", "hello")
        for text in node.stream("self/reader", "and then?", context_id="story", on_question=input):
            print(text, end="")

`connect()` finds the node of this user on this machine. `connect(URL, token=TOKEN)` reaches one
elsewhere, at the address of its `[clients]`; the token is from `akshi-node client add`.

An operation is a function in `operations.py` of a feature, and keeps its parameters and its result:

    from akshi_mesh.features.journal import operations as journal

    entry = await node.call(journal.append, "notes", "the train leaves at ten")

Both clients run the same coroutines. Those of `AsyncClient` suspend a task while they wait, and
those of `Client` block the thread.
"""

import json
import math
import os
import sys
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Generic, ParamSpec, Self, TypeVar, cast

from akshi_mesh.api.connection import (
    CONNECT_S,
    Blocking,
    LocalNode,
    NodeConnection,
    NoNode,
    Place,
    RemoteNode,
    Suspending,
    Waits,
)
from akshi_mesh.api.encoding import decode, plain
from akshi_mesh.api.errors import BY_STATUS, OLDER_NODE, RESTART, BadRequest, BadToken, ControlError
from akshi_mesh.api.operation import BRIEF_WAIT_S, Event, Operation
from akshi_mesh.compat.aliases import BARE_EVENTS
from akshi_mesh.errors import CommandFailed, UsageError
from akshi_mesh.feature import has
from akshi_mesh.http.messages import write_head
from identity.blobs import PIECE_BYTES, blob_at, fits_inline, kind_of
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from akshi_mesh.process.home import Home  # it cannot be imported on Windows

__all__ = (
    "AsyncClient",
    "Client",
    "ControlError",
    "EventStream",
    "InputRequired",
    "NoNode",
    "NodeBug",
    "NotCompleted",
    "connect",
    "parts_of",
)

P = ParamSpec("P")
ResultT = TypeVar("ResultT")
EventT = TypeVar("EventT", bound=Event)
# Gets the text of an agent's question, and returns the reply. For `AsyncClient` it may be async.
OnQuestion = Callable[[str], str | Awaitable[str]]
Task = dict[str, Any]  # a `TaskInfo`

TOKEN_VARIABLE: Final = "AKSHI_CLIENT_TOKEN"  # noqa: S105 - its name, not the token
WAIT_S: Final = 20.0  # for an answer, in one request
AGAIN_S: Final = 0.5  # between two attempts to reach a node that has gone
PATIENCE_S: Final = 60.0  # a node starts in seconds, and a machine in less than a minute
_PROXY_ERRORS: Final = {502, 503, 504}  # of a proxy that does not reach the node
_MALFORMED: Final = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
_ENCODER: Final = json.JSONEncoder(default=plain)


class NodeBug(ControlError):
    """The node has a bug; its log holds the traceback."""

    exit_code = 1

    def __init__(self, status: int) -> None:
        super().__init__(f"internal error of the node (http {status}); the traceback is in its log")


class NotCompleted(CommandFailed):
    """The agent has not completed the task; `task` is its `TaskInfo`."""

    def __init__(self, task: Mapping[str, Any]) -> None:
        state = task["state"].removeprefix("TASK_STATE_").lower().replace("_", " ")
        why = task["why"] or task["text"] or "no reason given"
        super().__init__(f"task {task['id']} {state}: {why}", hint=task["hint"])
        self.task = task


class InputRequired(NotCompleted):
    """The agent asks `question`, and its task waits for `reply(task["id"], text)`."""

    def __init__(self, task: Mapping[str, Any], question: str) -> None:
        super().__init__({**task, "why": f"it asks {question[:200]!r}"})
        self.task = task
        self.question = question


def connect(
    url: str | None = None,
    *,
    token: str | None = None,
    home: Path | str | None = None,
    patience_s: float = PATIENCE_S,
) -> "Connecting":
    """Return what `with` and `async with` turn into a client of a node.

    Args:
        url: of a node elsewhere, such as ``https://node.example.com:3211``; by default the node of
            this machine.
        token: from `akshi-node client add`; by default in AKSHI_CLIENT_TOKEN. Only for `url`.
        home: of the node on this machine; by default as for `akshi-node`.
        patience_s: how long `ask` and streams look for a node that has gone.

    Raises:
        NoNode: no node ever ran in this home.
        UsageError: `url` is malformed, or would show the token to others; or there is no token.
    """
    if url is None:
        if sys.platform == "win32":
            why = "no node runs on Windows itself; give the URL of one elsewhere, or in WSL"
            raise UsageError(why)
        from akshi_mesh.process.home import Home

        found = Home.find(None if home is None else Path(home), os.environ)
        return Connecting(LocalNode(found.socket_path), _token_of(found), patience_s)
    token = token or os.environ.get(TOKEN_VARIABLE)
    if not token:
        raise UsageError("there is no token", hint="akshi-node client add NAME --allow a2a:AGENT")
    if not token.strip().isprintable():
        raise UsageError("the token has a line break in it", hint="copy the token again")
    return Connecting(RemoteNode(url), token.strip(), patience_s)


class Client:
    """A client that blocks the thread. Several threads may use it.

    It keeps its connections for the next calls.
    """

    def __init__(self, place: "Path | Place", *, token: str, patience_s: float = 0.0) -> None:
        """Create a client of the node at `place`, such as the path of its socket."""
        found = LocalNode(place) if isinstance(place, Path) else place
        self._requests = _Requests(found, token, Blocking(), patience_s)

    @classmethod
    def at(cls, home: "Home") -> Self:
        """Return a client of the node of `home`.

        Raises:
            NoNode: the home has no token, so no node ever ran there.
        """
        return cls(home.socket_path, token=_token_of(home))

    def call(
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `operation` on the node, and return its result; for a stream, an iterator.

        Raises:
            NoNode: no node listens, or the node does not answer in time.
            ControlError: the node refused the call.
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
        """Give an agent a task, and return the text of its answer; as `AsyncClient.ask`."""
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        more = {**about, "at_least_once": at_least_once}
        return _run(_Talk(self._requests, wait_s, on_question).ask(agent, text, more))

    def reply(
        self,
        task_id: str,
        text: str,
        *,
        wait_s: float = math.inf,
        on_question: OnQuestion | None = None,
    ) -> str:
        """Reply to a question, and return the text of the answer; as `AsyncClient.reply`."""
        return _run(_Talk(self._requests, wait_s, on_question).reply(task_id, text))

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
        """Give an agent a task, and yield its text while it writes; as `AsyncClient.stream`."""
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        pieces = _Talk(self._requests, math.inf, on_question).stream(agent, text, about)
        with suppress(StopAsyncIteration):
            while True:
                yield _run(_next_of(pieces))

    def upload(self, content: bytes | str) -> dict[str, Any]:
        """Return a file or a text as a part; as `AsyncClient.upload`."""
        return _run(self._requests.upload(content))

    def download(self, task_id: str, part: Mapping[str, Any]) -> bytes:
        """Return the content of a part of an answer; as `AsyncClient.download`."""
        return _run(self._requests.download(task_id, part))

    def text_of(self, task: Mapping[str, Any]) -> str:
        """Return the text of the answer to a task, also if it is too long for `task["text"]`."""
        return _run(self._requests.text_of(task))

    def close(self) -> None:
        """Close the kept connections."""
        self._requests.close()


class AsyncClient:
    """A client for trio and asyncio. Any number of tasks may use it at once."""

    def __init__(self, place: "Place", *, token: str, patience_s: float) -> None:
        self._requests = _Requests(place, token, Suspending(), patience_s)

    async def call(
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `operation` on the node, and return its result.

        Raises:
            NoNode: no node listens, or the node does not answer in time.
            ControlError: the node refused the call.
        """
        assert not operation.is_stream, f"{operation.name} is a stream: use `events`"
        found: ResultT = await self._requests.call(operation, operation.bind(*args, **kwargs))
        return found

    def events(
        self, operation: Operation[P, Iterator[EventT]], /, *args: P.args, **kwargs: P.kwargs
    ) -> "EventStream[EventT]":
        """Return the events of a stream, such as `watch` of approvals."""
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
        """Give an agent a task, and return the text of its answer.

        The agent gets the task once, also if the connection breaks or the node restarts meanwhile.
        The task goes on if this call is cancelled.

        Args:
            agent: such as ``self/reader``, or ``bob/reader`` on another node.
            text: the task.
            message_id: with the same id and text, you get the answer to the same task again.
            wait_s: how long to wait for the answer.
            context_id: your tasks with the same one are a conversation.
            metadata: what the agent gets beside the text.
            at_least_once: if its member of a pool is lost, another gets it. It may run twice.
            on_question: returns the reply if the agent asks back, such as `input`.

        Raises:
            InputRequired: the agent asks back, and there is no `on_question`.
            NotCompleted: the task has failed, or was refused or cancelled.
            TimeoutError: there is no answer yet.
            NoNode: no node answers.
            ControlError: the node refused the task.
        """
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        more = {**about, "at_least_once": at_least_once}
        return await _Talk(self._requests, wait_s, on_question).ask(agent, text, more)

    async def reply(
        self,
        task_id: str,
        text: str,
        *,
        wait_s: float = math.inf,
        on_question: OnQuestion | None = None,
    ) -> str:
        """Reply to the question of a task, once; then return and raise as `ask` does."""
        return await _Talk(self._requests, wait_s, on_question).reply(task_id, text)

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
        """Give an agent a task as `ask` does, and yield its text while it writes.

        The pieces end with the answer. What the agent wrote before that comes first.
        """
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        return _Talk(self._requests, math.inf, on_question).stream(agent, text, about)

    async def upload(self, content: bytes | str) -> dict[str, Any]:
        """Return a file or a text of up to 32 MiB as one of the `parts` of `task.send`.

        The node keeps a long one for 10 minutes, and then as long as a task has it.
        """
        return await self._requests.upload(content)

    async def download(self, task_id: str, part: Mapping[str, Any]) -> bytes:
        """Return the content of one of `parts_of(task)`; data as JSON.

        Raises:
            CommandFailed: the bytes are not those that the agent's node has signed for.
            ControlError: the node does not have them.
        """
        return await self._requests.download(task_id, part)

    def close(self) -> None:
        """Close the kept connections."""
        self._requests.close()


class Connecting:
    """Makes a `Client` or an `AsyncClient`, and closes its connections at the end of the block."""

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
    """The events of a stream. After a broken connection, they continue behind the last one.

    A stream that changes anything ends with NoNode instead: it is never asked for twice. No event
    is lost if the wait for one is cancelled.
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
            line = await self._requests.patiently(self._line)
        if line is None:
            raise StopAsyncIteration
        with _expecting_a_node():
            event: EventT = decode(json.loads(line), self._operation.result)
        self._passed["after"] = event.cursor
        return event

    async def _line(self) -> bytes | None:
        """Return the next line of the answer, or None at its end."""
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
            self._lines += filter(None, lines)  # an empty one says only that the node is there
        return self._lines.popleft()

    def close(self) -> None:
        """Close the connection of the stream."""
        if self._answer is not None:
            self._answer.close()
            self._answer = None


class _Requests:
    """The requests of a client, over connections that it keeps."""

    def __init__(self, place: "Place", token: str, waits: "Waits", timeout_s: float) -> None:
        self._place = place
        self._headers = [
            (b"host", place.host.encode()),
            (b"authorization", f"Bearer {token}".encode()),
            (b"content-type", b"application/json"),
        ]
        self._waits = waits
        self._timeout_s = timeout_s
        self._kept: list[NodeConnection] = []
        self._answered_s = -math.inf

    async def call(self, operation: Operation[..., Any], passed: Mapping[str, Any]) -> Any:
        """Return the result of `operation`."""
        async with self._waits.place():
            connection = await self.open(operation, passed)
            try:
                data = await self._read_all(connection)
            finally:
                self._keep(connection)
        with _expecting_a_node():
            return decode(json.loads(data), operation.result)

    @property
    def is_crowded(self) -> bool:
        return self._waits.is_crowded

    async def upload(self, content: bytes | str) -> dict[str, Any]:
        if isinstance(content, str) and fits_inline(content):
            return {"text": content}
        kind, data = ("text", content.encode()) if isinstance(content, str) else ("raw", content)
        put = _blob_operations().put
        upload = int.from_bytes(os.urandom(6))
        url = ""
        for at in range(0, len(data), PIECE_BYTES):
            passed = put.bind(upload, data[at : at + PIECE_BYTES], size=len(data), offset=at)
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
                raise UsageError("this part only names a URL; the node does not fetch it")
            if "raw" in part:
                return base64.b64decode(part["raw"])
            return str(part["text"] if "text" in part else json.dumps(part["data"])).encode()
        get = _blob_operations().get
        data = bytearray()
        for at in range(0, blob.size, PIECE_BYTES):
            data += await self.patiently(
                partial(self.call, get, get.bind(task_id, blob.cid, offset=at))
            )
        if wasm_cid(hashlib.sha256(data).digest()) != blob.cid:
            raise CommandFailed(f"the bytes are not those of {blob.cid}")
        return bytes(data)

    async def text_of(self, task: Mapping[str, Any]) -> str:
        parts = [part for part in parts_of(task) if kind_of(part) == "text"]
        if all("text" in part for part in parts):
            return str((task.get("question") or task)["text"])
        return b"\n".join([await self.download(task["id"], part) for part in parts]).decode(
            errors="replace"
        )

    async def patiently(self, act: Callable[[], Coroutine[Any, Any, ResultT]]) -> ResultT:
        """Return the result of `act`. While the node has gone, try again until the timeout."""
        missed_s = -math.inf  # when the node was first missed
        while True:
            try:
                return await act()
            except NoNode:
                now_s = time.monotonic()
                if self._answered_s > missed_s:
                    missed_s = now_s
                if now_s - missed_s > self._timeout_s:
                    raise
            await self._waits.sleep(AGAIN_S)

    async def open(
        self, operation: Operation[..., Any], passed: Mapping[str, Any]
    ) -> "NodeConnection":
        """Send a request, and return the connection on which its result can be read.

        Raises:
            NoNode: no node answers.
            ControlError: the node refused the request.
        """
        # `wait_s` is the time that the node itself may wait before it answers.
        timeout_s = operation.timeout_s + passed.get("wait_s", 0.0)
        sent = operation.without_defaults(passed)
        if operation.name in BARE_EVENTS:  # without `after`, each line has its event twice
            sent.setdefault("after", "")
        try:
            body = _ENCODER.encode(sent).encode()
        except RecursionError:
            why = f"the arguments of {operation.name} nest too deep"
            raise BadRequest(why, hint="flatten the data, or send it as a text or a file") from None
        headers = [*self._headers, (b"content-length", b"%d" % len(body)), *_trace_headers()]
        line = f"POST {self._place.path}{operation.name} HTTP/1.1"
        request = write_head(line.encode(), headers) + body
        end_s = time.monotonic() + timeout_s
        while True:
            connection = self._reusable() or await self._connection()
            connection.timeout_s = timeout_s
            try:
                with self._place.failures(timeout_s):
                    status = await connection.ask(request)
                self._answered_s = time.monotonic()
                if status == HTTPStatus.OK:
                    return connection
                refusal = await self._read_all(connection)
            except BaseException:
                connection.close()
                raise
            self._keep(connection)
            if status != HTTPStatus.TOO_MANY_REQUESTS or time.monotonic() > end_s:
                raise self._explained(_refusal(status, refusal), operation, sent)
            await self._waits.sleep(AGAIN_S)

    def _explained(
        self, refusal: ControlError, operation: Operation[..., Any], sent: Mapping[str, Any]
    ) -> ControlError:
        """Return `refusal`; with the cause, if the node lacks the operation or an argument."""
        # Every release says it in these words, and has no code for it.
        unknown = {f"{operation.name} takes no {name!r}" for name in sent}
        if str(refusal) not in {*unknown, f"no such operation: {operation.name}"}:
            return refusal
        is_local = isinstance(self._place, LocalNode)
        hint = RESTART if is_local else f"upgrade the node; on its machine, run: {RESTART}"
        return type(refusal)(f"{OLDER_NODE}: {refusal}", hint=hint)

    async def read(self, connection: "NodeConnection") -> bytes:
        """Return the next part of an answer, or nothing at its end."""
        with self._place.failures(connection.timeout_s):
            return await connection.read()

    async def _read_all(self, connection: "NodeConnection") -> bytes:
        parts = []
        while part := await self.read(connection):
            parts.append(part)
        return b"".join(parts)

    async def _connection(self) -> "NodeConnection":
        """Return a new connection, or one that has become free while others were made.

        They are made one after the other: a node spends little time on handshakes.
        """
        async with self._waits.connecting:
            if reusable := self._reusable():
                return reusable
            with self._place.failures(CONNECT_S):
                connected = await self._waits.run(self._place.connect)
        return self._place.connection(connected, self._waits)

    def _reusable(self) -> "NodeConnection | None":
        """Return a kept connection that the node has not closed, or None."""
        while self._kept:
            kept = self._kept.pop()
            if not kept.is_readable:
                return kept
            kept.close()  # by the node, or it says something that nobody asked for
        return None

    def _keep(self, connection: "NodeConnection") -> None:
        if connection.is_free:
            self._kept.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        while self._kept:
            self._kept.pop().close()


class _Talk:
    """One task from its start to its answer. Each request can be repeated: messages have ids."""

    def __init__(self, requests: _Requests, wait_s: float, on_question: OnQuestion | None) -> None:
        from akshi_mesh.features.task import operations

        self._operations = operations
        self._requests = requests
        self._wait_s = wait_s
        self._end_s = time.monotonic() + wait_s
        self._on_question = on_question

    async def ask(self, agent: str, text: str, about: Mapping[str, Any]) -> str:
        return await self._answer(await self._send(agent, text, about, self._left_s(BRIEF_WAIT_S)))

    async def reply(self, task_id: str, text: str) -> str:
        return await self._answer(await self._reply(task_id, text, None))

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

    async def _answer(self, task: Task) -> str:
        with _expecting_a_node():
            is_final = task["final"]
        while not is_final:
            if not task.get("question") and not self._left_s(WAIT_S):
                raise TimeoutError(
                    f"no answer within {self._wait_s:g} s; task {task['id']} goes on"
                )
            task = await (self._replied(task) if task.get("question") else self._wait(task))
            is_final = task["final"]
        with _expecting_a_node():
            if task["state"] != TaskState.COMPLETED:
                raise NotCompleted(task)
            return await self._requests.text_of(task)

    async def _replied(self, task: Task) -> Task:
        """Return the task after the reply to its question, if it has one."""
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
            part = await self._requests.patiently(partial(self._requests.upload, text))
            content = {"parts": [part]}
        return content | {"message_id": os.urandom(16).hex()}

    async def _call(self, operation: Operation[..., Any], *args: Any, **kwargs: Any) -> Task:
        call = partial(self._requests.call, operation, operation.bind(*args, **kwargs))
        task: Task = await self._requests.patiently(call)
        return task

    def _left_s(self, most_s: float) -> float:
        return min(most_s, max(0.0, self._end_s - time.monotonic()))


def parts_of(task: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the parts of the answer to a task, or of its open question."""
    if task.get("question"):
        return list(task["question"]["message"]["parts"])
    artifacts = (task.get("result") or {}).get("artifacts", ())
    return [part for artifact in artifacts for part in artifact["parts"]]


def _run(coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
    """Return the result of a coroutine whose waits block."""
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return cast(ResultT, ended.value)
    raise AssertionError("it waits for an event loop")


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
        raise NoNode(f"no node runs at {home.path}") from failure


@contextmanager
def _expecting_a_node() -> Iterator[None]:
    """Raise NoNode if the block fails to read an answer: anything may listen at the address."""
    try:
        yield
    except _MALFORMED as failure:
        why = "the answer is malformed: the server is not a node, or of another release"
        raise NoNode(why, hint="akshi-node doctor") from failure


def _refusal(status: int, body: bytes) -> ControlError:
    """Return the error in the answer of the node; `NodeBug` if the answer has none."""
    kind = BY_STATUS.get(status)
    try:
        answer = json.loads(body)
        message, hint = str(answer["error"]), str(answer["hint"])
    except _MALFORMED:
        if status == HTTPStatus.UNAUTHORIZED:
            return BadToken("the node knows no such token", hint="akshi-node client list")
        return NoNode(f"a proxy says http {status}") if status in _PROXY_ERRORS else NodeBug(status)
    return NodeBug(status) if kind is None else kind(message, hint=hint)


def _trace_headers() -> list[tuple[bytes, bytes]]:
    """Return the header that puts a request into the trace of a program with OpenTelemetry."""
    api = sys.modules.get("opentelemetry.trace")
    if api is None:
        return []
    span = api.get_current_span().get_span_context()
    if not span.is_valid:
        return []
    text = f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    return [(b"traceparent", text.encode())]


def _blob_operations() -> Any:
    """Return the operations on large parts, which are an optional feature."""
    if not has("blob", "operations"):
        raise UsageError("this installation does not support large parts; send a shorter text")
    from akshi_mesh.features.blob import operations as blob_operations

    return blob_operations
