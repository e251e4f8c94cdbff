"""Answer the tasks of an Akshi node, in a native agent:

    from akshi_agent import serve

    def answer(task):
        return task.text.upper()

    serve(answer)

The program then stays, so that it loads its libraries only once. Needs nothing but Python 3.8. The
node puts this module into the jail of each agent.

The node must know the task of each request. So `serve` adds the header `akshi-task` to those of
`http.client` (urllib, requests) and of h11 (httpx, openai), also in threads that the task starts.
"""

from __future__ import annotations

import asyncio
import contextvars
import http.client
import inspect
import json
import os
import queue
import resource
import sys
import threading
import traceback
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, fields
from functools import partial
from typing import Any, Callable  # noqa: UP035 - of Python 3.8, too

HOST = "akshi.internal"
NODE = f"http://{HOST}"
_HEADER = "akshi-task"
_STACK_BYTES = 1 << 20  # of a thread; the jail counts all of it, and the usual size is 8 MiB
_THREADS_MAX = 320  # for `asyncio.to_thread`; a process has up to 256 tasks
_SPARE_CONNECTIONS_MAX = 4
_TIMEOUT_MS_MAX = (1 << 32) - 1
_current: contextvars.ContextVar[str] = contextvars.ContextVar("akshi_task")
_cancelled: set[str] = set()
_spare: list[http.client.HTTPConnection] = []
_shared_loops: list[asyncio.AbstractEventLoop] = []
os.register_at_fork(after_in_child=_spare.clear)


class RefusedByNode(Exception):
    """The node has refused a request, for example because the task is cancelled."""


@dataclass
class TaskMessage:
    """A reply of the sender, or an earlier turn; `role` is user or agent."""

    role: str
    parts: list[dict[str, Any]]
    text: str
    message_id: str
    metadata: dict[str, Any]


@dataclass
class Task:
    """The task that the agent was given; `parts` are those of A2A.

    `sender` may be an agent that passes on the tasks of many. Keep what one caller has told you
    under `principal`, which tells them apart. The tasks of one principal with the same `context_id`
    are a conversation. The methods raise `RefusedByNode`.
    """

    id: str
    sender: str
    principal: str
    parts: list[dict[str, Any]]
    text: str
    context_id: str = ""
    message_id: str = ""
    metadata: dict[str, Any] = field(default_factory=dict)
    reference_task_ids: list[str] = field(default_factory=list)

    @property
    def history(self) -> list[TaskMessage]:
        """The messages of the conversation before this task, oldest first."""
        return [TaskMessage(**one) for one in _request("/task/history", self.id)]

    @property
    def is_cancelled(self) -> bool:
        """True if nobody wants the answer any more."""
        return self.id in _cancelled

    def ask(
        self, question: str | list[dict[str, Any]], *, timeout: float | None = None
    ) -> TaskMessage:
        """Ask the sender, and return its reply. In a coroutine, use `ask_async`.

        After `timeout` seconds, take the question back and raise TimeoutError.
        """
        asked: dict[str, Any] = {"parts": _parts(question)}
        if timeout is not None:
            asked["timeout_ms"] = round(min(max(timeout, 0) * 1_000, _TIMEOUT_MS_MAX))
        reply = _request("/task/ask", _noted(self.id), asked)
        if reply is None:
            raise TimeoutError(f"no reply within {timeout} s")
        return TaskMessage(**reply)

    async def ask_async(
        self,
        question: str | list[dict[str, Any]],
        *,
        timeout: float | None = None,  # noqa: ASYNC109 - as `ask`; the node keeps the time
    ) -> TaskMessage:
        """Do as `ask`, and let other tasks run meanwhile."""
        asking = partial(self.ask, question, timeout=timeout)
        return await asyncio.get_running_loop().run_in_executor(None, asking)

    def write(self, text: str) -> None:
        """Show the sender the next piece of the answer. Only what `answer` returns counts."""
        _request("/task/write", self.id, {"text": text})

    def progress(self, text: str) -> None:
        """Tell the sender how far the work is."""
        _request("/task/progress", self.id, {"text": text})


