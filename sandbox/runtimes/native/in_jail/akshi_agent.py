"""Serve an Akshi node's tasks from a native Python agent.

    from akshi_agent import serve

    def answer(task):
        return task.text.upper()

    serve(answer)

The process keeps running between tasks, so it loads its libraries only once. The node provides this
module in every native agent's jail. It needs Python 3.8 or later, and no dependencies.

The node must know which task each HTTP request belongs to. `serve` therefore adds an `akshi-task`
header to requests made with `http.client` (urllib, requests) and h11 (httpx, openai), including
those from threads that the task starts.
"""

from __future__ import annotations

import asyncio
import base64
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
from functools import cached_property, partial
from typing import Any, Callable

HOST = "akshi.internal"
NODE = f"http://{HOST}"
_JOURNALS = f"journal.{HOST}"
_BLOBS = f"blobs.{HOST}"  # holds large parts; docs/spec/blobs.md
_HEADER = "akshi-task"
_PARTS_MAX = 64
_INLINE_BYTES_MAX = 48 << 10  # for all parts of a message, as JSON
_BLOB_BYTES_MAX = 32 << 20
_PIECE_BYTES = 240 << 10
_STACK_BYTES = 1 << 20  # per thread; the jail would count the default 8 MiB in full
_THREADS_MAX = 320  # for `asyncio.to_thread`; a process runs at most 256 tasks
_SPARE_CONNECTIONS_MAX = 4
_TIMEOUT_MS_MAX = (1 << 32) - 1
_current: contextvars.ContextVar[str] = contextvars.ContextVar("akshi_task")
_cancelled: set[str] = set()
_spare: dict[str, list[http.client.HTTPConnection]] = {}  # by host
_shared_loops: list[asyncio.AbstractEventLoop] = []
os.register_at_fork(after_in_child=_spare.clear)


class RefusedByNode(Exception):
    """The node rejected a request, for example because the task was cancelled."""


class BadInput(Exception):
    """Raise this to fail the task as `invalid-input`, which is not the agent's failure."""


class Rejected(Exception):
    """Raise this to say no. The task fails as `rejected`, and no batch sends it again."""


@dataclass
class TaskMessage:
    """A message in a task's conversation: a reply to the agent's question, or an earlier turn.

    `role` is "user" or "agent".
    """

    role: str
    parts: list[dict[str, Any]]
    text: str
    message_id: str
    metadata: dict[str, Any]


