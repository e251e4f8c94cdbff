"""Connect a coding agent to the MCP servers that its owner has added.

The agent only learns the URL of the node's proxy for each server, so credentials stay outside the
jail and every call passes the gate. For an agent without MCP's HTTP transport, this file is also a
program that relays stdio to that URL:

    akshi_mcp.py URL

This runs in the jail; see `akshi_acp.py`. Spec: docs/spec/acp.md.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

# The node times out approvals and calls itself. A JavaScript timer overflows after 24.8 days.
CALL_TIMEOUT_S = 24 * 24 * 3_600
SETTINGS_BYTES_MAX = 1 << 20  # read from each settings file
_CODEX = "codex-acp"
_QWEN = "qwen-code"
_SETTINGS_SUFFIXES = (".json", ".jsonc", ".toml", ".yaml", ".yml")
# The files in a repository from which an agent reads MCP servers, by the agent's package name.
_PROJECT_SETTINGS = {
    "opencode": ("opencode.json*", ".opencode/opencode.json*"),
    _CODEX: (".codex/config.toml",),
    _QWEN: (".qwen/settings.json", ".mcp.json"),
    "claude-agent-acp": (".mcp.json",),
}
_PROXIED_NAME = re.compile(r"(?:akshi\.internal/mcp|AKSHI_MCP_URL\}?)/([A-Za-z0-9_.-]{1,64})")
_SETTINGS_URL = re.compile(r"https?://[^\s\"'\\]{1,2040}")
_INTERNAL_ERROR = -32_603


def settings_texts(argv: tuple[str, ...], source: Path, home: Path, project: Path) -> Iterator[str]:
    """Yield the parts of a coding agent's configuration that may already name an MCP server.

    These are its arguments, environment values, and the lines of its settings files. In `home`,
    only files that the owner supplied in `source` are read, because the agent's logs and stored
    sessions also mention its servers.
    """
    yield from argv
    yield from os.environ.values()
    names = (
        str(path.relative_to(source)).replace(".akshi-template", "") for path in source.rglob("*")
    )
    files = [home / name for name in names if name.endswith(_SETTINGS_SUFFIXES)]
    for pattern in _PROJECT_SETTINGS.get(_package_of(argv), ()):
        files += project.glob(pattern)
    for path in filter(os.path.isfile, files):
        with suppress(OSError), path.open("rb") as file:
            lines = file.read(SETTINGS_BYTES_MAX).decode(errors="replace").splitlines()
            yield from (line for line in lines if not line.lstrip().startswith(("#", "//")))


def servers_to_connect(settings: Iterable[str]) -> dict[str, str]:
    """Return {name: proxy URL} for the agent's MCP servers that `settings` do not mention yet."""
    url_hashes = json.loads(os.environ.get("AKSHI_MCP_SERVERS", "{}"))
    if not url_hashes:
        return {}
    text = "\n".join(settings)
    known_names = set(_PROXIED_NAME.findall(text))
    known_hashes = {url_hash(url) for url in _SETTINGS_URL.findall(text)}
    return {
        name: f"{os.environ['AKSHI_MCP_URL']}/{name}"
        for name, hashed in url_hashes.items()
        if name not in known_names and hashed not in known_hashes
    }


def url_hash(url: str) -> str:
    """Hash an MCP server's URL, to identify the server without revealing a token in the URL."""
    return hashlib.sha256(url.rstrip("/").encode(errors="replace")).hexdigest()


def session_entries(servers: Mapping[str, str], *, has_http: bool) -> list[dict[str, Any]]:
    """Return the `mcpServers` parameter of an ACP session, given `servers` as {name: URL}.

    Unless the coding agent supports MCP over HTTP (`has_http`), each entry runs this module as a
    stdio relay to the URL.
    """
    if has_http:
        return [
            {"type": "http", "name": name, "url": url, "headers": []}
            for name, url in servers.items()
        ]
    return [
        {"name": name, "command": sys.executable, "args": ["-EsS", __file__, url], "env": []}
        for name, url in servers.items()
    ]


def with_long_timeouts(
    argv: tuple[str, ...], servers: Mapping[str, str]
) -> tuple[tuple[str, ...], dict[str, str]]:
    """Return a coding agent's command and environment, with long timeouts for its MCP `servers`.

    This lets a tool call wait for the user's approval. Only Codex and Qwen Code need it: they have
    a timeout per server, which ACP cannot set and progress notifications do not extend. In both, a
    server defined this way overrides the one of the same name in the ACP session.
    """
    environment = dict(os.environ)
    package = _package_of(argv) if servers else ""
    if package == _CODEX:
        config = json.loads(environment.get("CODEX_CONFIG") or "{}")
        for name, url in servers.items():
            entry = {"url": url, "tool_timeout_sec": CALL_TIMEOUT_S}
            config.setdefault("mcp_servers", {}).setdefault(name, entry)
        environment["CODEX_CONFIG"] = json.dumps(config)
    elif package == _QWEN and not any(word.startswith("--mcp-config") for word in argv):
        timeout_ms = CALL_TIMEOUT_S * 1_000
        entries = {name: {"httpUrl": url, "timeout": timeout_ms} for name, url in servers.items()}
        argv = (*argv, "--mcp-config", json.dumps({"mcpServers": entries}))
        # Otherwise it connects in the background, and a turn can start without the tools.
        environment.setdefault("QWEN_CODE_LEGACY_MCP_BLOCKING", "1")
    return argv, environment


def _package_of(argv: tuple[str, ...]) -> str:
    """Return the package name of the coding agent that `argv` starts, or "" if it is unknown."""
    programs = " ".join(word.rpartition("node_modules/")[2] for word in argv[:2])
    return next((package for package in _PROJECT_SETTINGS if package in programs), "")


def relay(url: str) -> None:
    """Post each JSON-RPC message on stdin to `url`, and write the responses to stdout."""
    lock = threading.Lock()

    def forward(message: bytes) -> None:
        for response in _responses(url, message):
            with lock:
                sys.stdout.buffer.write(response.strip() + b"\n")
                sys.stdout.buffer.flush()

    for line in filter(bytes.strip, sys.stdin.buffer):
        # A call that waits for approval must not delay the others.
        threading.Thread(target=forward, args=(line,), daemon=True).start()


def _responses(url: str, message: bytes) -> Iterator[bytes]:
    from urllib.request import Request, urlopen  # slow to import, and only the relay needs it

    headers = {"content-type": "application/json", "accept": "application/json, text/event-stream"}
    try:
        with urlopen(Request(url, message, headers)) as response:  # noqa: S310 - the node's proxy
            if response.headers.get_content_type() == "text/event-stream":
                yield from (line[len("data:") :] for line in response if line.startswith(b"data:"))
            elif body := response.read():
                yield body
    except OSError as failure:
        request_id = json.loads(message).get("id")
        if request_id is not None:
            error = {"code": _INTERNAL_ERROR, "message": f"akshi: {failure}"}
            yield json.dumps({"jsonrpc": "2.0", "id": request_id, "error": error}).encode()


if __name__ == "__main__":
    relay(sys.argv[1])
