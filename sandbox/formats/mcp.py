"""MCP revisions, headers and error codes, and a stateless HTTP tool server.

Older revisions start a session with `initialize`. In the newest, every request identifies its
client. `ToolServer` keeps no sessions, so it handles all revisions the same way.
"""

import base64
import json
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from importlib import metadata
from typing import Any, Final
from urllib.parse import quote

Json = dict[str, Any]

OLDER: Final = ("2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05")  # newest first
NEWEST: Final = "2026-07-28"
OLDER_METHODS: Final = {"initialize", "ping"}
VERSION_HEADER: Final = "mcp-protocol-version"
METHOD_HEADER: Final = "mcp-method"
NAME_HEADER: Final = "mcp-name"
SESSION_HEADER: Final = "mcp-session-id"
META: Final = "io.modelcontextprotocol/"
FRESH_MS: Final = 60_000  # how long a tool list may be cached
# JSON-RPC and MCP error codes, and the HTTP statuses that the newest revision requires for them.
NOT_JSON = -32700
BAD_REQUEST = -32600
NO_METHOD = -32601
BAD_PARAMS = -32602
INTERNAL_ERROR: Final = -32603
REFUSED: Final = -32090  # our own code: the gate refused the call
HEADER_MISMATCH = -32020
WRONG_VERSION = -32022
STATUSES: Final = {
    NOT_JSON: 400,
    BAD_REQUEST: 400,
    NO_METHOD: 404,
    BAD_PARAMS: 400,
    HEADER_MISMATCH: 400,
    WRONG_VERSION: 400,
}
# An argument that its schema marks with this key is repeated in a header, for proxies.
_MIRRORED: Final = "x-mcp-header"
_TOKEN: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_PLAIN: Final = re.compile(r"(?! |=\?)[ -~]*(?<! )")  # safe in a header without encoding


class RpcError(Exception):
    """An error to return as a JSON-RPC error response."""

    def __init__(self, code: int, why: str, data: Json | None = None) -> None:
        super().__init__(why)
        self.code = code
        self.data = data

    def answer(self, request_id: object) -> Json:
        error: Json = {"code": self.code, "message": str(self)}
        if self.data is not None:
            error["data"] = self.data
        return {"jsonrpc": "2.0", "id": request_id, "error": error}


@dataclass(frozen=True, slots=True)
class ToolServer:
    """Handles one MCP client's messages. Both callbacks may raise `RpcError`."""

    instructions: str  # for the client's model
    list_tools: Callable[[], Awaitable[list[Json]]]
    call_tool: Callable[[Json], Awaitable[Json]]  # takes the `params` of a call

    async def answer(self, message: object, headers: Mapping[str, str]) -> tuple[int, Json | None]:
        """Handle `message`, and return the HTTP status and the response body, if any."""
        request_id = None
        try:
            if type(message) is not dict or message.get("jsonrpc") != "2.0":
                raise RpcError(BAD_REQUEST, "expected one json-rpc 2.0 message")
            if "method" not in message or "id" not in message:
                return 202, None  # a notification or an unsolicited response
            if type(message["id"]) not in {str, int} or type(message["method"]) is not str:
                raise RpcError(
                    BAD_REQUEST, "expected an id and a method name in the JSON-RPC request"
                )
            request_id = message["id"]
            method = message["method"]
            is_newest = _check_version(message, headers)
            if is_newest and method in OLDER_METHODS:
                raise _no_method(method)
            result = await self._perform(method, message.get("params") or {})
            if is_newest:
                about = {f"{META}serverInfo": program_info()}
                result |= {"resultType": "complete", "_meta": about}
            return 200, {"jsonrpc": "2.0", "id": request_id, "result": result}
        except RpcError as error:
            is_newest = headers.get(VERSION_HEADER, "") >= NEWEST
            status = STATUSES.get(error.code, 200) if is_newest or request_id is None else 200
            return status, error.answer(request_id)

    async def _perform(self, method: str, params: Any) -> Json:
        if type(params) is not dict:
            raise RpcError(BAD_PARAMS, "params: expected an object")
        about = {"capabilities": {"tools": {}}, "instructions": self.instructions}
        match method:
            case "initialize":
                wanted = params.get("protocolVersion")
                version = wanted if wanted in OLDER else OLDER[0]
                return {"protocolVersion": version, "serverInfo": program_info(), **about}
            case "server/discover":
                versions = [NEWEST, *OLDER]
                return {"supportedVersions": versions, **about, **_fresh("public")}
            case "ping":
                return {}
            case "tools/list":
                return {"tools": await self.list_tools(), **_fresh("private")}
            case "tools/call":
                return await self.call_tool(params)
        raise _no_method(method)


