"""The Python SDK for agents, on top of the `wit_world` that componentize-py generates.

import akshi

def answer(task: akshi.Task) -> str:
    akshi.journal.append("seen", task.text)
    return "hello"

WitWorld = akshi.agent(answer)

This module has every host function, with Python types; docs/spec/agent-abi.md describes them. If
the node refuses a call, the function raises `Fault`: catch it, or let it end the task. Each
function of a capability has a sibling `NAME_async`, for `asyncio.gather`.
"""

import base64
import errno
import functools
import io
import json
import struct
import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar

from akshi_values import (
    Charge,
    Document,
    Ended,
    Entry,
    Fault,
    File,
    GiveUp,
    Json,
    Message,
    Note,
    Parts,
    Piece,
    Reply,
    Response,
    Rows,
    Section,
    Task,
    ToolAnswer,
    ToolCall,
    Value,
    is_file,
    joined,
)
from componentize_py_types import Err
from wit_world.imports import a2a as _a2a
from wit_world.imports import database as _database
from wit_world.imports import filesystem as _filesystem
from wit_world.imports import http_fetch as _http_fetch
from wit_world.imports import inference as _inference
from wit_world.imports import journal as _journal
from wit_world.imports import mcp as _mcp
from wit_world.imports import spend as _spend
from wit_world.imports import task as _task

if TYPE_CHECKING:
    from akshi_assistant import Assistant, Tool, ToolSource, Unfinished

__all__ = [
    "Assistant",
    "Charge",
    "Document",
    "Ended",
    "Entry",
    "Fault",
    "File",
    "GiveUp",
    "Json",
    "Message",
    "Note",
    "Parts",
    "Piece",
    "Reply",
    "Response",
    "Rows",
    "Section",
    "Task",
    "Tool",
    "ToolAnswer",
    "ToolCall",
    "Unfinished",
    "Value",
    "a2a",
    "agent",
    "agents",
    "database",
    "files",
    "filesystem",
    "http",
    "inference",
    "journal",
    "mcp",
    "spend",
    "task",
]
_PARTS_BYTES_MAX = 48 << 10  # as JSON; longer parts become blobs
_PIECE_BYTES = 240 << 10
_BLOCK_BYTES = 128 << 10  # that an open file reads at once
_BLOCKS_MAX = 16
_WRITTEN_CHARS_MAX = 8 << 10  # of one call, in any script
_TIMEOUT_MS_MAX = (1 << 32) - 1
_BLOBS = "http://blobs.akshi.internal"
_READER = "http://reader.akshi.internal"
_THREADS_MAX = 64  # as many calls as a node keeps open for one task
_Parameters = ParamSpec("_Parameters")
_ResultT = TypeVar("_ResultT")


def _async(
    function: Callable[_Parameters, _ResultT],
) -> Callable[_Parameters, Coroutine[Any, Any, _ResultT]]:
    """Return the sibling of a function, during which the loop goes on."""

    @functools.wraps(function)
    async def sibling(*arguments: _Parameters.args, **named: _Parameters.kwargs) -> _ResultT:
        return await _awaited(functools.partial(function, *arguments, **named))

    sibling.__name__ += "_async"
    return sibling


async def _awaited(call: Callable[[], _ResultT]) -> _ResultT:
    """Make a call in a thread, as in a test. The node's Python runtime replaces this function."""
    if sys.platform == "wasi":  # a component of its own has none
        return call()
    import asyncio

    return await asyncio.get_running_loop().run_in_executor(_threads(), call)


@functools.cache
def _threads() -> Any:
    from concurrent.futures import ThreadPoolExecutor

    return ThreadPoolExecutor(_THREADS_MAX)


def _together(jobs: Sequence[Callable[[], _ResultT]]) -> list[_ResultT]:
    """Return the results of `jobs`. The node's Python runtime lets them overlap instead."""
    return [job() for job in jobs]