@dataclass
class Task:
    """A task for the agent. `parts` are its A2A message parts.

    `sender` may be an agent that forwards tasks from many callers, so store per-caller data under
    `principal`, which identifies the caller. Tasks with the same principal and `context_id` form a
    conversation. Methods can raise `RefusedByNode`.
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

    @cached_property
    def data(self) -> Any:
        """The first data part's value, or else the text parsed as JSON, or else None."""
        for part in self.parts:
            if "data" in part:
                return part["data"]
            if part.get("url", "").startswith("akshi-blob:data/"):
                return json.loads(_read_blob(part["url"], self.id))
        with suppress(ValueError, RecursionError):
            return json.loads(self.text)
        return None

    @property
    def history(self) -> list[TaskMessage]:
        """The messages of the conversation before this task, oldest first."""
        return [TaskMessage(**message) for message in _request("/task/history", self.id)]

    @cached_property
    def entries(self) -> list[JournalEntry]:
        """The journal entries to handle, if a schedule with `--entries` started this task."""
        name = self.metadata.get("entries_of")
        entries: list[JournalEntry] = []
        start = 0 if name else None
        while start is not None:
            body = {"journal": name, "start": start}
            page = _request("/entries", _header_value(self.id), body, host=_JOURNALS)
            columns = (page[key] for key in ("id", "tag", "text", "at_ms", "writer"))
            for entry_id, tag, text, at_ms, writer in zip(*columns):
                author, originator = page["writers"][writer]
                entries.append(JournalEntry(entry_id, tag, text, originator, author, at_ms))
            for index, place in enumerate(page.get("place", ()), start):
                entries[index].place = place
            for index, extras in page.get("extras", ()):
                vars(entries[start + index]).update(extras)
            start = page["next"]
        return entries

    @property
    def is_cancelled(self) -> bool:
        """Whether the task has been cancelled, so that its result is no longer needed."""
        return self.id in _cancelled

    def ask(
        self, question: str | list[dict[str, Any]], *, timeout: float | None = None
    ) -> TaskMessage:
        """Ask the sender a question and return the reply. In a coroutine, use `ask_async`.

        After `timeout` seconds, the question is cancelled and TimeoutError is raised.
        """
        asked: dict[str, Any] = {"parts": _fitted(_parts(question), self.id)}
        if timeout is not None:
            asked["timeout_ms"] = round(min(max(timeout, 0) * 1_000, _TIMEOUT_MS_MAX))
        reply = _request("/task/ask", _header_value(self.id), asked)
        if reply is None:
            raise TimeoutError(f"no reply within {timeout} s")
        reply["text"] = _text_of(reply["parts"], self.id)
        return TaskMessage(**reply)

    async def ask_async(
        self,
        question: str | list[dict[str, Any]],
        *,
        timeout: float | None = None,
    ) -> TaskMessage:
        """Like `ask`, but let other tasks run while waiting for the reply."""
        asking = partial(self.ask, question, timeout=timeout)
        return await asyncio.get_running_loop().run_in_executor(None, asking)

    def write(self, text: str) -> None:
        """Stream text to the sender as a preview. The result is still what `answer` returns."""
        _request("/task/write", self.id, {"text": text})

    def progress(self, text: str) -> None:
        """Send a progress message to the sender."""
        _request("/task/progress", self.id, {"text": text})


class _LargeTask(Task):
    """A task with text or data in blobs, which only take memory if the agent uses them."""

    @cached_property
    def text(self) -> str:  # type: ignore[override]
        return _text_of(self.parts, self.id)


@dataclass
class JournalEntry:
    """A journal entry. `author` and `at_ms` are None until it is committed."""

    id: str
    tag: str
    text: str
    originator: str
    author: str | None = None
    at_ms: int | None = None
    score: float | None = None  # the relevance of a search result
    place: str | None = field(default=None, compare=False, repr=False)
    record: str | None = field(default=None, compare=False, repr=False)  # the ID that it changed
    files: list[dict[str, Any]] = field(default_factory=list, compare=False, repr=False)


_ENTRY_KEYS = [key.name for key in fields(JournalEntry)]


@dataclass
class Journal:
    """A journal that `journal.open` returned. Methods can raise `RefusedByNode`."""

    name: str

    def append(self, tag: str, text: str) -> str:
        """Append an entry, and return its ID. It is only committed if the task succeeds."""
        return str(self._ask("/append", tag=tag, text=text)["id"])

    def read(self, after: str = "", limit: int = 100) -> tuple[list[JournalEntry], str | None]:
        """Return a page of entries, and the `after` cursor for the next page (None at the end)."""
        page = self._ask("/read", after=after, limit=limit)
        return _entries_of(page), page["next"]

    def find(self, query: str, *, mode: str = "hybrid", limit: int = 10) -> list[JournalEntry]:
        """Search the journal. `mode` is "keyword", "vector" (semantic) or "hybrid" (both)."""
        return _entries_of(self._ask("/find", query=query, mode=mode, limit=limit))

    def latest(self, tag: str = "*") -> dict[str, JournalEntry]:
        """Return the last committed entry of each tag that matches `tag`, where `*` is any text."""
        found: dict[str, JournalEntry] = {}
        after: str | None = ""
        while after is not None:
            page = self._ask("/latest", tag=tag, after=after)
            found.update((entry.tag, entry) for entry in _entries_of(page))
            after = page["next"]
        return found

    def _ask(self, path: str, **body: object) -> Any:
        task = _header_value(_current_task_id())
        return _request(path, task, {"journal": self.name, **body}, host=_JOURNALS)