def current_task() -> Task:
    """Return the task of this code, also in a program that reads it from standard input."""
    return _task_of(_request("/task/current", _current_name()))


def serve(answer: Callable[[Task], Any], *, overlap: bool | None = None) -> None:
    """Answer tasks until the node ends this program.

    `answer` is a function or a coroutine function. It returns a text, a dict (as data), or a list
    of parts. If it raises an exception, the task fails with it.

    While a task waits for the answer to a request, the next one begins: in the same event loop, or
    in another thread. A task that is alone runs in this thread. With `overlap=False`, each task
    ends before the next one begins. That is the default if the program has a global connection
    of `sqlite3`, which only one thread may use.
    """
    if overlap is None:
        found = list(vars(sys.modules["__main__"]).values())
        found += getattr(answer, "__globals__", {}).values()
        overlap = not any(type(one).__module__ == "sqlite3" for one in found)
    _name_requests()
    _hand_down_names()
    _TaskRunner(answer).run("/task?tasks=many" if overlap else "/task?tasks=one")


class _TaskRunner:
    """Takes tasks from the node in a thread, and runs each where there is room."""

    def __init__(self, answer: Callable[[Task], Any]) -> None:
        self._answer = answer
        self._is_async = inspect.iscoroutinefunction(answer)
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(_THREADS_MAX))
        _shared_loops.append(self._loop)
        self._has_loop = threading.Lock()  # taken by the thread that runs the loop
        self._has_main = threading.Lock()  # taken by the task in the thread of `run`
        self._for_main: queue.SimpleQueue[Task] = queue.SimpleQueue()
        self._futures: dict[str, Future[None] | None] = {}  # of the tasks without an answer

    def run(self, path: str) -> None:
        if self._is_async:
            self._has_loop.acquire()
            _allow_many_threads()
        threading.Thread(target=self._listen, args=(path,), daemon=True).start()
        if self._is_async:
            self._loop.run_forever()
        while True:
            self._begin(self._for_main.get(), self._has_main.release)

    def _listen(self, path: str) -> None:
        try:
            while True:
                news = _request(path, "")
                if "cancel" not in news:
                    self._place(_task_of(news))
                elif news["cancel"] in self._futures:
                    _cancelled.add(news["cancel"])
                    if future := self._futures.get(news["cancel"]):
                        future.cancel()
        finally:  # without this thread, the program would hang
            traceback.print_exc()
            os._exit(1)

    def _place(self, task: Task) -> None:
        self._futures[task.id] = None
        if self._is_async:
            contextvars.copy_context().run(self._begin, task)
        elif self._has_main.acquire(blocking=False):
            self._for_main.put(task)
        else:
            _allow_many_threads()
            try:
                threading.Thread(target=self._begin, args=(task,), daemon=True).start()
            except RuntimeError:  # the jail allows no further thread
                self._has_main.acquire()
                self._for_main.put(task)

    def _begin(self, task: Task, returned: Callable[[], None] = lambda: None) -> None:
        _current.set(task.id)
        try:
            said = self._answer(task)
        except (Exception, SystemExit) as failure:
            is_main = threading.current_thread() is threading.main_thread()
            if isinstance(failure, SystemExit) and is_main and len(self._futures) == 1:
                raise
            said = _logged(failure)
        returned()
        if not inspect.isawaitable(said):
            self._end(task, said)
            return
        if self._has_loop.acquire(blocking=False):
            _allow_many_threads()
            threading.Thread(target=self._loop.run_forever, daemon=True).start()
        future = asyncio.run_coroutine_threadsafe(self._finish(task, said), self._loop)
        if task.id in self._futures:
            self._futures[task.id] = future

    async def _finish(self, task: Task, coming: Any) -> None:
        try:
            said = await coming
        except asyncio.CancelledError as cancelled:
            said = _Failure(cancelled)
        except Exception as failure:
            said = _logged(failure)
        self._loop.run_in_executor(None, self._end, task, said)

    def _end(self, task: Task, said: Any) -> None:
        self._futures.pop(task.id, None)
        if not isinstance(said, _Failure):
            try:
                _request("/answer", task.id, {"parts": _parts(said)})
            except Exception as failure:
                said = _logged(failure)
        if isinstance(said, _Failure):
            _request("/answer", task.id, {"error": said.why})


