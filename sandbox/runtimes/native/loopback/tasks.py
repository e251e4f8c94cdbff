"""The tasks of one process, and how a program that stays takes and answers them.

    GET  http://akshi.internal/task      waits for the next task
    POST http://akshi.internal/answer    ends it: {"parts": [...]} or {"error": "..."}

With `/task?tasks=one`, the program also gets {"cancel": ID}. With `/task?tasks=many`, it also gets
tasks while earlier ones wait, and names the task of each answer in the header `akshi-task`.
`akshi_agent.serve` calls these.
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
from sandbox.runtimes.base import Assignment
from sandbox.runtimes.native.loopback.calls import TASK_HEADER, OpenCall, TaskCalls, json_response
from sandbox.runtimes.native.loopback.last_prompt import LastPrompt
from sandbox.runtimes.native.loopback.server import WebRequest, WebResponse

HOST: Final = "akshi.internal"
PATHS: Final = ("/task", "/answer")
Message = dict[str, Any]  # of A2A 1.0


def text_of(parts: Sequence[Message]) -> str:
    r"""Return the parts of a message as text: other parts than text as one line of JSON each.

    >>> text_of([{"text": "Weather?"}, {"data": {"city": "Bergen"}}])
    'Weather?\n{"data":{"city":"Bergen"}}'
    """
    return "\n".join(
        str(part["text"]) if "text" in part else guest_json.write(part) for part in parts
    )


def name_in(request: WebRequest) -> tuple[str, bool]:
    """Return the task that a request names, and whether the program stands still meanwhile."""
    name, _, note = dict(request.headers).get(TASK_HEADER, "").partition(";")
    return name, note.strip() == "blocks"


class ProgramTask:
    """A task that a process has; `facts` are those of its `Run` frame.

    Attributes:
        frames: its host calls and its outcome.
        waits: call it when the task waits without a host call.
        is_taken: the program has got it.
        is_killed: the node has ended it, and the program may still work on it.
        is_marked: its next attempt can make no new call.
        is_resting: the program does nothing for it until the node sends a reply.
        blocks: while it waits, the program stands still.
        carried: its calls for requests that may be those of other tasks.
        last_prompt: only followed in a workspace, where a process has one task at a time.
    """

    def __init__(self, facts: Message, assignment: Assignment, waits: Callable[[], None]) -> None:
        self.id: str = facts["id"]
        self.facts = facts
        self.assignment = assignment
        self.waits = waits
        self.on_resume: Callable[[], None] = lambda: None  # after `is_resting`
        self._frames, self.frames = trio.open_memory_channel[Frame](math.inf)  # `calls` limits it
        self.calls = TaskCalls(self._frames, assignment.earlier_calls)
        self.cancelled = trio.Event()
        self.is_taken = self.is_killed = self.is_marked = self.is_resting = self.blocks = False
        self.carried: list[OpenCall] = []
        self.last_prompt = LastPrompt()

    @property
    def described(self) -> Message:
        """The task as the program gets it."""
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

    def end(self, outcome: Faulted | GuestReturned | None) -> None:
        """End the task, if it has not ended; without an outcome, its worker is lost."""
        if not self.calls.has_ended:
            self.calls.end()
            if outcome is not None and not self.is_killed:
                self._frames.send_nowait(outcome)
            self._frames.close()


class TaskTable:
    """The tasks that one process has not answered. `finish` is called with each answer.

    Attributes:
        stays: set when the program has asked for a task, so it stays between them.
        overlaps: the program takes a task while others wait.
    """

    def __init__(self, finish: Callable[[ProgramTask, GuestReturned], None]) -> None:
        self.tasks: dict[str, ProgramTask] = {}
        self.stays = trio.Event()
        self.overlaps = False
        self._finish = finish
        self._cancels: deque[str] = deque()  # of tasks in the table; the program has not heard
        self._changed = Signal()

    def add(self, task: ProgramTask) -> None:
        self.tasks[task.id] = task
        self.notify()

    def remove(self, task: ProgramTask) -> None:
        del self.tasks[task.id]
        if task.id in self._cancels:
            self._cancels.remove(task.id)

    def cancel(self, task: ProgramTask) -> None:
        """Tell the program that nobody wants the answer to `task`."""
        if task.id in self.tasks and not task.cancelled.is_set():
            task.cancelled.set()
            self._cancels.append(task.id)
            self.notify()

    def notify(self) -> None:
        """Wake those in `wait_changed`."""
        self._changed.notify()

    async def wait_changed(self) -> None:
        await self._changed.watch().wait()

    async def next(self, *, with_cancels: bool = False) -> ProgramTask | str:
        """Return the next task when there is one, or the id of a task that is cancelled."""
        self.stays.set()
        while True:
            for task in self.tasks.values():
                if not task.is_taken:
                    task.is_taken = True
                    self.notify()
                    return task
            if with_cancels and self._cancels:
                return self._cancels.popleft()
            await self.wait_changed()

    async def respond(self, request: WebRequest) -> WebResponse:
        """Return the response to a request at one of `PATHS`."""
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
        """End the task of an answer, if it is here: a program may answer twice."""
        name, _ = name_in(request)
        if not name and len(self.tasks) > 1:
            raise MalformedInput(f"name the task of the answer in the header {TASK_HEADER}")
        answer = _read_answer(request.body)
        if task := self.tasks.get(name or next(iter(self.tasks), "")):
            self._finish(task, answer)


def _read_answer(body: bytes) -> GuestReturned:
    """Return the outcome in the body of an answer.

    Raises:
        MalformedInput: neither parts nor an error.
    """
    try:
        answer = guest_json.read(body.decode(), chars_max=2 * guest_json.PARTS_BYTES_MAX)
    except UnicodeDecodeError as malformed:
        raise MalformedInput("not UTF-8") from malformed
    if isinstance(answer, dict) and isinstance(answer.get("error"), str):
        return GuestReturned(ok=False, text=answer["error"], fuel_used=0)
    parts = answer.get("parts") if isinstance(answer, dict) else None
    return GuestReturned(ok=True, text=guest_json.check_parts(parts), fuel_used=0)