class journal:
    """The journals that the agent was granted with `journal:NAME`."""

    open = Journal


def _entries_of(page: dict[str, Any]) -> list[JournalEntry]:
    return [
        JournalEntry(**{key: entry[key] for key in _ENTRY_KEYS if key in entry})
        for entry in page["entries"]
    ]


def current_task() -> Task:
    """Return the current task. This also works in an agent that reads its task from stdin."""
    return _task_of(_request("/task/current", _current_task_id()))


def serve(answer: Callable[[Task], Any], *, overlap: bool | None = None) -> None:
    """Call `answer` for each task until the node stops this process.

    `answer` is a regular or async function. It returns a string, a list of A2A parts, or data: a
    dict, or a list without dicts. If it raises an exception, the task fails with that error.

    While one task waits for an HTTP response, the next one starts, in the same event loop or in
    another thread. A task runs in the calling thread if that is free. With `overlap=False`, tasks
    run strictly one at a time. That is the default if the program has a global `sqlite3`
    connection, which only one thread may use.
    """
    if overlap is None:
        found = list(vars(sys.modules["__main__"]).values())
        found += getattr(answer, "__globals__", {}).values()
        overlap = not any(type(value).__module__ == "sqlite3" for value in found)
    _tag_requests()
    _propagate_task_ids()
    _TaskRunner(answer).run("/task?tasks=many" if overlap else "/task?tasks=one")


class _TaskRunner:
    """Polls the node for tasks, and runs each one in a thread or in the asyncio event loop."""

    def __init__(self, answer: Callable[[Task], Any]) -> None:
        self._answer = answer
        self._is_async = inspect.iscoroutinefunction(answer)
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(ThreadPoolExecutor(_THREADS_MAX))
        _shared_loops.append(self._loop)
        self._has_loop = threading.Lock()  # held once a thread runs the event loop
        self._has_main = threading.Lock()  # held while a task runs in the thread of `run`
        self._for_main: queue.SimpleQueue[Task] = queue.SimpleQueue()
        self._futures: dict[str, Future[None] | None] = {}  # unfinished tasks, by id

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
                event = _request(path, "")
                if "cancel" not in event:
                    self._dispatch(_task_of(event))
                elif event["cancel"] in self._futures:
                    _cancelled.add(event["cancel"])
                    if future := self._futures.get(event["cancel"]):
                        future.cancel()
        finally:  # without this thread, the program would hang
            traceback.print_exc()
            os._exit(1)

    def _dispatch(self, task: Task) -> None:
        self._futures[task.id] = None
        if self._is_async:
            contextvars.copy_context().run(self._begin, task)
        elif self._has_main.acquire(blocking=False):
            self._for_main.put(task)
        else:
            _allow_many_threads()
            try:
                threading.Thread(target=self._begin, args=(task,), daemon=True).start()
            except RuntimeError:  # the jail's thread limit was reached
                self._has_main.acquire()
                self._for_main.put(task)

    def _begin(self, task: Task, returned: Callable[[], None] = lambda: None) -> None:
        _current.set(task.id)
        try:
            result = self._answer(task)
        except (Exception, SystemExit) as failure:
            is_main = threading.current_thread() is threading.main_thread()
            if isinstance(failure, SystemExit) and is_main and len(self._futures) == 1:
                raise
            result = _logged(failure)
        returned()
        if not inspect.isawaitable(result):
            self._end(task, result)
            return
        if self._has_loop.acquire(blocking=False):
            _allow_many_threads()
            threading.Thread(target=self._loop.run_forever, daemon=True).start()
        future = asyncio.run_coroutine_threadsafe(self._finish(task, result), self._loop)
        if task.id in self._futures:
            self._futures[task.id] = future

    async def _finish(self, task: Task, pending: Any) -> None:
        try:
            result = await pending
        except asyncio.CancelledError as cancelled:
            result = _Failure(cancelled)
        except Exception as failure:
            result = _logged(failure)
        self._loop.run_in_executor(None, self._end, task, result)

    def _end(self, task: Task, result: Any) -> None:
        self._futures.pop(task.id, None)
        if not isinstance(result, _Failure):
            try:
                answer = _compact({"parts": _fitted(_parts(result), task.id)})
                _exchange("POST", "/answer", task.id, answer, HOST)
            except Exception as failure:
                result = _logged(failure)
        if isinstance(result, _Failure):
            _request("/answer", task.id, {"error": result.why})


