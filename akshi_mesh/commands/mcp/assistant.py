"""Let assistants and editors use this node as an MCP server.

They start `serve`, which bridges stdio to the node's HTTP endpoint. Most of them could use HTTP
directly, but would then send their token to whoever is listening on that port.
"""

import http.client
import json
import os
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, TextIO
from urllib.parse import urlsplit

from akshi_mesh.api.connection import RemoteNode
from akshi_mesh.errors import Refused
from akshi_mesh.features.mcp import jsonc
from identity.files import replace_file
from sandbox.formats.mcp import INTERNAL_ERROR, META, request_headers

TOKEN_VARIABLE: Final = "AKSHI_CLIENT_TOKEN"  # noqa: S105 - its name, not the token
NAME: Final = "akshi"
AT_ONCE: Final = 16  # concurrent requests
TIMEOUT_S: Final = 660.0  # the node itself waits 600 s for an agent
EVENTS: Final = "text/event-stream"


@dataclass(frozen=True, slots=True)
class Assistant:
    """A program's configuration file, relative to the user's home, and its key for MCP servers."""

    path: str
    key: str = "mcpServers"


PROGRAMS: Final[Mapping[str, Assistant]] = {
    "claude-code": Assistant(".claude.json"),
    "claude-desktop": Assistant(".config/Claude/claude_desktop_config.json"),
    "cursor": Assistant(".cursor/mcp.json"),
    "gemini": Assistant(".gemini/settings.json"),
    "vscode": Assistant(".config/Code/User/mcp.json", key="servers"),
}


def entry(url: str, token: str) -> dict[str, Any]:
    """Return the MCP server entry that connects an assistant to this node."""
    command = str(Path(sys.executable).with_name("akshi-node"))
    return {"command": command, "args": ["mcp", "serve", url], "env": {TOKEN_VARIABLE: token}}


@contextmanager
def installing(path: Path, program: Assistant) -> Iterator[Callable[[str, str], None]]:
    """Yield a function that writes the node's URL and a token into an assistant's config file.

    The rest of the file, including comments, is preserved. The file is checked to be valid and
    writable before the `with` block runs, because the block issues a new token, which revokes the
    one in the file.

    Raises:
        Refused: the file is not a JSON object, or cannot be written.
    """
    real = Path(os.path.realpath(path))  # a link may lead to another file system

    def changed(url: str, token: str) -> bytes:
        data = real.read_bytes() if real.exists() else b""
        encoding = json.detect_encoding(data)
        text = jsonc.with_value(data.decode(encoding), (program.key, NAME), entry(url, token))
        return text.encode(encoding)

    def write(url: str, token: str) -> None:
        with _unchanged(path, "; the old token was revoked, so run this command again"):
            replace_file(real, changed(url, token))  # only its owner may read the token

    with _unchanged(path):
        real.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=real.parent) as trial:
            trial.write(changed("", ""))
        if real.exists():
            real.open("r+b").close()  # fails if the file is read-only or immutable
    yield write


@contextmanager
def _unchanged(path: Path, more: str = "") -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError, RecursionError) as failure:
        raise Refused(f"could not update {path}: {failure}{more}") from failure


def serve(url: str, token: str, lines: TextIO, answers: TextIO) -> None:
    """Forward each message in `lines` to the node, concurrently, and write the responses.

    Raises:
        UsageError: `url` is malformed, or would expose the token.
    """
    writing = threading.Lock()

    def write(answer: str) -> None:
        if answer:
            with writing:
                answers.write(answer + "\n")
                answers.flush()

    ask = partial(_ask, RemoteNode(url), urlsplit(url).path, write)

    def pass_on(line: str) -> None:
        write(_post(ask, token, line))

    with ThreadPoolExecutor(AT_ONCE) as threads:
        for line in lines:
            if line.strip():
                threads.submit(pass_on, line)


def _post(ask: Callable[[dict[str, str], str], tuple[int, bytes]], token: str, line: str) -> str:
    """Forward one JSON-RPC message to the node, and return the response as one line of JSON.

    Return "" if the message gets no response, as with a notification.
    """
    request_id = None
    try:
        message = json.loads(line)
        request_id = message.get("id")
        status, answer = ask(_headers(message, token), line)
        if answer:
            return json.dumps(json.loads(answer), ensure_ascii=False)
        if status < http.client.BAD_REQUEST or request_id is None:
            return ""
        why = "the node rejected the token" if status == 401 else f"the node returned HTTP {status}"
    except (OSError, http.client.HTTPException) as failure:
        why = f"the node did not respond: {failure}"
    except ValueError, AttributeError, LookupError, TypeError:
        why = "invalid JSON-RPC message"
    error = {"code": INTERNAL_ERROR, "message": why}
    return json.dumps({"jsonrpc": "2.0", "id": request_id, "error": error})


def _headers(message: Mapping[str, Any], token: str) -> dict[str, str]:
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    headers["accept"] = f"application/json, {EVENTS}"
    params = message.get("params") or {}
    version = (params.get("_meta") or {}).get(f"{META}protocolVersion")
    if version is not None:
        headers |= request_headers(version, message["method"], params)
    return headers


def _ask(
    node: RemoteNode,
    path: str,
    on_progress: Callable[[str], None],
    headers: dict[str, str],
    line: str,
) -> tuple[int, bytes]:
    """POST a message and return the status and response. Notifications go to `on_progress`."""
    connection = http.client.HTTPConnection(node.host)
    try:
        connection.sock = node.connect()  # verifies the TLS certificate or the listening user
        connection.sock.settimeout(TIMEOUT_S)
        connection.request("POST", path, line.encode(), headers)
        response = connection.getresponse()
        if not response.getheader("content-type", "").startswith(EVENTS):
            return response.status, response.read()
        for event in response:  # the node writes each message on one line
            if event.startswith(b"data: "):
                data = event.removeprefix(b"data: ").strip()
                if "method" not in json.loads(data):
                    return response.status, data
                on_progress(data.decode())
        raise http.client.HTTPException("the response was truncated")
    finally:
        connection.close()
