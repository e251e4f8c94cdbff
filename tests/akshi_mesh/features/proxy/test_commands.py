"""Adding models and MCP servers that are only reachable through an authenticating proxy."""

import base64
import subprocess
import sys
from types import SimpleNamespace

import pytest
import trio

from tests.akshi_mesh.features.mcp.oauth_server import protected
from tests.akshi_mesh.features.mcp.remote_server import TOKEN, Remote
from tests.akshi_mesh.features.mcp.signed_in import consent
from tests.akshi_mesh.http.tunnels import proxy_to
from tests.forks import Fork
from tests.http_server import LoopbackServer
from tests.promises import world
from tests.strict_providers import TEXT, serving_providers

pytestmark = pytest.mark.slow("processes")

LOGIN = b"worker:kY7vQ2mXw9LpT4zR"
WANTED = f"Proxy-Authorization: Basic {base64.b64encode(LOGIN).decode()}\r\n"
SOURCE = """import akshi
def answer(task):
    if task.text == "work":
        return akshi.mcp.call_tool("far", "work", {}).text
    return akshi.inference.prompt(task.text).text
"""


async def behind_a_proxy(port, use):
    """Call `use` with a stopped node whose proxy routes every host to `port`."""

    def with_node(proxy_port):
        with world.directory() as parent:
            (parent / "clerk.py").write_text(SOURCE)
            config = f'[proxy]\nurl = "127.0.0.1:{proxy_port}"\nsecret = "proxy"\n'
            config += world.agent("clerk", parent / "clerk.py", capabilities=["inference"])
            node = world.node(parent, "ada", config)
            assert node.type("secrets", "set", "proxy", stdin=LOGIN).code == 0
            use(node)

    async with proxy_to(SimpleNamespace(port=port), wants=WANTED) as proxy:
        await trio.to_thread.run_sync(with_node, proxy.port)


async def test_model_is_added_and_used_through_proxy():
    with serving_providers(TOKEN) as providers:
        url = providers.url("xai").replace("127.0.0.1", "models.invalid")

        def use(node):
            words = ("models", "add", "xai", "--url", url, "--model", "grok-4")
            added = node.type(*words, stdin=TOKEN.encode())
            assert TEXT in added.out, added
            assert "akshi-node agents allow clerk --budget 2.00USD" in added.err
            node.must("agents", "allow", "clerk", "--budget", "2.00USD")
            with world.running(node):
                assert node.ask("self/clerk", "Sky?")["text"] == TEXT

        await behind_a_proxy(providers.server_port, use)


async def test_stopped_node_adds_mcp_server_through_proxy():
    def use(node):
        words = (
            "mcp",
            "add",
            "far",
            "--yes",
            "--header",
            "Authorization",
            "http://far.invalid/mcp",
        )
        added = node.type(*words, stdin=f"Bearer {TOKEN}".encode())
        assert "clerk/far was added with 1 tool" in added.out, added

    with LoopbackServer(Remote) as server:
        await behind_a_proxy(server.server_port, use)


async def test_running_node_signs_in_and_calls_tool_through_proxy(monkeypatch):
    # The SDK's server requires TLS for any host except localhost.
    monkeypatch.setattr("mcp.server.auth.routes.validate_issuer_url", lambda _: None)
    async with protected(host="far.invalid") as issuer:

        def use(node):
            with world.running(node):
                added = node.must("mcp", "add", "far", "--ask", "risk", f"{issuer.url}/mcp")
                assert "akshi-node mcp login clerk/far" in added.err
                sign_in(node)
                assert "work" in node.must("mcp", "reads", "clerk/far", "work").out
                task = node.ask("self/clerk", "work")
                assert task["text"].startswith("done with"), task

        await behind_a_proxy(int(issuer.url.rpartition(":")[2]), use)


def sign_in(node):
    argv = ["mcp", "login", "far", "--no-browser", "--home", str(node.home)]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with Fork([sys.executable, "-m", "akshi_mesh", *argv], text=True, **pipes) as login:
        try:
            said = login.stderr.readline()
            assert "open this page" in said, said
            page = said.split()[-1].replace("far.invalid", "127.0.0.1", 1)
            out, err = login.communicate(trio.run(consent, page) + "\n", world.WAIT_S)
        finally:
            login.kill()
    assert "clerk/far is signed in" in out, err
