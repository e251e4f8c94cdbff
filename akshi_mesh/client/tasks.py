"""Send a task and follow it to its result, for both clients."""

import math
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, TypedDict

from akshi_mesh.api.operation import BRIEF_WAIT_S, Operation
from akshi_mesh.client.errors import InputRequired, InvalidInput, NotCompleted
from akshi_mesh.client.parts import is_invalid_input, parts_of
from akshi_mesh.client.requests import RequestSender, expecting_a_node
from identity.blobs import fits_inline, kind_of
from sync.tasks.states import TaskState

# Receives an agent's question and returns the reply. With `AsyncClient`, it can be async.
OnQuestion = Callable[[str], str | Awaitable[str]]
Task = dict[str, Any]  # a `TaskInfo`
WAIT_S: Final = 20.0  # duration of one long-poll request


class RequestOptions(TypedDict, total=False):
    """The keyword arguments that `request` shares with `ask`."""

    message_id: str | None
    wait_s: float
    context_id: str | None
    metadata: Mapping[str, Any] | None
    on_question: OnQuestion | None
    at_least_once: bool


class TaskSession:
    """Follows one task from submission to result. Message ids make every request idempotent."""

    def __init__(
        self, requests: RequestSender, wait_s: float, on_question: OnQuestion | None
    ) -> None:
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


async def request_value(
    requests: RequestSender, agent: str, data: object, returns: object, options: RequestOptions
) -> Any:
    from akshi_mesh.client.values import ResultReader, to_json

    if unknown := options.keys() - RequestOptions.__optional_keys__:
        raise TypeError(f"request() got an unexpected keyword argument {min(unknown)!r}")
    reader = ResultReader(returns)
    session = TaskSession(
        requests, options.pop("wait_s", math.inf), options.pop("on_question", None)
    )
    task = await session.send_data(agent, to_json(data), options)
    return reader.read(task, await requests.loaded_parts(task))
