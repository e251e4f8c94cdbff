"""A coding agent gets each of its MCP servers once."""

import json

import pytest

from sandbox.runtimes.native.in_jail.acp import akshi_mcp

PROXY = "http://akshi.internal/mcp"
REMOTE = "https://tracker.example/mcp"


@pytest.mark.parametrize(
    ("file", "text", "is_passed"),
    [
        ("home/own.json", f'"issues": "{PROXY}/tracker/"', False),
        ("home/own.json", '"{env:AKSHI_MCP_URL}/tracker"', False),
        ("project/opencode.jsonc", f'"{REMOTE}/"', False),
        ("home/own.json", f'"{PROXY}/tracker2"', True),
        ("home/own.json", f'  // "{PROXY}/tracker"', True),
        ("home/session.json", f'"{PROXY}/tracker"', True),
        ("project/.mcp.json", f'"{REMOTE}"', True),  # opencode does not read this file
    ],
)
def test_a_server_that_the_owner_connected_is_skipped(tmp_path, monkeypatch, file, text, is_passed):
    monkeypatch.setenv("AKSHI_MCP_URL", PROXY)
    monkeypatch.setenv("AKSHI_MCP_SERVERS", json.dumps({"tracker": akshi_mcp.url_hash(REMOTE)}))
    monkeypatch.setenv("PYTEST_CURRENT_TEST", "")  # it contains the parameters
    folders = [tmp_path / name for name in ("source", "home", "project")]
    for folder in folders:
        folder.mkdir()
    (tmp_path / "source/own.json.akshi-template").touch()
    (tmp_path / file).write_text(text)
    servers = akshi_mcp.servers_to_connect(akshi_mcp.settings_texts(("opencode",), *folders))
    assert servers == ({"tracker": f"{PROXY}/tracker"} if is_passed else {})


def test_the_timeout_for_codex_keeps_the_owners_configuration(monkeypatch):
    monkeypatch.setenv("CODEX_CONFIG", '{"mcp_servers": {"own": {}}}')
    _, environment = akshi_mcp.with_long_timeouts(("codex-acp",), {"tracker": PROXY})
    servers = json.loads(environment["CODEX_CONFIG"])["mcp_servers"]
    assert list(servers) == ["own", "tracker"]
    assert servers["tracker"]["tool_timeout_sec"] > 86_400