def tool_result(text: str, *, is_error: bool = False) -> Json:
    """Build a tool result with a single text block."""
    return {"content": [{"type": "text", "text": text}], "isError": is_error}


def result_of_parts(parts: Sequence[Json]) -> Json:
    """Convert A2A parts to an MCP tool result.

    >>> result_of_parts([{"data": {"a": 1}}])["structuredContent"]
    {'a': 1}
    """
    result: Json = {"content": [content_of(part) for part in parts], "isError": False}
    data = [part["data"] for part in parts if "data" in part]
    if data:  # older revisions require an object
        is_object = len(data) == 1 and isinstance(data[0], dict)
        result["structuredContent"] = data[0] if is_object else {"data": data}
    return result


def content_of(part: Json) -> Json:
    """Convert an A2A part to MCP content. Data becomes text, which every client can display."""
    if "text" in part:
        return {"type": "text", "text": part["text"]}
    media_type = part.get("mediaType") or "application/octet-stream"
    name = part.get("filename") or "part"
    if "url" in part:
        return {"type": "resource_link", "uri": part["url"], "name": name, "mimeType": media_type}
    if "raw" not in part:
        return {"type": "text", "text": json.dumps(part.get("data"), ensure_ascii=False)}
    kind = media_type.partition("/")[0]
    if kind in {"image", "audio"}:
        return {"type": kind, "data": part["raw"], "mimeType": media_type}
    file = {"uri": f"attachment:{quote(name)}", "mimeType": media_type, "blob": part["raw"]}
    return {"type": "resource", "resource": file}


def progress_token(message: object) -> str | int | None:
    """Return the progress token of a `tools/call` request, or None."""
    is_call = type(message) is dict and message.get("method") == "tools/call"
    params = message.get("params") if is_call and type(message) is dict else None
    meta = params.get("_meta") if type(params) is dict else None
    token = meta.get("progressToken") if type(meta) is dict else None
    return token if type(token) in {str, int} else None


def progress_note(token: str | int, step: int, text: str) -> Json:
    """Build an MCP progress notification for the tool call whose progress token is `token`."""
    params = {"progressToken": token, "progress": step, "message": text}
    return {"jsonrpc": "2.0", "method": "notifications/progress", "params": params}


def request_meta() -> Json:
    """Return the `_meta` field that the newest MCP revision expects in each client request.

    It holds the protocol version, and this client's name, version and capabilities.
    """
    about = {"protocolVersion": NEWEST, "clientInfo": program_info(), "clientCapabilities": {}}
    return {f"{META}{key}": value for key, value in about.items()}


def request_headers(version: str, method: str, params: Json) -> dict[str, str]:
    """Return the MCP headers for a request: protocol version, method and tool name, as needed."""
    headers = {} if method == "initialize" else {VERSION_HEADER: version}
    if version == NEWEST:
        headers[METHOD_HEADER] = method
        if method == "tools/call":
            headers[NAME_HEADER] = header_of(params["name"])
    return headers


