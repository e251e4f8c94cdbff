"""Send a task and follow it to its result, for both clients."""

import math
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from enum import Enum
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypedDict, cast

from akshi_mesh.api.connection import NoNode
from akshi_mesh.api.errors import BadRequest, BadToken, Denied, NotFound
from akshi_mesh.api.operation import BRIEF_WAIT_S, Operation
from akshi_mesh.client.errors import (
    InputRequired,
    InvalidInput,
    NotCompleted,
    OutcomeUnknown,
    Rejected,
    TaskTimeout,
)
from akshi_mesh.client.files import Files, upload_files
from akshi_mesh.client.parts import is_invalid_input, parts_of
from akshi_mesh.client.requests import RequestSender, expecting_a_node
from akshi_mesh.client.streams import EventStream
from akshi_mesh.errors import Error, UsageError
from identity.blobs import fits_inline, kind_of
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from akshi_mesh.features.task.operations import Recipients, TaskInfo, TaskStep, TimelineEntry

# Receives an agent's question and returns the reply. With `AsyncClient`, it can be async.
OnQuestion = Callable[[str], str | Awaitable[str]]
Task = dict[str, Any]  # a `TaskInfo`
WAIT_S: Final = 20.0  # duration of one long-poll request
_OPTIONS_FOR_NODE: Final = ("message_id", "context_id", "metadata", "at_least_once", "expires_s")


class MessageOptions(TypedDict, total=False):
    """The keyword arguments that `request_all` shares with `ask`."""

    context_id: str | None
    metadata: Mapping[str, Any] | None
    files: Files


class RequestOptions(MessageOptions, total=False):
    """The keyword arguments that `request` and `send` share with `ask`."""

    message_id: str | None
    wait_s: float
    on_question: OnQuestion | None
    at_least_once: bool
    expires_s: float | None


class StreamOptions(MessageOptions, total=False):
    """The keyword arguments that `stream` shares with `ask`."""

    message_id: str | None
    on_question: OnQuestion | None
    expires_s: float | None


class TaskProgress(NamedTuple):
    """An agent's progress report, or the reason why its task waits. `at_ms` is a Unix time."""

    text: str
    at_ms: int


