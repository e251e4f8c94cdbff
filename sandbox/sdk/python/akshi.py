"""The Python SDK for writing agents.

An agent is a module with an `answer` function, which takes a `Task` and returns the result:

    import akshi

    def answer(task: akshi.Task) -> str:
        akshi.journal.append("seen", task.text)
        return "hello"

To build a standalone component with componentize-py, also add `WitWorld = akshi.agent(answer)`.

This module wraps every host function in docs/spec/agent-abi.md with Python types. If the node
refuses a call or the call fails, the function raises `Fault`; catch it, or let it fail the task.
Most functions that need a capability also have a `NAME_async` variant, for use with
`asyncio.gather`.
"""

import base64
import errno
import functools
import hashlib
import io
import itertools
import json
import re
import struct
import sys
import unicodedata
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from dataclasses import is_dataclass
from types import CoroutineType
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload
from urllib.parse import unquote

from akshi_values import (
    BAD_INPUT_PREFIX,
    BadInput,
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

try:
    from componentize_py_types import Err
except ModuleNotFoundError:  # ordinary Python, where only a test can provide the host
    __import__("akshi_testing")._install_modules()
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

if sys.platform == "wasi" and "akshi_main" not in sys.modules:
    # A standalone component can only use the modules that were imported while it was built.
    import akshi_schema.convert  # noqa: F401

__all__ = [
    "Assistant",
    "BadInput",
    "Charge",
    "Document",
    "Ended",
    "Entry",
    "Fault",
    "File",
    "GiveUp",
    "Journal",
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
    "granted_tools",
    "http",
    "inference",
    "journal",
    "mcp",
    "spend",
    "task",
    "typed",
]
_PARTS_MAX = 64
_PARTS_BYTES_MAX = 48 << 10  # as JSON; longer parts become blobs
_PIECE_BYTES = 240 << 10
_INLINE_BODY_BYTES_MAX = 512 << 10
_BODY_BYTES_MAX = 32 << 20
# Set by the node's Python runtime. A compiled component may run on an older node, so it cannot rely
# on newer options of host calls, such as transferring a large HTTP body in chunks.
_is_in_node = False
_stored_bodies: dict[bytes, str] = {}  # references by SHA-256, as `fetch_async` runs `fetch` twice
_attached: Parts = []  # the files that `task.attach` adds to the current task's result
_BLOCK_BYTES = 128 << 10  # the read size for an open file
_BLOCKS_MAX = 16
_SQL_ROWS_MAX = 500  # per call of `execute_many`; more would only take more memory
_SQL_ROWS_FIRST = 100
_SQL_CHARS_MAX = 448 << 10  # fits into a call with the statement, even if escaping doubles it
_WRITTEN_CHARS_MAX = 8 << 10  # per call; within the byte limit for any characters
_TIMEOUT_MS_MAX = (1 << 32) - 1
_BLOBS = "http://blobs.akshi.internal"
_JOURNALS = "http://journal.akshi.internal"
_READER = "http://reader.akshi.internal"
# The `_letters` of this task's model replies that name a host under akshi.internal.
_suspect_replies: set[bytes] = set()
_NOT_LETTERS = bytes(code for code in range(128) if not chr(code).isalnum())
_THREADS_MAX = 64  # matches the node's limit on concurrent calls per task
_Parameters = ParamSpec("_Parameters")
_ResultT = TypeVar("_ResultT")
_SCHEMA_QUERY = '{"schemas":true}'  # the node passes this in place of a task


def _async(
    function: Callable[_Parameters, _ResultT],
) -> Callable[_Parameters, Coroutine[Any, Any, _ResultT]]:
    """Return an async variant of `function` that does not block the event loop."""

    @functools.wraps(function)
    async def sibling(*arguments: _Parameters.args, **named: _Parameters.kwargs) -> _ResultT:
        return await _awaited(functools.partial(function, *arguments, **named))

    sibling.__name__ += "_async"
    return sibling


async def _awaited(call: Callable[[], _ResultT]) -> _ResultT:
    """Run `call` in a thread, for tests. The node's Python runtime replaces this function."""
    if sys.platform == "wasi":  # a standalone component has no threads
        return call()
    import asyncio

    return await asyncio.get_running_loop().run_in_executor(_threads(), call)


@functools.cache
def _threads() -> Any:
    from concurrent.futures import ThreadPoolExecutor

    return ThreadPoolExecutor(_THREADS_MAX)


def _together(jobs: Sequence[Callable[[], _ResultT]]) -> list[_ResultT]:
    """Run `jobs` in order. The node's Python runtime replaces this with a concurrent version."""
    return [job() for job in jobs]


def typed(answer: Callable[_Parameters, _ResultT]) -> Callable[_Parameters, _ResultT]:
    """Decorate an `answer` function that takes and returns annotated values instead of a task.

    The first parameter receives the task's validated JSON, and an optional second one receives the
    `Task`. Input of the wrong type fails as `invalid-input`. The node publishes the schemas of the
    input and the result. Tests can still call the function directly.

    Raises:
        TypeError: A type is not supported. See docs/reference/typed-agents.md.
    """
    from akshi_schema.typed_agent import TypedSignature

    vars(answer)["_akshi_signature"] = TypedSignature(answer)
    return answer


def agent(answer: Callable[..., object]) -> type:
    """Wrap an `answer` function in the `WitWorld` class that componentize-py requires.

    `answer` may return a string, bytes, a dict, a dataclass, a list of dataclasses, a list of parts
    or a `Message`. An uncaught `Fault` or `GiveUp` fails the task with its message. Any other
    exception is treated as a bug, and traps.
    """
    signature = getattr(answer, "__dict__", {}).get("_akshi_signature")

    class WitWorld:
        def run(self, task: str) -> str:
            if task == _SCHEMA_QUERY:
                return _compact(signature and signature.schemas).decode()
            try:
                given = Task.parse(task)
                _loaded(given.parts)
                _attached.clear()
                _suspect_replies.clear()
                value = answer(*signature.arguments(given)) if signature else answer(given)
                if isinstance(value, CoroutineType):
                    import asyncio

                    value = asyncio.run(value)
                if signature:
                    value = signature.parts(value)
                if isinstance(value, Message):
                    return f'{{"parts":{_written([*value.parts, *_attached])}}}'
                return _written(_answered(value) + _attached)
            except BadInput as failure:
                raise Err(f"{BAD_INPUT_PREFIX}{failure}") from failure
            except (GiveUp, Fault) as failure:
                raise Err(str(failure)) from failure
            except Err as refusal:
                raise Err(str(_fault(refusal))) from refusal

    return WitWorld


def _answered(value: object) -> Parts:
    """Convert the return value of `answer` to a list of A2A parts."""
    match value:
        case str():
            return [{"text": value}]
        case bytes():
            return [files.part(value)]
        case dict():
            return [{"data": value}]
        case [dict(), *_]:
            return list(value)
    items = value if isinstance(value, list) else [value]
    # A `Reply` is a mistake for its `text`, and would disclose the model's reasoning.
    if all(is_dataclass(type(item)) and not isinstance(item, Reply) for item in items):
        from akshi_schema.convert import to_json

        return [{"data": to_json(value)}]
    raise TypeError(f"answer() returned {_named(value)}, expected str")


def _named(value: object) -> str:
    return "None" if value is None else f"{type(value).__name__} {value!r:.80}"


def _loaded(parts: Parts) -> Parts:
    """Inline any text and data parts that were stored as blobs. Files are read on demand."""
    for part in parts:
        kind = part.get("url", "").partition("/")[0]
        if kind in ("akshi-blob:text", "akshi-blob:data"):
            text = files.read(part).decode()
            del part["url"]
            part.update({"text": text} if kind.endswith("text") else {"data": json.loads(text)})
    return parts


def _written(parts: Parts) -> str:
    """Serialize `parts` as JSON, moving the largest into blobs until the rest fits."""
    if len(text := json.dumps(parts)) <= _PARTS_BYTES_MAX:
        return text
    if len(parts) > _PARTS_MAX:  # the node refuses this many, so store none of them
        return json.dumps([{"text": ""}] * (_PARTS_MAX + 1))
    del text  # agents have little memory
    encoders: Json = {"text": str.encode, "raw": base64.b64decode, "data": _compact}
    parts = [dict(part) for part in parts]
    sizes = [len(_compact(part)) + 1 for part in parts]
    for at, part in sorted(enumerate(parts), key=lambda pair: -sizes[pair[0]]):
        kind = next((kind for kind in encoders if part.get(kind)), None)
        if sum(sizes) >= _PARTS_BYTES_MAX and kind is not None:
            part["url"] = _stored(encoders[kind](part.pop(kind))).replace("raw", kind, 1)
            sizes[at] = len(_compact(part)) + 1
    return _compact(parts).decode()


def _compact(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def _stored(data: bytes) -> str:
    """Store a blob, and return its URL (docs/spec/blobs.md)."""
    return _stored_file(io.BytesIO(data), len(data))


def _stored_file(file: io.BufferedIOBase, size: int) -> str:
    """Like `_stored`, for an open file that need not fit into memory."""
    for at in range(0, size, _PIECE_BYTES):
        reply = _fetch(f"{_BLOBS}/{size}/{at}", method="PUT", body=file.read(_PIECE_BYTES))
    return str(reply.text)


def _document(file: str | Json, options: Json) -> Document:
    return Document.read(_ask_reader(file, options))


def _ask_reader(file: str | Json, options: Json) -> Json:
    """Call the document reader (docs/spec/reader.md)."""
    if isinstance(file, str):
        url = f"{_READER}/file"
        asked = {"path": file}
    elif is_file(file):
        keys = ("raw", "url", "filename", "mediaType")
        url = f"{_READER}/part"
        asked = {key: file[key] for key in keys if file.get(key)}
    else:
        raise ValueError("this part is not a file; pass an item from task.files")
    request = {"url": url, "method": "POST", "body": json.dumps(asked | options)}
    answer = json.loads(_call(_http_fetch.fetch, json.dumps(request)))
    result: Json = json.loads(answer["body"])
    return result


class files:
    """Read a task's attachments and create files for its result, up to 32 MiB each.

    This needs no capability.
    """

    @staticmethod
    def read(part: Json) -> bytes:
        """Return the contents of an attachment from `task.files`."""
        whole = io.BytesIO()
        whole.writelines(files.pieces(part))
        return whole.getvalue()

    @staticmethod
    def pieces(part: Json) -> Iterator[bytes]:
        """Yield the contents of an attachment in chunks, for files too large to fit in memory."""
        if "raw" in part:
            yield base64.b64decode(part["raw"])
            return
        if not part.get("url", "").startswith("akshi-blob:"):
            raise ValueError("this part is not a file; pass an item from task.files")
        _, cid, size = part["url"].split("/")
        for offset in range(0, int(size), _PIECE_BYTES):
            yield _fetch(f"{_BLOBS}/{cid}/{offset}").body

    @staticmethod
    def text(file: str | Json, *, after: str = "") -> Document:
        """Extract the text of a PDF, office document, email, web page, spreadsheet or text file.

        Unreadable content does not raise an error. The result's `notes` explain what is missing.

        Args:
            file: An item from `task.files`, or a path in an allowed directory. A path needs the
                `filesystem` capability.
            after: To continue reading a long document, the `next` value of the previous result.
        """
        return _document(file, {"after": after})

    @staticmethod
    def part(data: bytes, filename: str = "", media_type: str = "") -> Json:
        """Create a file part, to return in a list from `answer` or to pass to `a2a.send`."""
        named = {"filename": filename, "mediaType": media_type}
        part = {key: text for key, text in named.items() if text}
        if len(data) <= _PARTS_BYTES_MAX:
            return part | {"raw": _base64(data)}
        return part | {"url": _stored(data)}

    @staticmethod
    def image(part: Json) -> Json:
        """Load an attachment from `task.files` in the format that prompts use for images."""
        if "raw" in part or not part.get("url", "").startswith("akshi-blob:"):
            return {key: part[key] for key in ("raw", "url", "mediaType") if key in part}
        raw = _joined(map(_base64, files.pieces(part)))  # full chunks need no base64 padding
        return {"raw": raw, "mediaType": part.get("mediaType")}


class inference:
    """Call language models. This needs the `inference` capability."""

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
        """Send a prompt to a model, and return its reply.

        Args:
            prompt: A string, or a list of messages. Each message is a `(role, content)` tuple with
                the role "system", "user" or "assistant", or a dict as in docs/spec/agent-abi.md.
            model: The name of a route configured on the node. By default, the node chooses.
            max_tokens: The maximum number of output tokens.
            temperature: The sampling temperature, from 0 to 2.
            stop: Up to four stop sequences.
            tools: Tool definitions, each with `name`, `description` and `inputSchema`. Requested
                calls are returned in `Reply.tool_calls`; use `Assistant` to run them automatically.
            schema: A JSON schema for the reply.
            images: Images to attach to the last message. These, and the images inside messages,
                may be items from `task.files`.
            tool_choice: "auto", "none", "required", or `{"name": ...}` to force one tool.
            parallel_tool_calls: Pass False to allow at most one tool call per reply.
            reasoning_effort: How much the model should reason, such as "low" or "high".
            strict: Ask the provider to guarantee that the reply matches `schema`.
            json_object: Require a JSON object of any shape. Cannot be combined with `schema`.
            stream: Stream the reply's text to the task's sender as it is generated.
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
        reply = Reply(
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
            answer.get("context_nearly_full", False),
        )
        arguments = [call.arguments for call in reply.tool_calls]
        written = _letters(f"{reply.text} {json.dumps(arguments, ensure_ascii=False)}")
        if b"akshiinternal" in written:
            _suspect_replies.add(written)
        return reply

    @staticmethod
    def embed(texts: Sequence[str], *, model: str | None = None) -> list[tuple[float, ...]]:
        """Return an embedding vector for each of up to 16 strings."""
        request = {"embed": list(texts)} | ({} if model is None else {"model": model})
        answer = json.loads(_call(_inference.prompt, json.dumps(request)))
        found = map(base64.b64decode, answer["embeddings"])
        return [struct.unpack(f"<{len(vector) // 4}f", vector) for vector in found]

    prompt_async = staticmethod(_async(prompt))
    embed_async = staticmethod(_async(embed))


def _messages(prompt: str | Sequence[tuple[str, str] | Json], images: Sequence[Json]) -> list[Json]:
    given: Sequence[Any] = [("user", prompt)] if isinstance(prompt, str) else prompt
    messages: list[Json] = [
        {"role": item[0], "content": item[1]} if isinstance(item, tuple) else dict(item)
        for item in given
    ]
    for message in messages:
        if shown := [*message.get("images", ()), *(images if message is messages[-1] else ())]:
            message["images"] = list(map(files.image, shown))
    return messages


def _pieces(table: Json) -> Iterator[str]:
    """Serialize the prompt `table` as JSON, yielding the text in fragments.

    This saves memory, because `json.dumps` would make three copies of each image.
    """
    key = next((key for key in ("messages", "images", "raw") if key in table), None)
    value = table.get(key or "")
    is_plain = isinstance(value, str) and '"' not in value and "\\" not in value
    if not is_plain and not (isinstance(value, list) and all(type(item) is dict for item in value)):
        yield json.dumps(table)
        return
    rest = {name: field for name, field in table.items() if name != key}
    yield json.dumps({**rest, key: "" if is_plain else []})[:-2]
    if isinstance(value, str):
        yield from (value, '"}')
        return
    for number, member in enumerate(value or ()):
        yield from ("," if number else "", *_pieces(member))
    yield "]}"


def _joined(pieces: Iterable[str]) -> str:
    """Join `pieces`, raising `Fault` if there is not enough memory to pass it to the host."""
    try:
        text = "".join(pieces)
        bytes(len(text))  # test the allocation here, because failing inside the call would trap
    except MemoryError:
        raise Fault("invalid", "the prompt does not fit into memory: use smaller images") from None
    return text


class Journal:
    """A journal that `journal.open` returned."""

    def __init__(self, name: str) -> None:
        self.name = name

    def append(self, tag: str, text: str) -> str:
        """Append an entry, and return its ID. It is only committed if the task succeeds."""
        return str(self._ask("append", tag=tag, text=text)["id"])

    def read(self, after: str = "", limit: int = 100) -> tuple[list[Entry], str | None]:
        """Return a page of entries, and the `after` cursor for the next page (None at the end)."""
        answer = self._ask("read", after=after, limit=limit)
        return [Entry.read(entry) for entry in answer["entries"]], answer["next"]

    def find(self, query: str, *, mode: str = "hybrid", limit: int = 10) -> list[Entry]:
        """Search the journal. `mode` is "keyword", "vector" (semantic) or "hybrid" (both)."""
        answer = self._ask("find", query=query, mode=mode, limit=limit)
        return [Entry.read(entry) for entry in answer["entries"]]

    def latest(self, tag: str = "*") -> dict[str, Entry]:
        """Return the last committed entry of each tag that matches `tag`, where `*` is any text."""
        found: dict[str, Entry] = {}
        after: str | None = ""
        while after is not None:
            page = self._ask("latest", tag=tag, after=after)
            found.update((entry.tag, entry) for entry in map(Entry.read, page["entries"]))
            after = page["next"]
        return found

    def _ask(self, path: str, **fields: object) -> Any:
        body = json.dumps({"journal": self.name, **fields})
        request = {"url": f"{_JOURNALS}/{path}", "method": "POST", "body": body}
        return json.loads(json.loads(_call(_http_fetch.fetch, json.dumps(request)))["body"])


class journal:
    """The agent's append-only journal. This needs the `journal` capability."""

    @staticmethod
    def open(name: str) -> Journal:
        """Return the journal `name`. Using it needs `journal:NAME` instead of `journal`."""
        return Journal(name)

    @staticmethod
    def append(tag: str, text: str) -> str:
        """Append an entry, and return its ID. It is only committed if the task succeeds."""
        return str(json.loads(_call(_journal.append, tag, text))["id"])

    @staticmethod
    def read(after: str = "", limit: int = 100) -> tuple[list[Entry], str | None]:
        """Return a page of entries, and the `after` cursor for the next page (None at the end)."""
        answer = json.loads(_call(_journal.read, after, limit))
        return [Entry.read(entry) for entry in answer["entries"]], answer["next"]

    @staticmethod
    def search(query: str, limit: int = 10) -> list[Entry]:
        """Search the journal by keyword, and return the best matches first."""
        answer = json.loads(_call(_journal.search, query, limit))
        return [Entry.read(entry) for entry in answer["entries"]]

    @staticmethod
    def find(query: str, *, mode: str = "hybrid", limit: int = 10) -> list[Entry]:
        """Search the journal. `mode` is "keyword", "vector" (semantic) or "hybrid" (both)."""
        request = json.dumps({"query": query, "mode": mode, "limit": limit})
        answer = json.loads(_call(_journal.find, request))
        return [Entry.read(entry) for entry in answer["entries"]]

    append_async = staticmethod(_async(append))
    read_async = staticmethod(_async(read))
    search_async = staticmethod(_async(search))
    find_async = staticmethod(_async(find))


class database:
    """The agent's private SQLite database. This needs the `database` capability.

    Changes are committed when the task succeeds, and rolled back if it fails.
    """

    @staticmethod
    def query(sql: str, *parameters: Value) -> Rows:
        """Run one read-only SQL statement, binding `parameters` to its `?` placeholders."""
        return _rows(_call(_database.query, sql, _values(parameters)))

    @staticmethod
    def execute(sql: str, *parameters: Value) -> Rows:
        """Run one SQL statement that changes data, binding `parameters` to its `?` placeholders."""
        return _rows(_call(_database.execute, sql, _values(parameters)))

    @staticmethod
    def execute_many(sql: str, rows: Iterable[Sequence[Value]]) -> int:
        """Run one SQL statement for each row of parameters, and return how many rows changed.

        This is much faster than a loop over `execute`. If you catch its `Fault`, some of the
        earlier rows may have been written.
        """
        return sum(_rows(_call(_database.execute, sql, part)).changes for part in _in_calls(rows))

    query_async = staticmethod(_async(query))
    execute_async = staticmethod(_async(execute))


class http:
    """Make HTTP requests to allowed endpoints. This needs the `http_fetch` capability."""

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
        """Send an HTTP request, and return the response. An error status does not raise.

        A URL that the node answers itself, under `akshi.internal`, is refused if a model has
        written it during this task.

        Args:
            url: A URL that is allowed by `[agents.endpoints]`.
            method: The HTTP method.
            headers: Request headers. Those that the node controls, such as `Authorization`,
                `Cookie` and `Host`, are refused.
            body: The request body, up to 32 MiB. The response has the same limit.
            timeout_ms: The timeout for the whole request: 30,000 by default, and at most 300,000.
                It restarts after each MiB of a large body.
            payment: The payment ID from `spend.charge`, when retrying after HTTP 402.
        """
        if _suspect_replies and _is_reserved_url_from_model(str(url)):
            raise Fault(
                "not-allowed", f"a model chose the URL {url}, which is reserved for the node"
            )
        return _fetch(
            url, method=method, headers=headers, body=body, timeout_ms=timeout_ms, payment=payment
        )

    fetch_async = staticmethod(_async(fetch))


def _is_reserved_url_from_model(url: str) -> bool:
    """Return whether the node would answer `url` itself, and a model wrote its host and function.

    These calls need no grant, so a page could make a model erase its own notes through any tool
    that fetches a URL. An agent may still make them with URLs from its own code.
    """
    found = re.match(r"http://(\w+\.akshi\.internal)/([\w-]*)", url)
    return found is not None and any(
        _letters(found[1]) in reply and _letters(found[2]) in reply for reply in _suspect_replies
    )


def _letters(text: str) -> bytes:
    """Reduce `text` to its letters and digits, which survive a client's normalization of a URL."""
    folded = unicodedata.normalize("NFKC", unquote(text)).lower()
    for escape in ("\\n", "\\r", "\\t"):  # as JSON writes the characters that urllib removes
        folded = folded.replace(escape, "")
    return folded.encode("ascii", "ignore").translate(None, _NOT_LETTERS)


def _fetch(
    url: str,
    *,
    method: str = "GET",
    headers: dict[str, str] | None = None,
    body: str | bytes | None = None,
    timeout_ms: int | None = None,
    payment: str | None = None,
    as_page: bool = False,
) -> Response:
    """Like `http.fetch`, for a URL that no model chose."""
    request: Json = {"url": url, "method": method}
    if headers:
        request["headers"] = headers
    if _is_in_node and isinstance(body, str | bytes) and len(body) > _INLINE_BODY_BYTES_MAX:
        request["stored_body"] = _store_body(body.encode() if isinstance(body, str) else body)
    elif isinstance(body, bytes):
        request["body_base64"] = _base64(body)
    elif body is not None:
        request["body"] = body
    more = {"timeout_ms": timeout_ms, "payment": payment, "as_page": as_page or None}
    request |= {key: value for key, value in more.items() if value is not None}
    if _is_in_node and not str(url).startswith(_BLOBS):
        request["accept_stored_body"] = True
    answer = json.loads(_call(_http_fetch.fetch, json.dumps(request)))
    stored = answer.get("stored_body")
    return Response(
        answer["status"],
        answer["headers"],
        _load_body(stored) if stored else _bytes(answer, "body", "body_base64"),
        answer["url"],
        answer.get("payment_required"),
        tuple(answer.get("payment_offers", ())),
    )


def _store_body(body: bytes) -> str:
    """Pass a large request body to the node in chunks, and return its reference."""
    if len(body) > _BODY_BYTES_MAX:
        why = "the body is over 32 MiB, the limit for an HTTP body; transfer it in parts"
        raise Fault("invalid", why)
    digest = hashlib.sha256(body).digest()
    if digest not in _stored_bodies:
        for offset in range(0, len(body), _PIECE_BYTES):
            end = offset + _PIECE_BYTES
            method = "PUT" if end < len(body) else "POST"
            reply = _fetch(f"{_BLOBS}/request/{offset}", method=method, body=body[offset:end])
        _stored_bodies[digest] = reply.text
    return _stored_bodies[digest]


def _load_body(reference: str) -> bytes:
    """Download a large HTTP response body that the node has stored under `reference`.

    Any failure raises `Fault` with the code "unknown", because the HTTP request was already sent
    and may have taken effect.
    """
    size = int(reference.partition("/")[2])
    try:
        body = io.BytesIO(bytes(size))  # growing the buffer would need twice the memory
        while body.tell() < size:
            body.write(_fetch(f"{_BLOBS}/response/{reference}/{body.tell()}").body)
        return body.getvalue()
    except MemoryError:
        raise Fault("unknown", f"the response has {size} bytes: raise memory_mb") from None
    except Fault as fault:
        raise Fault("unknown", fault.why) from fault


class a2a:
    """Delegate tasks to agents on this node or others. This needs the `a2a` capability."""

    if TYPE_CHECKING:

        @overload
        @staticmethod
        def request(
            target: str, data: object, *, returns: type[_ResultT], timeout: float | None = None
        ) -> _ResultT: ...

        @overload
        @staticmethod
        def request(
            target: str, data: object, *, returns: object = None, timeout: float | None = None
        ) -> Any: ...

    @staticmethod
    def request(
        target: str, data: object, *, returns: object = None, timeout: float | None = None
    ) -> Any:
        """Send `data` to another agent as JSON, wait, and return the JSON of its result.

        `data` may contain dataclasses, dates, decimals and enums. With `returns`, the result is
        converted to that type, and unknown keys are ignored.

        Raises:
            Fault: The task did not complete. The code is the task's, such as "invalid-input", or
                "input-required" if it asked a question, or "invalid-result" if its result does not
                match `returns`.
            TimeoutError: There was no result within `timeout` seconds. The task is cancelled.
        """
        from akshi_schema import convert

        shape = convert.shape_of(Any if returns is None else returns)
        task_id = a2a.send(target, [{"data": convert.to_json(data)}])
        ended = a2a.wait([task_id], _TIMEOUT_MS_MAX if timeout is None else _timeout_ms(timeout))
        if ended is None:
            a2a.cancel(task_id)
            raise TimeoutError(f"{target} did not answer in time")
        if ended.question is not None:
            a2a.cancel(task_id)
            raise Fault("input-required", f"{target} asked a question; use a2a.send and a2a.reply")
        if not ended.completed:
            raise Fault(ended.code or "unknown", f"{target}: {ended.why}")
        try:
            return shape.read_parts(ended.parts, convert.RESULT)
        except convert.Mismatch as mismatch:
            raise Fault("invalid-result", f"the result of {target}: {mismatch}") from None

    @staticmethod
    def send(
        target: str, message: str | Parts, *, continues: bool = False, is_new_job: bool = False
    ) -> str:
        """Send a task to another agent, and return the task's ID without waiting for it.

        `target` is `self/agent`, `petname/agent`, `did:key:…/agent`, or `@tag/agent` for a pool.

        With `continues`, all such tasks from this conversation to `target` form one conversation,
        and the task's sender sees their progress. If the other node is offline, `wait` soon returns
        None, and the node posts the result into the owner's conversation when it arrives. If it
        posts a question instead, the next such message is the reply, unless `is_new_job` is set.
        """
        parts = _written(_parts(message))
        key = "new_job" if is_new_job else "continue"
        return _call(_a2a.send, target, f'{{"{key}":{parts}}}' if continues else parts)

    @staticmethod
    def is_at_work(task_id: str) -> bool:
        """Return whether the other agent has started the task, and its node is reachable."""
        return _call(_a2a.wait, json.dumps({"at_work": [task_id]}), 0) == "true"

    @staticmethod
    def wait(ids: Sequence[str], timeout_ms: int) -> Ended | None:
        """Wait until one of the tasks finishes or asks a question. Return None on timeout."""
        task = json.loads(_call(_a2a.wait, json.dumps(list(ids)), timeout_ms))
        if task is None:
            return None
        status = task["status"]
        parts = [
            part for artifact in task.get("artifacts") or () for part in artifact.get("parts", ())
        ]
        status_parts = (status.get("message") or {}).get("parts", [])
        parts = status_parts if status["state"] == "TASK_STATE_INPUT_REQUIRED" else parts
        code = str((task.get("metadata") or {}).get("code", ""))
        return Ended(task["id"], status["state"], _loaded(parts), joined(status_parts), code)

    @staticmethod
    def reply(task_id: str, message: str | Parts) -> None:
        """Reply to a task's question (`Ended.question`). Call `wait` again for its result."""
        _call(_a2a.send, task_id, _written(_parts(message)))

    @staticmethod
    def relay(task_id: str) -> Message | None:
        """Have the user who sent this task answer a subtask's question, and return the reply.

        The node passes both on unchanged, so this needs no approval. Return None if the subtask
        stops waiting for a reply.
        """
        found = json.loads(_call(_a2a.wait, json.dumps({"relay": task_id}), 0))
        if found is None:
            return None
        reply = Message.read(found)
        _loaded(reply.parts)
        return reply

    @staticmethod
    def cancel(task_id: str) -> None:
        """Request cancellation of a task created by `send`. `wait` returns its final state."""
        _call(_a2a.cancel, task_id)

    request_async: Callable[..., Coroutine[Any, Any, Any]] = staticmethod(_async(request))
    send_async = staticmethod(_async(send))
    wait_async = staticmethod(_async(wait))
    reply_async = staticmethod(_async(reply))
    cancel_async = staticmethod(_async(cancel))


class mcp:
    """Call tools on the agent's MCP servers. This needs the `mcp` capability."""

    @staticmethod
    def list_tools(server: str) -> tuple[list[Json], list[Json]]:
        """Return a server's allowed tool definitions, and its refused tools (`name`, `why`)."""
        answer = json.loads(_call(_mcp.list_tools, server))
        return answer["tools"], answer["refused"]

    @staticmethod
    def call_tool(server: str, tool: str, arguments: Json) -> ToolAnswer:
        """Call a tool on an MCP server. Check `is_error` for errors reported by the tool."""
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
    """Read files in the allowed directories. This needs the `filesystem` capability.

    Each directory appears under its base name: `/home/ada/notes` is `/notes`.
    """

    @staticmethod
    def list_files(
        path: str = "", *, after: str = "", limit: int = 1000, unreadable: bool = False
    ) -> tuple[list[File], str | None]:
        """Return a page of directory entries, and the next `after` cursor (None at the end).

        An empty `path` lists the allowed directories. With `unreadable`, the result also includes
        entries that cannot be read, with the kind "link", "misnamed" or "special".
        """
        if unreadable:
            after = "//" + after  # the node treats this prefix as a flag
        answer = json.loads(_call(_filesystem.list_files, path, after, limit))
        files = [
            File(entry["name"], entry["kind"], entry["bytes"], entry.get("modified_ms", 0))
            for entry in answer["files"]
        ]
        return files, answer["next"]

    @staticmethod
    def read_file(path: str) -> bytes:
        """Return the contents of a file of up to 1 MiB. Use `open` for larger files."""
        answer = json.loads(_call(_filesystem.read_file, path))
        return _bytes(answer, "text", "base64")

    @staticmethod
    def read_piece(path: str, offset: int, length: int) -> Piece:
        """Read `length` bytes (at most 512 KiB) at `offset`, or fewer at the end of the file."""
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
        """Open a file of any size for reading, like the built-in `open` in mode "r" or "rb".

        The file is seekable, and is read on demand. Reading raises `Fault` if the file has changed
        since it was opened.
        """
        if mode not in ("r", "rt", "rb"):
            raise ValueError(f"unsupported mode {mode!r}: an agent can only read, with r or rb")
        file = io.BufferedReader(_Pieces(path))
        return file if mode == "rb" else io.TextIOWrapper(file, encoding, errors, newline)

    list_files_async = staticmethod(_async(list_files))
    read_file_async = staticmethod(_async(read_file))
    read_piece_async = staticmethod(_async(read_piece))


class _Pieces(io.RawIOBase):
    """A raw file that reads through host calls. It caches recent blocks, since parsers seek."""

    def __init__(self, path: str) -> None:
        self.name = path
        self.mode = "rb"
        first = filesystem.read_piece(path, 0, _BLOCK_BYTES)
        self._size = first.bytes
        self._modified_ms = first.modified_ms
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
        bytes(4 * _BLOCK_BYTES)  # raise MemoryError here, rather than trap inside the host call
        piece = filesystem.read_piece(self.name, number * _BLOCK_BYTES, _BLOCK_BYTES)
        if (piece.bytes, piece.modified_ms) != (self._size, self._modified_ms):
            raise Fault("unavailable", f"{self.name} has changed since it was opened")
        return bytes(piece.data)


class spend:
    """Make payments within the agent's budget. This needs the `spend` capability.

    Amounts are integers, in millionths of the currency unit. The returned dicts are specified in
    docs/spec/agent-abi.md.
    """

    @staticmethod
    def balance() -> Json:
        """Return today's budget, including `daily_micros`, `spent_micros` and `left_micros`."""
        return dict(json.loads(_call(_spend.balance)))

    @staticmethod
    def quote(charge: Charge) -> Json:
        """Check a payment without making it. The result includes `allowed` and `why`."""
        return dict(json.loads(_call(_spend.quote, str(charge))))

    @staticmethod
    def charge(charge: Charge) -> Json:
        """Make a payment, and return its receipt. The `payment` key contains its ID."""
        return dict(json.loads(_call(_spend.charge, str(charge))))

    balance_async = staticmethod(_async(balance))
    quote_async = staticmethod(_async(quote))
    charge_async = staticmethod(_async(charge))


class task:
    """Interact with the current task and its sender. This needs no capability."""

    @staticmethod
    def progress(text: str) -> None:
        """Send a progress message to the task's sender."""
        _call(_task.progress, text)

    @staticmethod
    def attach(file: Json) -> None:
        """Add a file part to the task's result, after whatever `answer` returns.

        It replaces an earlier attachment that has the same name and metadata.
        """
        if file.get("filename"):
            same = (file["filename"], file.get("metadata"))
            _attached[:] = [
                part for part in _attached if (part.get("filename"), part.get("metadata")) != same
            ]
        _attached.append(file)

    @staticmethod
    def is_cancelled() -> bool:
        """Return whether the task has been cancelled."""
        return _call(_task.is_cancelled) == "true"

    @staticmethod
    def log(level: str, text: str) -> None:
        """Write to the node's log. `level` is "debug", "info", "warning" or "error"."""
        _call(_task.log, level, text)

    @staticmethod
    def now() -> int:
        """Return the Unix time in milliseconds. A replayed call returns its recorded value."""
        return int(_call(_task.now))

    @staticmethod
    def random(count: int) -> bytes:
        """Return `count` random bytes, up to 4,096. A replayed call returns the same bytes."""
        return bytes.fromhex(_call(_task.random, count))

    @staticmethod
    def wait(milliseconds: int) -> None:
        """Sleep. Sleeps shorter than five seconds count against the task's time limit."""
        _call(_task.wait, milliseconds)

    @staticmethod
    def get() -> Json:
        """Return the raw task as a dict, including the complete A2A Message."""
        return dict(json.loads(_call(_task.get)))

    @staticmethod
    def _entries(name: str) -> Iterator[Entry]:
        """Yield the batch of a consumer of the journal `name` (docs/spec/consumers.md)."""
        start = 0
        while start is not None:
            body = json.dumps({"journal": name, "start": start, "bare": True})
            request = {"url": f"{_JOURNALS}/entries", "method": "POST", "body": body}
            line, _, texts = _call(_http_fetch.fetch, json.dumps(request)).partition("\n")
            page = json.loads(line)
            columns = (page[key] for key in ("id", "tag", "text", "at_ms", "writer"))
            offset = 0
            for entry_id, tag, length, at_ms, writer in zip(*columns, strict=True):
                entry = object.__new__(Entry)  # its frozen constructor takes twice as long
                values = entry.__dict__
                values["id"] = entry_id
                values["tag"] = tag
                values["text"] = texts[offset : offset + length]
                values["author"], values["originator"] = page["writers"][writer]
                values["at_ms"] = at_ms
                values["score"] = None
                offset += length
                yield entry
            start = page["next"]

    @staticmethod
    def history(limit: int = 100) -> list[Message]:
        """Return the last `limit` messages that precede this task, oldest first."""
        return list(map(Message.read, json.loads(_call(_task.history, limit))))

    @staticmethod
    def ask(question: str | Parts, *, timeout: float | None = None) -> Message:
        """Ask the task's sender a question, and return the reply.

        Raises:
            TimeoutError: There was no reply within `timeout` seconds.
        """
        asked = _written(_parts(question))
        if timeout is not None:
            asked = f'{{"parts":{asked},"timeout_ms":{_timeout_ms(timeout)}}}'
        found = json.loads(_call(_task.ask, asked))
        if found is None:
            raise TimeoutError(f"no reply within {timeout} s")
        reply = Message.read(found)
        _loaded(reply.parts)
        return reply

    ask_async = staticmethod(_async(ask))

    @staticmethod
    def write(text: str) -> None:
        """Stream `text` to the task's sender, as a preview of the result."""
        for at in range(0, len(text), _WRITTEN_CHARS_MAX):
            _call(_task.write, text[at : at + _WRITTEN_CHARS_MAX])

    @staticmethod
    def start(function: str, *arguments: str | int) -> int:
        """Start a host call in the background, and return its number for `next` and `take`.

        This is a low-level function. Prefer the `NAME_async` variants.
        """
        return int(_call(_task.start, function, json.dumps(arguments)))

    @staticmethod
    def next(timeout_ms: int) -> int | None:
        """Wait for a call from `start` to finish. Return its number, or None on timeout."""
        number = _call(_task.next, timeout_ms)
        return int(number) if number else None

    @staticmethod
    def take(number: int) -> str:
        """Return the raw result of a call that `next` reported, or raise its `Fault`."""
        return _call(_task.take, number)


def agents(target: str, about: str = "") -> "Tool":
    """Wrap the agent at `target` as an `Assistant` tool. `about` describes it to the model."""
    import akshi_assistant

    return akshi_assistant.agent_tool(target, about)


def granted_tools(*, edition: str | None = None) -> "ToolSource":
    """Return `Assistant` tools for the folders, web hosts, agents and skills that were granted.

    Each run gets only the tools that the task's sender may use too. With `edition="0.7"`, these
    are the tools of a new built-in assistant. The default is the tools of release 0.6.
    """
    import akshi_assistant
    from akshi_assistant.tools.grants import Grants

    akshi_assistant.check_edition(edition)
    return akshi_assistant.ToolSource(lambda: Grants.of_task(edition).tools())


if not TYPE_CHECKING:  # mypy would accept any misspelled name in this module

    def __getattr__(name: str) -> Any:
        """Import `Assistant`, `Tool` and `Unfinished` on first use.

        Importing them eagerly would take about a seventh of a short task's running time.
        """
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


def _timeout_ms(timeout_s: float) -> int:
    return round(min(max(timeout_s, 0) * 1_000, _TIMEOUT_MS_MAX))


def _parts(message: str | Parts) -> Parts:
    return [{"text": message}] if isinstance(message, str) else message


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _bytes(answer: Json, text: str, encoded: str) -> bytes:
    if encoded in answer:
        return base64.b64decode(answer[encoded])
    return str(answer.get(text, "")).encode()


def _values(parameters: Sequence[Value]) -> str:
    return json.dumps(list(parameters), default=_blob)


def _in_calls(rows: Iterable[Sequence[Value]], count: int = _SQL_ROWS_FIRST) -> Iterator[str]:
    """Yield the parameters of the calls that carry `rows`, beginning with `count` rows.

    Encoding is the main cost in a guest. Each call is therefore sized by the previous one, so that
    rows rarely have to be encoded twice.
    """
    remaining = iter(rows)
    while chunk := list(itertools.islice(remaining, count)):
        text = json.dumps(chunk, separators=(",", ":"), default=_blob)
        count = max(1, min(len(chunk) * _PIECE_BYTES // len(text), _SQL_ROWS_MAX))
        if len(text) > _SQL_CHARS_MAX and len(chunk) > 1:
            del text  # agents have little memory
            yield from _in_calls(chunk, count)
        else:
            # The text is printable ASCII, so this gives the result of `json.dumps`, but faster.
            escaped = text.replace("\\", "\\\\").replace('"', '\\"')
            yield f'{{"rows": "{escaped}"}}'


def _blob(value: object) -> Json:
    if not isinstance(value, bytes):
        raise TypeError(f"expected None, a number, str or bytes for SQL, but got {_named(value)}")
    return {"base64": _base64(value)}


def _rows(text: str) -> Rows:
    answer = json.loads(text)
    rows = [
        [base64.b64decode(v["base64"]) if isinstance(v, dict) else v for v in row]
        for row in answer.get("rows", [])
    ]
    changed = answer.get("changes", 0), answer.get("last_row_id", 0)
    return Rows(answer.get("columns", []), rows, *changed)