def argument_headers(marked: Mapping[str, tuple[str, ...]], arguments: Json) -> dict[str, str]:
    """Build the `mcp-param-*` HTTP headers, which carry copies of some tool arguments.

    `marked` maps each header name to its argument's path, as returned by `mirrored`.
    """
    headers = {}
    for name, path in marked.items():
        value: Any = arguments
        for key in path:
            value = value.get(key) if isinstance(value, dict) else None
        if isinstance(value, str | int):
            text = json.dumps(value) if isinstance(value, bool) else str(value)
            headers[f"mcp-param-{name}"] = header_of(text)
    return headers


def mirrored(schema: Json) -> dict[str, tuple[str, ...]]:
    """Map each `x-mcp-header` name in a tool's schema to the path of its argument.

    Raises:
        ValueError: An annotation violates the specification, so the tool must be rejected.
    """
    found: dict[str, tuple[str, ...]] = {}
    pending: list[tuple[tuple[str, ...], Any]] = [((), schema)]
    while pending:
        path, subschema = pending.pop()
        if not isinstance(subschema, dict):
            continue
        name = subschema.get(_MIRRORED)
        is_scalar = subschema.get("type") in ("string", "integer", "boolean")
        if path and is_scalar and isinstance(name, str) and _TOKEN.fullmatch(name):
            found[name.lower()] = path
        inner = subschema.get("properties")
        if isinstance(inner, dict):
            pending += [((*path, key), value) for key, value in inner.items()]
    # Any annotation that was not collected is misplaced, malformed or a duplicate.
    if json.dumps(schema).count(f'"{_MIRRORED}":') != len(found):
        raise ValueError(f"inputSchema: {_MIRRORED} is misplaced, malformed or duplicated")
    return found


def header_of(text: str) -> str:
    """Encode `text` as an MCP header value, using base64 if it is not header-safe."""
    if _PLAIN.fullmatch(text):
        return text
    return f"=?base64?{base64.b64encode(text.encode()).decode()}?="


def _check_version(message: Json, headers: Mapping[str, str]) -> bool:
    """Validate the client's MCP revision, and return whether it is the newest.

    Raises:
        RpcError: The revision is unsupported, or the headers contradict the message.
    """
    asked_version = headers.get(VERSION_HEADER)
    params = message.get("params")
    meta = params.get("_meta") if isinstance(params, dict) else None
    wanted = meta.get(f"{META}protocolVersion") if isinstance(meta, dict) else None
    if wanted is None:
        if asked_version == NEWEST:
            raise RpcError(BAD_PARAMS, f"_meta: expected {META}protocolVersion")
        if asked_version not in (None, *OLDER):
            raise _no_version(asked_version)
        return False
    assert isinstance(params, dict), "it has the revision"
    assert isinstance(meta, dict), "it has the revision"
    name = params.get("name") if message["method"] == "tools/call" else None
    for header, value in (
        (VERSION_HEADER, wanted),
        (METHOD_HEADER, message["method"]),
        (NAME_HEADER, name),
    ):
        if value is not None and headers.get(header) != value:
            raise RpcError(HEADER_MISMATCH, f"the header {header} is not {str(value)[:80]!r}")
    if wanted != NEWEST:
        raise _no_version(str(wanted))
    if type(meta.get(f"{META}clientCapabilities")) is not dict:
        raise RpcError(BAD_PARAMS, f"_meta: expected {META}clientCapabilities")
    return True


def _no_method(method: str) -> RpcError:
    return RpcError(NO_METHOD, f"unknown method {method[:80]!r}")


def _no_version(wanted: str) -> RpcError:
    data = {"supported": [NEWEST, *OLDER], "requested": wanted[:40]}
    return RpcError(WRONG_VERSION, f"unsupported MCP revision {wanted[:40]!r}", data)


@cache
def program_info() -> Json:
    """Return the name and the version of this program."""
    return {"name": "akshi-node", "version": metadata.version("akshi-mesh")}


def _fresh(scope: str) -> Json:
    return {"ttlMs": FRESH_MS, "cacheScope": scope}
