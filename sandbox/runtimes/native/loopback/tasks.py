"""Track a process's tasks, and serve the endpoints that a long-running agent polls.

    GET  http://akshi.internal/task      waits for the next task
    POST http://akshi.internal/answer    finishes it: {"parts": [...]} or {"error": "..."}

`/task?tasks=one` can also return {"cancel": ID}. `/task?tasks=many` additionally returns new tasks
while earlier ones are waiting; each answer must then identify its task in the `akshi-task` header.
`akshi_agent.serve` is a client for these endpoints.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

import trio

from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.hostcall import Faulted, Frame, GuestReturned
from sandbox.pacing.signal import Signal
from sandbox.rules.reserved_hosts import NATIVE_HOST
from sandbox.runtimes.base import Assignment
from sandbox.runtimes.native.in_jail.runner.frames import step_id
from sandbox.runtimes.native.loopback.calls import TASK_HEADER, OpenCall
from sandbox.runtimes.native.loopback.json_responses import json_response
from sandbox.runtimes.native.loopback.last_prompt import LastPrompt
from sandbox.runtimes.native.loopback.refused_downloads import RefusedDownloads
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse
from sandbox.runtimes.native.loopback.task_calls import TaskCalls

HOST: Final = NATIVE_HOST
PATHS: Final = ("/task", "/answer")
HELD_LINES_MAX: Final = 200  # of a replay; enough for a traceback and what led to it
Message = dict[str, Any]  # an A2A 1.0 Message


def text_of(parts: Sequence[Message]) -> str:
    r"""Join a message's parts into text, with each non-text part as a line of JSON.

    >>> text_of([{"text": "Weather?"}, {"data": {"city": "Bergen"}}])
    'Weather?\n{"data":{"city":"Bergen"}}'
    """
    return "\n".join(
        str(part["text"]) if "text" in part else guest_json.write(part) for part in parts
    )


def name_in(request: WebRequest) -> tuple[str, bool]:
    """Parse a request's `akshi-task` header into (task id, blocks).

    `blocks` is true if the agent's other tasks cannot run until this request is answered.
    """
    name, _, note = dict(request.headers).get(TASK_HEADER, "").partition(";")
    return name, note.strip() == "blocks"


class ProgramTask:
    """A task assigned to a native agent's process.

    Attributes:
        facts: the task as parsed JSON, including its ID, sender and message.
        frames: yields the task's host calls, then its outcome.
        waits: call this when the task is waiting without a pending host call.
        is_taken: the agent has received the task.
        is_killed: the node has ended the task, though the agent may still be working on it.
        is_marked: the task has been recorded as unsafe to retry, because some of its calls may
            have been attributed to another task.
        is_resting: the task is idle until its sender answers a question.
        blocks: the whole process is blocked while this task waits.
        carried: calls that arrived without a task ID and were recorded under this task, although
            another task may have made them.
        last_prompt: the outcome of the latest model request (coding agents only).
        refused_downloads: the package downloads that the node refused (coding agents only).
    """

    def __init__(self, facts: Message, assignment: Assignment, waits: Callable[[], None]) -> None:
        self.id: str = facts["id"]
        self.facts = facts
        self.assignment = assignment
        self.waits = waits
        self.on_resume: Callable[[], None] = lambda: None  # called when `is_resting` ends
        self._frames, self.frames = trio.open_memory_channel[Frame](math.inf)  # bounded by `calls`
        self.calls = TaskCalls(
            self._frames,
            assignment.earlier_calls,
            assignment.bodies,
            allows_large_uploads=assignment.allows_large_uploads,
            is_lone_prompt=assignment.is_lone_prompt,
            delays_new_calls=assignment.delays_new_calls,
            unsent=assignment.unsent,
            steps=assignment.steps,
        )
        self.cancelled = trio.Event()
        self.is_taken = self.is_killed = self.is_marked = self.is_resting = self.blocks = False
        self.carried: list[OpenCall] = []
        self.last_prompt = LastPrompt()
        self.refused_downloads = RefusedDownloads()
        self._held_lines = deque[Callable[[], None]](maxlen=HELD_LINES_MAX)

    @property
    def described(self) -> Message:
        """The task in the JSON form that the agent receives."""
        message = self.facts["message"]
        return {
            "id": self.id,
            "sender": self.facts["from"],
            "principal": self.facts["principal"],
            "parts": message["parts"],
            "text": text_of(message["parts"]),
            "context_id": message.get("contextId", self.id),
            "message_id": message.get("messageId", ""),
            "metadata": message.get("metadata") or {},
            "reference_task_ids": message.get("referenceTaskIds") or [],
        }

    def log(self, write_line: Callable[[], None]) -> None:
        """Write a line to the agent's log, unless an earlier attempt has passed this point.

        Such lines are only written if the replay fails, because they may then show why.
        """
        if self.calls.is_replaying:
            self._held_lines.append(write_line)
        else:
            write_line()

    def end(self, outcome: Faulted | GuestReturned | None) -> None:
        """End the task unless it has already ended.

        An outcome of None means the worker was lost.
        """
        if not self.calls.has_ended:
            while self._held_lines and self.calls.is_replaying:
                self._held_lines.popleft()()
            self.calls.end(is_interrupted=outcome is None or self.is_killed)
            if outcome is not None and not self.is_killed:
                self._frames.send_nowait(outcome)
            self._frames.close()


class TaskTable:
    """Holds an agent process's unfinished tasks, which the agent fetches and answers over HTTP.

    `finish` is called with each task and the result that the agent submitted for it.

    Attributes:
        stays: set once the agent polls for a task, which shows that it is long-running.
        overlaps: whether the agent accepts new tasks while others are waiting.
    """

    def __init__(self, finish: Callable[[ProgramTask, GuestReturned], None]) -> None:
        self.tasks: dict[str, ProgramTask] = {}
        self.stays = trio.Event()
        self.overlaps = False
        self._finish = finish
        self._cancels: deque[str] = deque()  # cancellations not yet delivered to the agent
        self.changed = Signal()

    def add(self, task: ProgramTask) -> None:
        self.tasks[task.id] = task
        self.changed.notify()

    def find(self, name: str) -> tuple[ProgramTask | None, int | None]:
        """Return the task with the ID `name`, or the task and number of the open step with it."""
        if name in self.tasks:
            return self.tasks[name], None
        for task in self.tasks.values():
            if task.id[:-8] != name[:-8]:
                continue
            if task.calls.steps is None:  # in a test run, the mock host tracks the steps
                return task, None
            for step in task.calls.open_steps:
                if step_id(task.id, step) == name:
                    return task, step
        return None, None

    def remove(self, task: ProgramTask) -> None:
        del self.tasks[task.id]
        if task.id in self._cancels:
            self._cancels.remove(task.id)

    def cancel(self, task: ProgramTask) -> None:
        """Mark `task` as cancelled, and queue a notification for the agent."""
        if task.id in self.tasks and not task.cancelled.is_set():
            task.cancelled.set()
            self._cancels.append(task.id)
            self.changed.notify()

    async def next(self, *, with_cancels: bool = False) -> ProgramTask | str:
        """Wait for the next task or, if `with_cancels` is set, the id of a cancelled task."""
        self.stays.set()
        while True:
            for task in self.tasks.values():
                if not task.is_taken:
                    task.is_taken = True
                    self.changed.notify()
                    return task
            if with_cancels and self._cancels:
                return self._cancels.popleft()
            await self.changed.watch().wait()

    async def respond(self, request: WebRequest) -> WebResponse:
        """Handle an agent's `GET /task` (wait for a task) or `POST /answer` (submit a result)."""
        match request.method, request.path, request.target.partition("?")[2]:
            case "GET", "/task", ("" | "tasks=one" | "tasks=many") as query:
                self.overlaps = query == "tasks=many"
                event = await self.next(with_cancels=bool(query))
                return json_response(
                    {"cancel": event} if isinstance(event, str) else event.described
                )
            case "POST", "/answer", "":
                try:
                    self._take_answer(request)
                except MalformedInput as malformed:
                    return json_response({"error": malformed.why}, 400)
                return json_response({})
            case _:
                return json_response({"error": "expected GET /task or POST /answer"}, 404)

    def _take_answer(self, request: WebRequest) -> None:
        """Finish the task that a POST /answer refers to. Duplicate answers are ignored."""
        name, _ = name_in(request)
        if not name and len(self.tasks) > 1:
            raise MalformedInput(
                f"several tasks are running, so pass the task id in the header {TASK_HEADER}"
            )
        answer = _read_answer(request.body)
        if task := self.tasks.get(name or next(iter(self.tasks), "")):
            self._finish(task, answer)


def _read_answer(body: bytes) -> GuestReturned:
    """Parse the body of a POST /answer.

    Raises:
        MalformedInput: the body contains neither valid parts nor an error.
    """
    try:
        answer = guest_json.read(body.decode(), chars_max=2 * guest_json.PARTS_BYTES_MAX)
    except UnicodeDecodeError as malformed:
        raise MalformedInput("the answer is not UTF-8") from malformed
    if isinstance(answer, dict) and isinstance(answer.get("error"), str):
        return GuestReturned(ok=False, text=answer["error"], fuel_used=0)
    parts = answer.get("parts") if isinstance(answer, dict) else None
    return GuestReturned(ok=True, text=guest_json.check_parts(parts), fuel_used=0)
