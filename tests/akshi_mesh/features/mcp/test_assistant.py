"""The node in the files and pipes of assistants, as these really are."""

import io
import json
from pathlib import Path

import pytest

from akshi_mesh.errors import UsageError
from akshi_mesh.features.mcp.assistant import PROGRAMS, install, serve

URL = "http://127.0.0.1:1/mcp"
META = {"_meta": {"io.modelcontextprotocol/protocolVersion": "2026-07-28"}}


@pytest.mark.parametrize(
    "message", [{"params": META}, {"method": "tools/call", "params": META}, {"params": [1]}]
)
def test_a_malformed_request_gets_an_answer(message: dict[str, object]) -> None:
    answers = io.StringIO()
    serve(URL, "token", io.StringIO(json.dumps({"id": 7, **message})), answers)
    error = {"code": -32603, "message": "this is no message"}
    assert json.loads(answers.getvalue()) == {"jsonrpc": "2.0", "id": 7, "error": error}


@pytest.mark.parametrize("url", ["node", "http://[", "http://node:99999"])
def test_a_malformed_url_is_refused_at_once(url: str) -> None:
    with pytest.raises(UsageError, match="want a URL"):
        serve(url, "token", io.StringIO(), io.StringIO())


def test_a_file_with_a_byte_order_mark_is_changed_behind_its_link(tmp_path: Path) -> None:
    kept, path = tmp_path / "dotfiles.json", tmp_path / "mcp.json"
    kept.write_text('\ufeff{"theme": "dark"}')
    path.symlink_to(kept)
    install(path, PROGRAMS["cursor"], URL, "token")
    assert json.loads(kept.read_text()).keys() == {"theme", "mcpServers"}