class _Failure:
    """Stands for the answer of a task that has raised an exception."""

    def __init__(self, failure: BaseException) -> None:
        self.why = f"{type(failure).__name__}: {failure}"[:2_000].encode(errors="replace").decode()


def _logged(failure: BaseException) -> _Failure:
    traceback.print_exc()
    return _Failure(failure)


def _allow_many_threads() -> None:
    threading.stack_size(_STACK_BYTES)
    most = resource.getrlimit(resource.RLIMIT_NPROC)[1]
    resource.setrlimit(resource.RLIMIT_NPROC, (most, most))


def _task_of(facts: dict[str, Any]) -> Task:
    return Task(**{one.name: facts[one.name] for one in fields(Task)})


def _parts(said: Any) -> list[Any]:
    if isinstance(said, list):
        return said
    return [{"data": said}] if isinstance(said, dict) else [{"text": str(said)}]


def _request(path: str, name: str, body: object = None) -> Any:
    """Return the node's answer to a request for the task `name`."""
    data = None if body is None else json.dumps(body).encode()
    try:
        connection = _spare.pop()
    except IndexError:
        connection = http.client.HTTPConnection(HOST, timeout=None)
    headers = {"content-type": "application/json", _HEADER: name}
    connection.request("GET" if data is None else "POST", path, data, headers)
    response = connection.getresponse()
    text = response.read().decode()
    if response.status == 200 and len(_spare) < _SPARE_CONNECTIONS_MAX:
        _spare.append(connection)
    else:
        connection.close()
    if response.status == 200:
        return json.loads(text)
    with suppress(ValueError):
        error = json.loads(text)["error"]
        text = error if isinstance(error, str) else error["message"]
    raise RefusedByNode(text)


# --- the task of each request ---------------------------------------------------------------------


def _current_name() -> str:
    return _current.get(getattr(threading.current_thread(), "akshi_task", ""))


def _noted(name: str) -> str:
    """Return the header of a request that blocks its thread, which may be that of all tasks."""
    with suppress(RuntimeError):
        if asyncio.get_running_loop() in _shared_loops:
            return f"{name}; blocks"
    return name


def _name_requests() -> None:
    put_request = http.client.HTTPConnection.putrequest

    def put_named(connection: Any, *given: Any, **named: Any) -> None:
        put_request(connection, *given, **named)
        if name := _current_name():
            connection.putheader(_HEADER, _noted(name))

    _replace(http.client.HTTPConnection, "putrequest", put_named)
    try:
        import h11
    except ImportError:
        return
    construct = h11.Request.__init__

    def construct_named(request: Any, **named: Any) -> None:
        if (name := _current_name()) and not named.get("_parsed"):
            is_async = sys._getframe(1).f_code.co_flags & inspect.CO_COROUTINE
            named["headers"] = [*named["headers"], (_HEADER, name if is_async else _noted(name))]
        construct(request, **named)

    _replace(h11.Request, "__init__", construct_named)


def _hand_down_names() -> None:
    """Give threads the task of the code that starts them, and jobs that of their submitter."""
    start, submit = threading.Thread.start, ThreadPoolExecutor.submit

    def start_named(thread: Any) -> None:
        thread.akshi_task = _current_name()
        start(thread)

    def run_named(name: str, job: Callable[[], Any]) -> Any:
        _current.set(name)
        _replace(threading.current_thread(), "akshi_task", name)
        return job()

    def submit_named(pool: Any, job: Any, /, *given: Any, **named: Any) -> Any:
        return submit(pool, run_named, _current_name(), partial(job, *given, **named))

    _replace(threading.Thread, "start", start_named)
    _replace(ThreadPoolExecutor, "submit", submit_named)


def _replace(owner: object, name: str, value: object) -> None:
    setattr(owner, name, value)