def agent(answer: Callable[[Task], str | Parts | Message]) -> type:
    """Return the class that componentize-py needs, for a function from task to text or parts.

    A fault that `answer` does not catch fails the task with its code and reason. Any other
    exception is a bug and traps.
    """

    class WitWorld:
        def run(self, task: str) -> str:
            try:
                given = Task.parse(task)
                _loaded(given.parts)
                value = answer(given)
                if isinstance(value, Message):
                    return f'{{"parts":{_written(value.parts)}}}'
                return _written(_answered(value))
            except (GiveUp, Fault) as failure:
                raise Err(str(failure)) from failure
            except Err as refusal:
                raise Err(str(_fault(refusal))) from refusal

    return WitWorld


def _answered(value: object) -> Parts:
    """Return the parts of an answer: a text, bytes, a dict as data, or a list of parts."""
    match value:
        case str():
            return [{"text": value}]
        case bytes():
            return [files.part(value)]
        case dict():
            return [{"data": value}]
        case [dict(), *_]:
            return list(value)
    raise TypeError(f"answer() returned {_named(value)}, expected str")


def _named(value: object) -> str:
    return "None" if value is None else f"{type(value).__name__} {value!r:.80}"


def _loaded(parts: Parts) -> Parts:
    """Put long texts and data back into their parts. Files are read on demand."""
    for part in parts:
        kind = part.get("url", "").partition("/")[0]
        if kind in ("akshi-blob:text", "akshi-blob:data"):
            text = files.read(part).decode()
            del part["url"]
            part.update({"text": text} if kind.endswith("text") else {"data": json.loads(text)})
    return parts


def _written(parts: Parts) -> str:
    """Return `parts` as JSON, with the longest contents as blobs until the rest fits."""
    if len(text := json.dumps(parts)) <= _PARTS_BYTES_MAX:
        return text
    del text  # the memory of an agent is small
    encoders: Json = {"text": str.encode, "raw": base64.b64decode, "data": _compact}
    parts = [dict(part) for part in parts]
    sizes = [len(_compact(part)) + 1 for part in parts]
    for at, part in sorted(enumerate(parts), key=lambda one: -sizes[one[0]]):
        kind = next((kind for kind in encoders if part.get(kind)), None)
        if sum(sizes) >= _PARTS_BYTES_MAX and kind is not None:
            part["url"] = _stored(encoders[kind](part.pop(kind))).replace("raw", kind, 1)
            sizes[at] = len(_compact(part)) + 1
    return _compact(parts).decode()