class _Failure:
    """Takes the place of the result when a task's handler raises an exception."""

    def __init__(self, failure: BaseException) -> None:
        kind = "akshi:invalid-input" if isinstance(failure, BadInput) else type(failure).__name__
        if isinstance(failure, Rejected):
            kind = "akshi:rejected"
        self.why = f"{kind}: {failure}"[:2_000].encode(errors="replace").decode()


def _logged(failure: BaseException) -> _Failure:
    if not isinstance(failure, (BadInput, Rejected)):
        traceback.print_exc()
    return _Failure(failure)


def _allow_many_threads() -> None:
    threading.stack_size(_STACK_BYTES)
    hard_limit = resource.getrlimit(resource.RLIMIT_NPROC)[1]
    resource.setrlimit(resource.RLIMIT_NPROC, (hard_limit, hard_limit))


def _task_of(facts: dict[str, Any]) -> Task:
    values = {spec.name: facts[spec.name] for spec in fields(Task)}
    if not any(map(_is_stored_content, facts["parts"])):
        return Task(**values)
    task = _LargeTask(**values)
    del task.text  # the node's text has references in place of the content
    return task


def _is_stored_content(part: dict[str, Any]) -> bool:
    return str(part.get("url")).startswith(("akshi-blob:text/", "akshi-blob:data/"))


def _text_of(parts: list[dict[str, Any]], task_id: str) -> str:
    """Join `parts` as the node would if their text and data were inline."""
    lines = []
    for part in parts:
        inline = dict(part)
        if _is_stored_content(part):
            text = _read_blob(inline.pop("url"), task_id).decode()
            is_text = part["url"].startswith("akshi-blob:text/")
            inline = {"text": text} if is_text else {"data": json.loads(text), **inline}
        lines.append(inline["text"] if "text" in inline else _compact(inline).decode())
    return "\n".join(lines)


def _parts(result: Any) -> list[Any]:
    if isinstance(result, list) and any(isinstance(item, dict) for item in result):
        return result
    return [{"data": result}] if isinstance(result, (dict, list)) else [{"text": str(result)}]


def _fitted(parts: list[Any], task_id: str) -> list[Any]:
    """Return `parts`, with the largest moved into blobs until the rest fits into a message."""
    if len(parts) > _PARTS_MAX or not all(isinstance(part, dict) for part in parts):
        return parts  # the node refuses these, so store none of them
    encoders: dict[str, Any] = {"text": str.encode, "raw": _from_base64, "data": _compact}
    parts = [dict(part) for part in parts]
    sizes = [len(_compact(part)) + 1 for part in parts]
    for index, part in sorted(enumerate(parts), key=lambda pair: -sizes[pair[0]]):
        kind = next((kind for kind in encoders if part.get(kind)), None)
        if sum(sizes) >= _INLINE_BYTES_MAX and kind and "url" not in part:
            url = _write_blob(encoders[kind](part.pop(kind)), task_id)
            part["url"] = url.replace("raw", kind, 1)
            sizes[index] = len(_compact(part)) + 1
    return parts