class TaskSession:
    """Sends tasks and follows them until a deadline. Message ids make every request idempotent.

    A message's "content" is the `text` or `parts` argument of the operations `send` and `reply`.
    """

    def __init__(
        self, requests: RequestSender, wait_s: float, on_question: OnQuestion | None
    ) -> None:
        from akshi_mesh.features.task import operations

        self.wait_s = wait_s
        self.on_question = on_question
        self._operations = operations
        self._requests = requests
        self._end_s = time.monotonic() + wait_s

    async def ask(self, agent: str, text: str, files: Files, **options: Any) -> str:
        with before_sending(options):
            content = await self._text_content(text, files)
        return await self._answer(await self.send(agent, content, options))

    async def reply_and_wait(self, task_id: str, text: str, question_id: str | None) -> str:
        content = await self._text_content(text)
        return await self._answer(await self.reply(task_id, content, question_id))

    async def stream(
        self, agent: str, message: object, files: Files, *, progress: bool, **options: Any
    ) -> AsyncIterator[str | TaskProgress]:
        with before_sending(options):
            if isinstance(message, str):  # unlike in `content`, this includes a `StrEnum`
                content = await self._text_content(message, files)
            else:
                content = await self.data_content(message, files)
        task = await self.send(agent, content, options, wait_s=0.0)
        shown = ""
        if progress:
            # A cursor before the first step includes the reports made since the task was sent.
            watch = self._operations.watch
            passed = watch.bind(task["id"], after="0", pieces=True)
            steps: EventStream[TaskStep] = EventStream(self._requests, watch, passed)
            with closing(steps):
                async for step in steps:
                    event = step.event
                    if event["piece"]:
                        shown += event["piece"]
                        yield event["piece"]
                    elif event["question"]:
                        await self._replied(await self.get(task["id"]))
                    elif event["text"]:
                        yield TaskProgress(event["text"], event["at_ms"])
                    task = event["task"] or task
        while not task["final"]:
            task = await self._wait(task, shown=len(shown))
            if piece := task.pop("piece"):
                shown += piece
                yield piece
            task = await self._replied(task)
        if rest := self._operations.rest_of(await self._answer(task), shown=shown):
            yield rest

    async def content(self, message: object, files: Files) -> dict[str, Any]:
        """Return the content for a string as text, or for any other value as data."""
        if isinstance(message, str) and not isinstance(message, Enum):
            return await self._text_content(message, files)
        return await self.data_content(message, files)

    async def data_content(self, data: object, files: Files) -> dict[str, Any]:
        from akshi_mesh.client.values import to_json

        value = to_json(data)
        attached = await upload_files(self._requests, files)
        return {"parts": [await self._requests.data_part(value, beside=attached), *attached]}

    async def _text_content(self, text: str, files: Files = ()) -> dict[str, Any]:
        attached = await upload_files(self._requests, files)
        if not fits_inline([text, *attached] if attached else text):
            store = partial(self._requests.store, "text", text.encode())
            return {"parts": [await self._requests.with_retries(store), *attached]}
        return {"parts": [{"text": text}, *attached]} if attached else {"text": text}

    async def send(
        self,
        agent: str,
        content: dict[str, Any],
        options: Mapping[str, Any],
        *,
        wait_s: float = BRIEF_WAIT_S,
    ) -> TaskInfo:
        from identity.auto_ids import auto_id  # most commands send no task

        expires_s = options.get("expires_s")
        if expires_s is not None and not 0 < expires_s < math.inf:
            with before_sending(options):
                raise UsageError(f"expires_s must be a positive number of seconds, not {expires_s}")
        passed = content | {key: options[key] for key in _OPTIONS_FOR_NODE if options.get(key)}
        passed.setdefault("message_id", auto_id(os.urandom(16)))
        arguments = self._operations.send.bind(agent, **passed, wait_s=self.left_s(wait_s))
        may_be_stored = bool(options.get("message_id"))

        async def attempt() -> TaskInfo:
            nonlocal may_be_stored
            try:
                return cast("TaskInfo", await self._requests.call(self._operations.send, arguments))
            except (BadRequest, BadToken, Denied, NotFound) as refusal:
                # A task can be deleted while the node waits for it. Only the text says so.
                was_deleted = isinstance(refusal, NotFound) and str(refusal).startswith("task ")
                refusal.may_have_run = may_be_stored or was_deleted
                raise
            finally:
                may_be_stored = True

        # The deadline is for the result, so it does not apply to a caller that only sends.
        end_s = self._end_s if wait_s and self.wait_s else math.inf
        return await self._requests.with_retries(attempt, end_s=end_s)

    async def reply(
        self, task_id: str, content: dict[str, Any], question_id: str | None
    ) -> TaskInfo:
        passed = content | {"message_id": os.urandom(16).hex(), "question_id": question_id}
        return await self._call(self._operations.reply, task_id, **passed)

    async def get(self, task_id: str) -> TaskInfo:
        return await self._call(self._operations.get, task_id)

    async def timeline(self, task_id: str) -> list[TimelineEntry]:
        return await self._call(self._operations.timeline, task_id)

    async def cancel(self, task_id: str) -> TaskInfo:
        return await self._call(self._operations.cancel, task_id)

    async def recipients(self, target: str) -> Recipients:
        return await self._call(self._operations.recipients, target)

    async def result_of(self, task_id: str) -> TaskInfo:
        """Look up a task, and wait as `completed` does."""
        get = self._operations.get
        call = partial(self._requests.call, get, get.bind(task_id))
        return await self.completed(await self._requests.with_retries(call, end_s=self._end_s))

    async def completed(self, task: TaskInfo) -> TaskInfo:
        """Return `task` once it has completed. Raises NotCompleted or TaskTimeout."""
        with expecting_a_node():
            is_final = task["final"]
        while not is_final:
            if not task.get("question") and not self.left_s():
                raise TaskTimeout(task, self.wait_s)
            task = await (self._replied(task) if task.get("question") else self._wait(task))
            is_final = task["final"]
        with expecting_a_node():
            if task["state"] != TaskState.COMPLETED:
                if task.get("outcome") == "unknown":
                    raise OutcomeUnknown(task)
                if task.get("outcome") == "rejected":
                    raise Rejected(task)
                raise (InvalidInput if is_invalid_input(task) else NotCompleted)(task)
        return task

    def left_s(self, most_s: float = math.inf) -> float:
        return min(most_s, max(0.0, self._end_s - time.monotonic()))

    async def _answer(self, task: TaskInfo) -> str:
        task = await self.completed(task)
        with expecting_a_node():
            kinds = set(map(kind_of, parts_of(task)))
            if "data" in kinds and "text" not in kinds:
                return await self._requests.json_of(task)
            return await self._requests.text_of(task)

    async def _replied(self, task: TaskInfo) -> TaskInfo:
        """Reply to the task's pending question, if any, and return the updated task."""
        pending = task.get("question")
        if not pending:
            return task
        question = await self._requests.text_of(task)
        if self.on_question is None:
            raise InputRequired(task, question)
        given = self.on_question(question)
        text = await given if isinstance(given, Awaitable) else given
        return await self.reply(task["id"], await self._text_content(text), pending["id"])

    async def _wait(self, task: TaskInfo, **shown: int) -> TaskInfo:
        wait_s = self.left_s(BRIEF_WAIT_S if self._requests.is_crowded else WAIT_S)

        async def attempt() -> TaskInfo:
            nonlocal wait_s
            arguments = self._operations.wait.bind(task["id"], wait_s=wait_s, **shown)
            wait_s = 0.0  # a retry must get an answer, even if a proxy cuts off long requests
            return cast("TaskInfo", await self._requests.call(self._operations.wait, arguments))

        try:
            return await self._requests.with_retries(attempt, end_s=self._end_s)
        except NoNode as outage:
            if self.left_s():
                raise
            unknown = {**task, "why": str(outage), "hint": outage.hint}
            raise TaskTimeout(unknown, self.wait_s) from outage

    async def _call[ResultT](
        self, operation: Operation[..., ResultT], *args: Any, **kwargs: Any
    ) -> ResultT:
        call = partial(self._requests.call, operation, operation.bind(*args, **kwargs))
        result: ResultT = await self._requests.with_retries(call)
        return result


@contextmanager
def before_sending(options: Mapping[str, object]) -> Iterator[None]:
    """Mark an error's task as not run, unless an earlier call may have sent the same message ID."""
    try:
        yield
    except Error as error:
        error.may_have_run = bool(options.get("message_id"))
        raise


def check_options(method: str, options: Mapping[str, object], known: frozenset[str]) -> None:
    if unknown := options.keys() - known:
        raise TypeError(f"{method}() got an unexpected keyword argument {min(unknown)!r}")


def session_for(method: str, requests: RequestSender, options: RequestOptions) -> TaskSession:
    check_options(method, options, RequestOptions.__optional_keys__)
    return TaskSession(requests, options.get("wait_s", math.inf), options.get("on_question"))


async def request_value(
    requests: RequestSender, agent: str, data: object, returns: object, options: RequestOptions
) -> Any:
    from akshi_mesh.client.values import ResultReader

    reader = ResultReader(returns)
    session = session_for("request", requests, options)
    with before_sending(options):
        content = await session.data_content(data, options.get("files", ()))
    task = await session.completed(await session.send(agent, content, options))
    return reader.read(task, await requests.loaded_parts(task))
