"""Installing the node as an MCP server in assistants' config files, and serving their pipes."""

import io
import json
from pathlib import Path

import pytest

from akshi_mesh.commands.mcp.assistant import PROGRAMS, entry, installing, serve
from akshi_mesh.errors import Refused, UsageError
from akshi_mesh.features.mcp import jsonc

URL = "http://127.0.0.1:1/mcp"
META = {"_meta": {"io.modelcontextprotocol/protocolVersion": "2026-07-28"}}


@pytest.mark.parametrize(
    "message", [{"params": META}, {"method": "tools/call", "params": META}, {"params": [1]}]
)
def test_malformed_request_gets_error_response(message: dict[str, object]) -> None:
    answers = io.StringIO()
    serve(URL, "token", io.StringIO(json.dumps({"id": 7, **message})), answers)
    error = {"code": -32603, "message": "invalid JSON-RPC message"}
    assert json.loads(answers.getvalue()) == {"jsonrpc": "2.0", "id": 7, "error": error}


@pytest.mark.parametrize("url", ["node", "http://[", "http://node:99999"])
def test_malformed_url_is_rejected_immediately(url: str) -> None:
    with pytest.raises(UsageError, match="expected a URL"):
        serve(url, "token", io.StringIO(), io.StringIO())


def test_install_handles_bom_and_writes_through_symlink(tmp_path: Path) -> None:
    kept, path = tmp_path / "dotfiles.json", tmp_path / "mcp.json"
    kept.write_text('\ufeff{"theme": "dark"}')
    path.symlink_to(kept)
    with installing(path, PROGRAMS["cursor"]) as write:
        write(URL, "token")
    assert json.loads(kept.read_bytes()).keys() == {"theme", "mcpServers"}


def test_install_preserves_comments(tmp_path: Path) -> None:
    path = tmp_path / "mcp.json"
    path.write_bytes(b'// mine\r\n{\r\n\t"servers": {\r\n\t\t"a": {}, /* too */\r\n\t},\r\n}\r\n')
    for token in ("first", "second"):
        with installing(path, PROGRAMS["vscode"]) as write:
            write(URL, token)
    text = path.read_bytes().decode()
    assert text.startswith("// mine\r\n")
    assert text.endswith('\t\t"a": {}, /* too */\r\n\t},\r\n}\r\n')
    assert jsonc.read(text)["servers"]["akshi"] == entry(URL, "second")


@pytest.mark.parametrize("name", ["mcp.json", "mcp.json/below.json"])
def test_install_fails_before_token_is_replaced(tmp_path: Path, name: str) -> None:
    (tmp_path / "mcp.json").write_text("{ broken")
    with (
        pytest.raises(Refused, match="could not update"),
        installing(tmp_path / name, PROGRAMS["vscode"]),
    ):
        pytest.fail("the old token has ended")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["{ broken"]