def _compact(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _stored(data: bytes) -> str:
    """Store a blob, and return its URL (docs/spec/blobs.md)."""
    for at in range(0, len(data), _PIECE_BYTES):
        piece = bytes(data[at : at + _PIECE_BYTES])
        reply = http.fetch(f"{_BLOBS}/{len(data)}/{at}", method="PUT", body=piece)
    return str(reply.text)


class files:
    """The files of a task and of its answer, of up to 32 MiB each. Always allowed."""

    @staticmethod
    def read(part: Json) -> bytes:
        """Return the content of one of `task.files`."""
        whole = io.BytesIO()
        whole.writelines(files.pieces(part))
        return whole.getvalue()

    @staticmethod
    def pieces(part: Json) -> Iterator[bytes]:
        """Return the same in pieces, for a file that does not fit into memory."""
        if "raw" in part:
            yield base64.b64decode(part["raw"])
            return
        if not part.get("url", "").startswith("akshi-blob:"):
            raise ValueError("this part is no file: take one of task.files")
        _, cid, size = part["url"].split("/")
        for offset in range(0, int(size), _PIECE_BYTES):
            yield http.fetch(f"{_BLOBS}/{cid}/{offset}").body

    @staticmethod
    def text(file: str | Json, *, after: str = "") -> Document:
        """Return the text of a PDF, an office file, a mail, a web page, a table or a text.

        `file` is one of `task.files`, or a path below an allowed directory, which needs
        `filesystem`. A long text comes in turns: pass `next` of the answer as `after`.
        A file that cannot be read raises nothing; `notes` say what is missing, and why.
        """
        if isinstance(file, str):
            url, asked = f"{_READER}/file", {"path": file}
        elif is_file(file):
            keys = ("raw", "url", "filename", "mediaType")
            url, asked = f"{_READER}/part", {key: file[key] for key in keys if file.get(key)}
        else:
            raise ValueError("this part is no file: take one of task.files")
        request = {"url": url, "method": "POST", "body": json.dumps(asked | {"after": after})}
        answer = json.loads(_call(_http_fetch.fetch, json.dumps(request)))
        return Document.read(json.loads(answer["body"]))

    @staticmethod
    def part(data: bytes, filename: str = "", media_type: str = "") -> Json:
        """Return a file as a part, for the list that `answer` returns or for `a2a.send`."""
        named = {"filename": filename, "mediaType": media_type}
        part = {key: text for key, text in named.items() if text}
        if len(data) <= _PARTS_BYTES_MAX:
            return part | {"raw": _base64(data)}
        return part | {"url": _stored(data)}

    @staticmethod
    def image(part: Json) -> Json:
        """Return one of `task.files` with its content, as an image of a prompt."""
        if "raw" in part or not part.get("url", "").startswith("akshi-blob:"):
            return {key: part[key] for key in ("raw", "url", "mediaType") if key in part}
        raw = _joined(map(_base64, files.pieces(part)))  # whole pieces need no padding
        return {"raw": raw, "mediaType": part.get("mediaType")}


class inference:
    """Ask a language model."""

    @staticmethod
    def prompt(
        prompt: str | Sequence[tuple[str, str] | Json],
        *,
        model: str | None = None,
        max_tokens: int | None = None,
        temperature: float | None = None,
        stop: Sequence[str] = (),
        tools: Sequence[Json] = (),
        schema: Json | None = None,
        images: Sequence[Json] = (),
        tool_choice: str | Json | None = None,
        parallel_tool_calls: bool | None = None,
        reasoning_effort: str | None = None,
        strict: bool | None = None,
        json_object: bool = False,
        stream: bool = False,
    ) -> Reply:
        """Ask a model.

        `prompt` is a text, or messages: (role, content) pairs of system, user or assistant, or
        objects as in docs/spec/agent-abi.md. `tools` are definitions of MCP, and `schema` is the
        JSON schema of the answer. `Assistant` calls the tools that the model asks for. `images`
        belong to the last message; they may be `task.files`, as may those in a message. With
        `stream`, the sender of the task sees the text while the model writes it.
        """
        if isinstance(prompt, str) and not images:
            request: Json = {"prompt": prompt}
        else:
            request = {"messages": _messages(prompt, images)}
        more = {
            "model": model,
            "max_tokens": max_tokens,
            "temperature": temperature,
            "schema": schema,
            "stop": list(stop) or None,
            "tools": list(tools) or None,
            "tool_choice": tool_choice,
            "parallel_tool_calls": parallel_tool_calls,
            "reasoning_effort": reasoning_effort,
            "strict": strict,
            "json_object": json_object or None,
            "stream": stream or None,
        }
        request |= {key: value for key, value in more.items() if value is not None}
        answer = json.loads(_call(_inference.prompt, _joined(_pieces(request))))
        used = answer.get("usage") or {}
        return Reply(
            answer["text"],
            answer["model"],
            answer["finish"],
            used.get("tokens_in"),
            used.get("tokens_out"),
            answer.get("cost"),
            [ToolCall.read(call) for call in answer.get("tool_calls", ())],
            answer.get("reasoning_content"),
            answer.get("extra_content"),
            answer.get("refusal"),
        )

    @staticmethod
    def embed(texts: Sequence[str], *, model: str | None = None) -> list[tuple[float, ...]]:
        """Return a vector for each of up to 16 texts: those of similar texts are close together."""
        request = {"embed": list(texts)} | ({} if model is None else {"model": model})
        answer = json.loads(_call(_inference.prompt, json.dumps(request)))
        found = map(base64.b64decode, answer["embeddings"])
        return [struct.unpack(f"<{len(vector) // 4}f", vector) for vector in found]

    prompt_async = staticmethod(_async(prompt))
    embed_async = staticmethod(_async(embed))


def _messages(prompt: str | Sequence[tuple[str, str] | Json], images: Sequence[Json]) -> list[Json]:
    given: Sequence[Any] = [("user", prompt)] if isinstance(prompt, str) else prompt
    messages: list[Json] = [
        {"role": one[0], "content": one[1]} if isinstance(one, tuple) else dict(one)
        for one in given
    ]
    for message in messages:
        if shown := [*message.get("images", ()), *(images if message is messages[-1] else ())]:
            message["images"] = list(map(files.image, shown))
    return messages


def _pieces(table: Json) -> Iterator[str]:
    """Yield a prompt as JSON, with its images as they are: `json` makes three copies of each."""
    key = next((key for key in ("messages", "images", "raw") if key in table), None)
    value = table.get(key or "")
    is_plain = isinstance(value, str) and '"' not in value and "\\" not in value
    if not is_plain and not (isinstance(value, list) and all(type(one) is dict for one in value)):
        yield json.dumps(table)
        return
    rest = {name: one for name, one in table.items() if name != key}
    yield json.dumps({**rest, key: "" if is_plain else []})[:-2]
    if isinstance(value, str):
        yield from (value, '"}')
        return
    for number, one in enumerate(value or ()):
        yield from ("," if number else "", *_pieces(one))
    yield "]}"


def _joined(pieces: Iterable[str]) -> str:
    """Return a text that may be long, or raise Fault if a host call has no room for its copy."""
    try:
        text = "".join(pieces)
        bytes(len(text))  # without this room, the call would trap
    except MemoryError:
        raise Fault("invalid", "the prompt does not fit into memory: use smaller images") from None
    return text


class journal:
    """The agent's own append-only journal."""

    @staticmethod
    def append(tag: str, text: str) -> str:
        """Append an entry, and return its id. Others see it after the task has succeeded."""
        return str(json.loads(_call(_journal.append, tag, text))["id"])

    @staticmethod
    def read(after: str = "", limit: int = 100) -> tuple[list[Entry], str | None]:
        """Return entries in order, and the next value for `after`, or None at the end."""
        answer = json.loads(_call(_journal.read, after, limit))
        return [Entry.read(entry) for entry in answer["entries"]], answer["next"]

    @staticmethod
    def search(query: str, limit: int = 10) -> list[Entry]:
        """Return the entries that best match the words of `query`, best first."""
        answer = json.loads(_call(_journal.search, query, limit))
        return [Entry.read(entry) for entry in answer["entries"]]

    @staticmethod
    def find(query: str, *, mode: str = "hybrid", limit: int = 10) -> list[Entry]:
        """Return the best entries for `query`; `mode` is keyword, vector or hybrid."""
        request = json.dumps({"query": query, "mode": mode, "limit": limit})
        answer = json.loads(_call(_journal.find, request))
        return [Entry.read(entry) for entry in answer["entries"]]

    append_async = staticmethod(_async(append))
    read_async = staticmethod(_async(read))
    search_async = staticmethod(_async(search))
    find_async = staticmethod(_async(find))


class database:
    """The agent's own SQLite database; changes are committed when the task succeeds."""

    @staticmethod
    def query(sql: str, *parameters: Value) -> Rows:
        return _rows(_call(_database.query, sql, _values(parameters)))

    @staticmethod
    def execute(sql: str, *parameters: Value) -> Rows:
        return _rows(_call(_database.execute, sql, _values(parameters)))

    query_async = staticmethod(_async(query))
    execute_async = staticmethod(_async(execute))


class http:
    """HTTP requests."""

    @staticmethod
    def fetch(
        url: str,
        *,
        method: str = "GET",
        headers: dict[str, str] | None = None,
        body: str | bytes | None = None,
        timeout_ms: int | None = None,
        payment: str | None = None,
    ) -> Response:
        request: Json = {"url": url, "method": method}
        if headers:
            request["headers"] = headers
        if isinstance(body, bytes):
            request["body_base64"] = _base64(body)
        elif body is not None:
            request["body"] = body
        more = {"timeout_ms": timeout_ms, "payment": payment}
        request |= {key: value for key, value in more.items() if value is not None}
        answer = json.loads(_call(_http_fetch.fetch, json.dumps(request)))
        return Response(
            answer["status"],
            answer["headers"],
            _bytes(answer, "body", "body_base64"),
            answer["url"],
            answer.get("payment_required"),
            tuple(answer.get("payment_offers", ())),
        )

    fetch_async = staticmethod(_async(fetch))


class a2a:
    """Tasks for other agents, on this node or another."""

    @staticmethod
    def send(target: str, message: str | Parts) -> str:
        """Send a task to did:key:…/agent, petname/agent or self/agent, and return its id."""
        return _call(_a2a.send, target, _written(_parts(message)))

    @staticmethod
    def is_at_work(task_id: str) -> bool:
        """Return True if the agent has begun this task, and its node can be reached."""
        return _call(_a2a.wait, json.dumps({"at_work": [task_id]}), 0) == "true"

    @staticmethod
    def wait(ids: Sequence[str], timeout_ms: int) -> Ended | None:
        """Return the first of these tasks that has ended or asks, or None after the timeout."""
        task = json.loads(_call(_a2a.wait, json.dumps(list(ids)), timeout_ms))
        if task is None:
            return None
        status = task["status"]
        parts = [part for one in task.get("artifacts") or () for part in one.get("parts", ())]
        said = (status.get("message") or {}).get("parts", [])
        parts = said if status["state"] == "TASK_STATE_INPUT_REQUIRED" else parts
        return Ended(task["id"], status["state"], _loaded(parts), joined(said))

    @staticmethod
    def reply(task_id: str, message: str | Parts) -> None:
        """Reply to the `question` that `wait` has returned; then wait again."""
        _call(_a2a.send, task_id, _written(_parts(message)))

    @staticmethod
    def cancel(task_id: str) -> None:
        _call(_a2a.cancel, task_id)

    send_async = staticmethod(_async(send))
    wait_async = staticmethod(_async(wait))
    reply_async = staticmethod(_async(reply))
    cancel_async = staticmethod(_async(cancel))


class mcp:
    """Tools of MCP servers."""

    @staticmethod
    def list_tools(server: str) -> tuple[list[Json], list[Json]]:
        """Return the tools that may be called, and those that may not (`name`, `why`)."""
        answer = json.loads(_call(_mcp.list_tools, server))
        return answer["tools"], answer["refused"]

    @staticmethod
    def call_tool(server: str, tool: str, arguments: Json) -> ToolAnswer:
        text = _call(_mcp.call_tool, server, tool, json.dumps(arguments))
        answer = json.loads(text)
        structured = answer.get("structuredContent")
        return ToolAnswer(answer["content"], answer.get("isError", False), structured)

    @staticmethod
    def tools(server: str, *names: str) -> "ToolSource":
        """Return the tools of a server, or only those in `names`, for an `Assistant`."""
        import akshi_assistant

        return akshi_assistant.mcp_tools(server, names)

    list_tools_async = staticmethod(_async(list_tools))
    call_tool_async = staticmethod(_async(call_tool))


class filesystem:
    """Read files below the allowed directories."""

    @staticmethod
    def list_files(
        path: str = "", *, after: str = "", limit: int = 1000, unreadable: bool = False
    ) -> tuple[list[File], str | None]:
        """Return the files in a directory, and the next `after`, or None at the end.

        With `unreadable`, it also has names of the kinds link, misnamed and special.
        """
        after = "//" * unreadable + after
        answer = json.loads(_call(_filesystem.list_files, path, after, limit))
        files = [
            File(one["name"], one["kind"], one["bytes"], one.get("modified_ms", 0))
            for one in answer["files"]
        ]
        return files, answer["next"]

    @staticmethod
    def read_file(path: str) -> bytes:
        """Return a file of up to 1 MiB; `open` reads any."""
        answer = json.loads(_call(_filesystem.read_file, path))
        return _bytes(answer, "text", "base64")

    @staticmethod
    def read_piece(path: str, offset: int, length: int) -> Piece:
        """Return up to 512 KiB from `offset` on; fewer than `length` only at the file's end."""
        answer = json.loads(_call(_filesystem.read_piece, path, str(offset), length))
        return Piece(base64.b64decode(answer["base64"]), answer["bytes"], answer["modified_ms"])

    @staticmethod
    def open(
        path: str,
        mode: str = "r",
        *,
        encoding: str = "utf-8",
        errors: str | None = None,
        newline: str | None = None,
    ) -> Any:
        """Return a file of any size, as Python's `open` does for the modes r and rb.

        It can seek, and reads only the pieces that are needed. If the file changes meanwhile,
        reading raises Fault.
        """
        if mode not in ("r", "rt", "rb"):
            raise ValueError(f"mode {mode!r}: an agent can only read, with r or rb")
        file = io.BufferedReader(_Pieces(path))
        return file if mode == "rb" else io.TextIOWrapper(file, encoding, errors, newline)

    list_files_async = staticmethod(_async(list_files))
    read_file_async = staticmethod(_async(read_file))
    read_piece_async = staticmethod(_async(read_piece))


class _Pieces(io.RawIOBase):
    """A file below an allowed directory. It keeps its last blocks: parsers go back and forth."""

    def __init__(self, path: str) -> None:
        self.name, self.mode = path, "rb"
        first = filesystem.read_piece(path, 0, _BLOCK_BYTES)
        self._size, self._modified_ms = first.bytes, first.modified_ms
        self._blocks = {0: first.data}  # by number, the most recently used last
        self._at = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._at

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        at = offset + (0, self._at, self._size)[whence]
        if at < 0:
            raise OSError(errno.EINVAL, "seek before the start of the file", self.name)
        self._at = at
        return at

    def readinto(self, buffer: Any) -> int:
        if self._at >= self._size:
            return 0
        number, start = divmod(self._at, _BLOCK_BYTES)
        block = self._blocks.pop(number, None) or self._read(number)
        self._blocks[number] = block
        if len(self._blocks) > _BLOCKS_MAX:
            del self._blocks[next(iter(self._blocks))]
        data = memoryview(block)[start : start + len(buffer)]
        buffer[: len(data)] = data
        self._at += len(data)
        return len(data)

    def _read(self, number: int) -> bytes:
        bytes(4 * _BLOCK_BYTES)  # raises MemoryError where the answer would trap for lack of room
        piece = filesystem.read_piece(self.name, number * _BLOCK_BYTES, _BLOCK_BYTES)
        if (piece.bytes, piece.modified_ms) != (self._size, self._modified_ms):
            raise Fault("unavailable", f"{self.name} has changed since it was opened")
        return bytes(piece.data)


class spend:
    """Money, in integer micro-units. docs/spec/agent-abi.md describes the returned objects."""

    @staticmethod
    def balance() -> Json:
        return dict(json.loads(_call(_spend.balance)))

    @staticmethod
    def quote(charge: Charge) -> Json:
        return dict(json.loads(_call(_spend.quote, str(charge))))

    @staticmethod
    def charge(charge: Charge) -> Json:
        return dict(json.loads(_call(_spend.charge, str(charge))))

    balance_async = staticmethod(_async(balance))
    quote_async = staticmethod(_async(quote))
    charge_async = staticmethod(_async(charge))


class task:
    """The current task: functions that are always allowed."""

    @staticmethod
    def progress(text: str) -> None:
        _call(_task.progress, text)

    @staticmethod
    def is_cancelled() -> bool:
        return _call(_task.is_cancelled) == "true"

    @staticmethod
    def log(level: str, text: str) -> None:
        """Write a log line; `level` is debug, info, warning or error."""
        _call(_task.log, level, text)

    @staticmethod
    def now() -> int:
        """Return milliseconds since 1970; the same in every attempt of a task."""
        return int(_call(_task.now))

    @staticmethod
    def random(count: int) -> bytes:
        return bytes.fromhex(_call(_task.random, count))

    @staticmethod
    def wait(milliseconds: int) -> None:
        _call(_task.wait, milliseconds)

    @staticmethod
    def get() -> Json:
        """Return the task as the node has passed it, with the whole A2A Message."""
        return dict(json.loads(_call(_task.get)))

    @staticmethod
    def history(limit: int = 100) -> list[Message]:
        """Return the last messages of the conversation before this task, oldest first."""
        return list(map(Message.read, json.loads(_call(_task.history, limit))))

    @staticmethod
    def ask(question: str | Parts, *, timeout: float | None = None) -> Message:
        """Ask the sender, and return its reply; raise TimeoutError after `timeout` seconds."""
        asked = _written(_parts(question))
        if timeout is not None:
            timeout_ms = round(min(max(timeout, 0) * 1_000, _TIMEOUT_MS_MAX))
            asked = f'{{"parts":{asked},"timeout_ms":{timeout_ms}}}'
        found = json.loads(_call(_task.ask, asked))
        if found is None:
            raise TimeoutError(f"no reply within {timeout} s")
        reply = Message.read(found)
        _loaded(reply.parts)
        return reply

    ask_async = staticmethod(_async(ask))

    @staticmethod
    def write(text: str) -> None:
        """Show the sender the next piece of the answer."""
        for at in range(0, len(text), _WRITTEN_CHARS_MAX):
            _call(_task.write, text[at : at + _WRITTEN_CHARS_MAX])

    @staticmethod
    def start(function: str, *arguments: str | int) -> int:
        """Begin a host call, and return its number. The functions `NAME_async` are easier."""
        return int(_call(_task.start, function, json.dumps(arguments)))

    @staticmethod
    def next(timeout_ms: int) -> int | None:
        """Return the number of a started call that has ended, or None after the timeout."""
        number = _call(_task.next, timeout_ms)
        return int(number) if number else None

    @staticmethod
    def take(number: int) -> str:
        """Return the answer to the call that `next` has named, or raise its fault."""
        return _call(_task.take, number)


def agents(target: str, about: str = "") -> "Tool":
    """Return another agent as a tool for an `Assistant`; `about` tells the model what it can do."""
    import akshi_assistant

    return akshi_assistant.agent_tool(target, about)


def __getattr__(name: str) -> Any:
    """Load the assistant when an agent first uses it: it would take a seventh of a short task."""
    if name not in {"Assistant", "Tool", "Unfinished"}:
        raise AttributeError(f"module 'akshi' has no attribute {name!r}")
    import akshi_assistant

    return getattr(akshi_assistant, name)


def _call(function: Callable[..., str], *arguments: object) -> str:
    try:
        return function(*arguments)
    except Err as refusal:
        raise _fault(refusal) from refusal


def _fault(refusal: Err) -> Fault:
    fault = refusal.value
    return Fault(fault.code.name.lower().replace("_", "-"), fault.why)


def _parts(message: str | Parts) -> Parts:
    return [{"text": message}] if isinstance(message, str) else message


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _bytes(answer: Json, text: str, encoded: str) -> bytes:
    if encoded in answer:
        return base64.b64decode(answer[encoded])
    return str(answer.get(text, "")).encode()


def _values(parameters: Sequence[Value]) -> str:
    return json.dumps([{"base64": _base64(v)} if isinstance(v, bytes) else v for v in parameters])


def _rows(text: str) -> Rows:
    answer = json.loads(text)
    rows = [
        [base64.b64decode(v["base64"]) if isinstance(v, dict) else v for v in row]
        for row in answer.get("rows", [])
    ]
    changed = answer.get("changes", 0), answer.get("last_row_id", 0)
    return Rows(answer.get("columns", []), rows, *changed)