def _from_base64(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")  # A2A allows both alphabets, and no padding


def _compact(value: object) -> bytes:
    try:
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
        return text.encode()
    except ValueError as invalid:  # the node refuses the same values, but does not look into blobs
        raise RefusedByNode(f"the message is not valid JSON: {invalid}") from None


def _read_blob(url: str, task_id: str) -> bytearray:
    _, cid, size = url.split("/")
    content = bytearray()
    for offset in range(0, int(size), _PIECE_BYTES):
        content += _exchange("GET", f"/{cid}/{offset}", task_id, None, _BLOBS)
    return content


def _write_blob(content: bytes, task_id: str) -> str:
    size = len(content)
    if size > _BLOB_BYTES_MAX:
        raise RefusedByNode(f"a part has {size:,} bytes, but the limit is 32 MiB; split it")
    for offset in range(0, size, _PIECE_BYTES):
        piece = content[offset : offset + _PIECE_BYTES]
        url = _exchange("PUT", f"/{size}/{offset}", task_id, piece, _BLOBS)
    return url.decode()


def _request(path: str, name: str, body: object = None, host: str = HOST) -> Any:
    """Send a request to the node for the task with id `name`, and return the JSON response."""
    data = None if body is None else json.dumps(body).encode()
    return json.loads(_exchange("GET" if data is None else "POST", path, name, data, host))


def _exchange(method: str, path: str, name: str, data: bytes | None, host: str) -> bytes:
    spare = _spare.setdefault(host, [])
    try:
        connection = spare.pop()
    except IndexError:
        connection = http.client.HTTPConnection(host, timeout=None)
    headers = {"content-type": "application/json", _HEADER: name}
    connection.request(method, path, data, headers)
    response = connection.getresponse()
    content = response.read()
    if response.status == 200 and len(spare) < _SPARE_CONNECTIONS_MAX:
        spare.append(connection)
    else:
        connection.close()
    if response.status == 200:
        return content
    text = content.decode()
    with suppress(ValueError):
        error = json.loads(text)["error"]
        text = error if isinstance(error, str) else error["message"]
    raise RefusedByNode(text)


# --- the task of each request ---------------------------------------------------------------------


def _current_task_id() -> str:
    return _current.get(getattr(threading.current_thread(), "akshi_task", ""))


def _header_value(name: str) -> str:
    """Return the `akshi-task` header value for the task id `name`.

    It ends in "; blocks" if the request will block an event loop that other tasks share.
    """
    with suppress(RuntimeError):
        if asyncio.get_running_loop() in _shared_loops:
            return f"{name}; blocks"
    return name


def _tag_requests() -> None:
    """Patch `http.client` and h11 to add the current task's id to every request."""
    put_request = http.client.HTTPConnection.putrequest

    def put_named(connection: Any, *given: Any, **named: Any) -> None:
        put_request(connection, *given, **named)
        if name := _current_task_id():
            connection.putheader(_HEADER, _header_value(name))

    _replace(http.client.HTTPConnection, "putrequest", put_named)
    try:
        import h11
    except ImportError:
        return
    construct = h11.Request.__init__

    def construct_named(request: Any, **named: Any) -> None:
        if (name := _current_task_id()) and not named.get("_parsed"):
            is_async = sys._getframe(1).f_code.co_flags & inspect.CO_COROUTINE
            named["headers"] = [
                *named["headers"],
                (_HEADER, name if is_async else _header_value(name)),
            ]
        construct(request, **named)

    _replace(h11.Request, "__init__", construct_named)


def _propagate_task_ids() -> None:
    """Make new threads and thread pool jobs inherit the current task id."""
    start = threading.Thread.start
    submit = ThreadPoolExecutor.submit

    def start_named(thread: Any) -> None:
        thread.akshi_task = _current_task_id()
        start(thread)

    def run_named(name: str, job: Callable[[], Any]) -> Any:
        _current.set(name)
        _replace(threading.current_thread(), "akshi_task", name)
        return job()

    def submit_named(pool: Any, job: Any, /, *given: Any, **named: Any) -> Any:
        return submit(pool, run_named, _current_task_id(), partial(job, *given, **named))

    _replace(threading.Thread, "start", start_named)
    _replace(ThreadPoolExecutor, "submit", submit_named)


def _replace(owner: object, name: str, value: object) -> None:
    setattr(owner, name, value)
