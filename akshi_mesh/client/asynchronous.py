"""The client for trio and asyncio. Its docstrings also describe the blocking client."""

from __future__ import annotations  # so that `inspect.signature` works for users

import math
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Unpack, overload

from akshi_mesh.api.connection import Place, Suspending
from akshi_mesh.api.operation import Event, Operation
from akshi_mesh.client.batch.api import MapOptions, MapResult
from akshi_mesh.client.files import Files
from akshi_mesh.client.handles import AsyncTaskHandle, send_task
from akshi_mesh.client.journals import AsyncJournalMixin
from akshi_mesh.client.requests import RequestSender, check_operation
from akshi_mesh.client.streams import EventStream
from akshi_mesh.client.tasks import (
    MessageOptions,
    OnQuestion,
    RequestOptions,
    StreamOptions,
    TaskProgress,
    TaskSession,
    request_value,
)
from akshi_mesh.errors import Error

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from akshi_mesh.client.records import AsyncRecords


class AsyncClient(AsyncJournalMixin):
    """An async client for trio and asyncio. Any number of tasks can use it concurrently."""

    def __init__(self, place: Place, *, token: str, patience_s: float) -> None:
        self._requests = RequestSender(place, token, Suspending(), patience_s)

    async def call[**P, ResultT](
        self, operation: Operation[P, ResultT], /, *args: P.args, **kwargs: P.kwargs
    ) -> ResultT:
        """Call `operation` on the node and return its result.

        Raises:
            NoNode: The node is not running or did not respond in time.
            ControlError: The node rejected the call.
        """
        check_operation(operation)
        assert not operation.is_stream, f"{operation.name} is a stream: use `events`"
        found: ResultT = await self._requests.call(operation, operation.bind(*args, **kwargs))
        return found

    def events[**P, EventT: Event](
        self, operation: Operation[P, Iterator[EventT]], /, *args: P.args, **kwargs: P.kwargs
    ) -> EventStream[EventT]:
        """Return an async iterator over a streaming operation, such as `approvals.watch`."""
        check_operation(operation)
        return EventStream(self._requests, operation, operation.bind(*args, **kwargs))

    @overload
    def records(self, journal: str, cls: None = None) -> AsyncRecords[dict[str, Any]]: ...

    @overload
    def records[ValueT = Any](
        self, journal: str, cls: type[ValueT], *, store_validated: bool | None = None
    ) -> AsyncRecords[ValueT]: ...

    def records(
        self, journal: str, cls: type[Any] | None = None, *, store_validated: bool | None = None
    ) -> AsyncRecords[Any]:
        """Return the records of a journal, as dicts or as instances of `cls`.

        The class is a dataclass, a TypedDict or a pydantic model. An update stores what its
        validators return, unless `store_validated` is false. True promises that all records were
        stored that way, so that the node can query the fields that have validators.
        """
        from akshi_mesh.client.records import AsyncRecords

        return AsyncRecords(self._requests, journal, cls, store_validated=store_validated)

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
        files: Files = (),
        expires_s: float | None = None,
    ) -> str:
        """Send a task to an agent and return the result as text.

        The task is delivered exactly once, even if the connection breaks or the node restarts.
        Cancelling this call does not cancel the task. If the result has data and no text part,
        each data part becomes one line of JSON.

        Args:
            agent: The target, such as ``self/reader``, or ``bob/reader`` on another node.
            text: The message to send.
            message_id: An idempotency key. The same id and text return the same task's result.
                Once that task is deleted, a repeat raises `Denied` for a year, up to a million ids
                for each caller.
            wait_s: How long to wait for the result, even if the node is unreachable.
            context_id: Tasks that you send with the same id form a conversation.
            metadata: Extra data that the agent receives with the text.
            at_least_once: Reassign a pool task if its member is lost. The task may then run twice.
            on_question: A function such as `input` that replies to the agent's questions.
            files: The paths of up to 63 files to attach, each up to 32 MiB, and 128 MiB in total.
            expires_s: A hard deadline for the task. Without it, the task must begin within a day,
                or a week if it goes by a mailbox, and may then wait until day 30.

        Raises:
            InputRequired: The agent asked a question, and `on_question` was not given.
            Rejected: The agent, or a person whom it asked, said no.
            OutcomeUnknown: An action of the task may or may not have happened.
            NotCompleted: The task failed in another way, or was refused or cancelled.
            TaskTimeout: The task did not finish within `wait_s`.
            UsageError: A file cannot be read, or is too large. Nothing was sent.
            NoNode: The node could not be reached.
            ControlError: The node did not accept the task.
        """
        session = TaskSession(self._requests, wait_s, on_question)
        return await session.ask(
            agent,
            text,
            files,
            message_id=message_id,
            context_id=context_id,
            metadata=metadata,
            at_least_once=at_least_once,
            expires_s=expires_s,
        )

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
        session = TaskSession(self._requests, wait_s, on_question)
        return await session.reply_and_wait(task_id, text, question_id)

    @overload
    async def request[ValueT = Any](
        self,
        agent: str,
        data: object,
        *,
        returns: type[ValueT] | None,
        **options: Unpack[RequestOptions],
    ) -> ValueT: ...

    @overload
    async def request[ValueT = Any](
        self,
        agent: str,
        data: object,
        *,
        returns: TypeForm[ValueT],
        **options: Unpack[RequestOptions],
    ) -> ValueT: ...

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
        return await request_value(self._requests, agent, data, returns, options)

    @overload
    async def request_all[ValueT = Any](
        self,
        agent: str,
        data: object,
        *,
        wait_s: float,
        returns: type[ValueT] | None,
        **options: Unpack[MessageOptions],
    ) -> dict[str, ValueT | Error]: ...

    @overload
    async def request_all[ValueT = Any](
        self,
        agent: str,
        data: object,
        *,
        wait_s: float,
        returns: TypeForm[ValueT],
        **options: Unpack[MessageOptions],
    ) -> dict[str, ValueT | Error]: ...

    @overload
    async def request_all(
        self,
        agent: str,
        data: object,
        *,
        wait_s: float,
        returns: object = None,
        **options: Unpack[MessageOptions],
    ) -> dict[str, Any | Error]: ...

    async def request_all(
        self,
        agent: str,
        data: object,
        *,
        wait_s: float,
        returns: object = None,
        **options: Unpack[MessageOptions],
    ) -> dict[str, Any]:
        """Send a `request` to every node with a tag, and map each name to a value or an `Error`.

        An error's `may_have_run` says whether that node may have run the task. A token reaches
        only the nodes that it may address singly. A `RuntimeWarning` says if it left some out, or
        if the fleet's registrar did not answer.

        Args:
            agent: The target, such as ``@clinics/stats``. Up to 1,000 nodes may have the tag.
            data: As for `request`. It is uploaded once, like `files`, before `wait_s` begins.
            wait_s: Tasks that are unfinished by then, or ask a question, are canceled. If this call
                is interrupted or your process dies, they expire five minutes after that deadline.
            returns: The type of each value.

        Raises:
            NotFound: No node matches.
        """
        from akshi_mesh.client.fan_out import request_each

        return await request_each(
            self._requests, agent, data, returns=returns, wait_s=wait_s, options=options
        )

    async def send(
        self, agent: str, message: object = "", **options: Unpack[RequestOptions]
    ) -> AsyncTaskHandle:
        """Store a task on the node, and return its handle without waiting for the result.

        A string is sent as text, and any other value as data, as in `request`. The node delivers
        the task even if your process exits. It takes the same options as `ask`; `wait_s` and
        `on_question` apply when you wait for the handle's result.
        """
        return await send_task(self._requests, agent, message, options)

    def task(self, task_id: str) -> AsyncTaskHandle:
        """Return the handle of an earlier task. If there is none, its methods raise `NotFound`."""
        return AsyncTaskHandle(self._requests, task_id)

    @overload
    def stream(
        self,
        agent: str,
        text: object,
        *,
        progress: Literal[False] = False,
        **options: Unpack[StreamOptions],
    ) -> AsyncIterator[str]: ...

    @overload
    def stream(
        self, agent: str, text: object, *, progress: bool, **options: Unpack[StreamOptions]
    ) -> AsyncIterator[str | TaskProgress]: ...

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
    ) -> AsyncIterator[str | TaskProgress]:
        """Send a task as `ask` does, and yield the agent's output as it arrives.

        Any intermediate output comes first, followed by the result. If `text` is not a string, it
        is sent as data, as in `request`.

        With `progress`, also yield a `TaskProgress` for each report. The node keeps only the latest
        reports of a running task, so a slow reader can miss some.
        """
        about = {"message_id": message_id, "context_id": context_id, "metadata": metadata}
        session = TaskSession(self._requests, math.inf, on_question)
        return session.stream(agent, text, files, progress=progress, **about, expires_s=expires_s)

    def map(
        self,
        agent: str,
        inputs: Iterable[object],
        *,
        state: Path | str,
        returns: object = None,
        **options: Unpack[MapOptions],
    ) -> AsyncGenerator[MapResult]:
        """Send a task for each input, and yield the results in order, including failures.

        The batch advances only while you iterate. Repeat the call to resume it: every result is
        yielded again, and no input runs twice. If you leave the loop early, close the generator or
        the client to unlock `state`. The open tasks continue.

        Args:
            agent: The target, such as ``@gpu/clerk``.
            inputs: A string is sent as text, a `Path` as an attached file, and other values as in
                `request`. A pandas or polars frame gives its rows, with None for missing values.
            state: The file that records the batch. All inputs but files are copied to it first.
            returns: The type of each result's `value`. A mismatch fails only that input.

        Raises:
            BatchStopped: Twenty inputs failed in a row.
            UsageError: An input cannot be sent, or `state` belongs to a different batch.
            Refused: The batch is already running.
        """
        from akshi_mesh.client.batch.runner import BatchRunner

        return BatchRunner(self._requests, agent, inputs, Path(state), returns, **options).run()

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

    async def text_of(self, task: Mapping[str, Any]) -> str:
        """Return the full text of a task's result, even if it is too long for `task["text"]`."""
        return await self._requests.text_of(task)

    async def data_part(self, value: object) -> dict[str, Any]:
        """Return a message part for a plain JSON value, and upload the value if it is large."""
        return await self._requests.data_part(value)

    async def json_of(self, task: Mapping[str, Any]) -> str:
        """Return the data parts of a task's result, each as one line of JSON."""
        return await self._requests.json_of(task)

    def close(self) -> None:
        """Close the pooled connections, and unlock the batches whose loops have been left."""
        self._requests.close()
