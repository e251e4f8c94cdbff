"""The handles of a sent task, for both clients."""

from __future__ import annotations  # so that `inspect.signature` works for users

import math
from typing import TYPE_CHECKING, Any, overload

from akshi_mesh.client.files import Files, ResultFile, download_files
from akshi_mesh.client.generated import GeneratedTaskHandleMixin
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.tasks import (
    OnQuestion,
    RequestOptions,
    TaskSession,
    before_sending,
    session_for,
)
from sync.tasks.states import TaskState

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from akshi_mesh.features.task.operations import TaskInfo, TimelineEntry


class AsyncTaskHandle:
    """A task on the node, from `AsyncClient.send` or `AsyncClient.task`.

    The task continues without its handle. Save `id` to find it again, even in another process.
    """

    id: str

    def __init__(
        self,
        requests: RequestSender,
        task_id: str,
        wait_s: float = math.inf,
        on_question: OnQuestion | None = None,
    ) -> None:
        self.id = task_id
        self._requests = requests
        self._wait_s = wait_s
        self._on_question = on_question

    def __repr__(self) -> str:
        return f"<AsyncTaskHandle {self.id}>"

    async def info(self) -> TaskInfo:
        """Return all that the node knows about the task now, such as `why` it is waiting."""
        return await self._session().get(self.id)

    async def timeline(self) -> list[TimelineEntry]:
        """Return the task's steps, decisions, approvals, calls and subtasks, oldest first.

        Only the owner of the agent's node has them. The list is empty on any other node.
        """
        return await self._session().timeline(self.id)

    async def state(self) -> TaskState:
        """Return the task's current state."""
        return TaskState((await self.info())["state"])

    @overload
    async def result[ValueT = Any](
        self,
        *,
        returns: type[ValueT] | None,
        wait_s: float | None = None,
        on_question: OnQuestion | None = None,
    ) -> ValueT: ...

    @overload
    async def result[ValueT = Any](
        self,
        *,
        returns: TypeForm[ValueT],
        wait_s: float | None = None,
        on_question: OnQuestion | None = None,
    ) -> ValueT: ...

    @overload
    async def result(
        self,
        *,
        returns: object = None,
        wait_s: float | None = None,
        on_question: OnQuestion | None = None,
    ) -> Any: ...

    async def result(
        self,
        *,
        returns: object = None,
        wait_s: float | None = None,
        on_question: OnQuestion | None = None,
    ) -> Any:
        """Wait until the task completes, and return its first data part, or else its text.

        `returns` converts the result, as in `request`, which also has the same errors. `wait_s`
        and `on_question` default to the values that `send` got. A timeout leaves the task running.
        """
        from akshi_mesh.client.values import ResultReader

        reader = ResultReader(returns)
        task = await self._session(wait_s, on_question).result_of(self.id)
        parts = await self._requests.loaded_parts(task)
        if returns in (None, str) and not any("data" in part for part in parts):
            return "\n".join(part["text"] for part in parts if "text" in part)
        return reader.read(task, parts)

    async def files(self, *, wait_s: float | None = None) -> list[ResultFile]:
        """Wait as `result` does, and download the files of the result."""
        task = await self._session(wait_s).result_of(self.id)
        return await download_files(self._requests, task)

    async def reply(
        self, message: object = "", *, files: Files = (), question_id: str | None = None
    ) -> None:
        """Answer the agent's question with a message as for `send`. Then call `result` again.

        With `question_id`, from `InputRequired`, the reply is refused unless that question is open.
        """
        session = self._session()
        await session.reply(self.id, await session.content(message, files), question_id)

    async def cancel(self) -> None:
        """Withdraw the task, or ask its node to stop it. A finished task keeps its result."""
        await self._session().cancel(self.id)

    def _session(
        self, wait_s: float | None = None, on_question: OnQuestion | None = None
    ) -> TaskSession:
        wait_s = self._wait_s if wait_s is None else wait_s
        return TaskSession(self._requests, wait_s, on_question or self._on_question)


class TaskHandle(GeneratedTaskHandleMixin):
    """A task on the node, from `Client.send` or `Client.task`."""

    id: str

    def __init__(self, handle: AsyncTaskHandle) -> None:
        self.id = handle.id
        self._twin = handle

    def __repr__(self) -> str:
        return f"<TaskHandle {self.id}>"


async def send_task(
    requests: RequestSender, agent: str, message: object, options: RequestOptions
) -> AsyncTaskHandle:
    session = session_for("send", requests, options)
    with before_sending(options):
        content = await session.content(message, options.get("files", ()))
    task = await session.send(agent, content, options, wait_s=0.0)
    return AsyncTaskHandle(requests, task["id"], session.wait_s, session.on_question)
