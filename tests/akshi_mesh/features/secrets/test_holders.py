"""Whatever keeps a secret between requests stops using it once the secret has changed."""

import json
from base64 import b64encode
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.assistant.channels.messenger import MessengerFailed
from akshi_mesh.assistant.channels.telegram import Telegram
from akshi_mesh.features.inference import retries
from akshi_mesh.features.mcp import http as mcp_http
from akshi_mesh.features.proxy.config import ProxyConfig
from akshi_mesh.features.proxy.service import use_config
from akshi_mesh.http.client import HttpClient, RequestContext
from akshi_mesh.http.proxy import SECRETS_USER
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import PortRefused
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.features.inference.routers import HELLO, ask, router_of
from tests.akshi_mesh.features.mcp import password_server
from tests.akshi_mesh.features.mcp.world import World as McpWorld
from tests.akshi_mesh.features.secrets.world import OTHER, VALUE, World, new_home
from tests.akshi_mesh.http.tunnels import proxy_to
from tests.akshi_mesh.http.world import OK, answer, saying, serving, silent


@pytest.fixture
def world(tmp_path):
    return World(new_home(tmp_path))


def change(world, how):
    if how == "rotate":
        world.service.rotate("token", OTHER)
    elif how == "remove":
        world.service.remove("token")
    else:
        world.service.revoke("token", agent=None, endpoint=None)


@pytest.mark.parametrize(("how", "sent"), [("rotate", [OTHER]), ("revoke", []), ("remove", [])])
async def test_retry_of_a_prompt_uses_the_current_key(world, monkeypatch, how, sent):
    def change_and_retry(_loop, _refusal):
        change(world, how)
        return 0

    monkeypatch.setattr(retries.RetryLoop, "_pause_after", change_and_retry)
    async with serving(saying(answer(b"{}", status=429), HELLO)) as server:
        world.set(endpoint=server.url)
        with suppress(PortRefused):
            await ask(router_of(server, secrets=world.broker, needs_key=True))
    keys = [key for request in server.requests for key in (VALUE, OTHER) if key.encode() in request]
    assert keys == [VALUE, *sent]
    assert len(server.requests) == len(keys)


async def test_telegram_drops_updates_that_arrive_after_its_token_was_revoked():
    is_revoked = False

    def token():
        if is_revoked:
            raise MessengerFailed("revoked")
        return "123:" + "s3cret" * 5

    async def long_poll(*_, **__):
        nonlocal is_revoked
        is_revoked = True
        return 200, json.dumps({"ok": True, "result": [{"update_id": 1}]}).encode()

    with closing(Telegram("http://127.0.0.1:1", token, hint="")) as telegram:
        telegram._request = long_poll
        with pytest.raises(MessengerFailed, match="revoked"):
            await telegram.receive("10", "")


@pytest.mark.parametrize("how", ["rotate", "revoke", "remove"])
async def test_tunnel_is_not_reused_after_the_proxys_secret_changed(tmp_path, how):
    async def get(client):
        url = Url.parse("http://model.invalid")
        async with client.connection(url, is_private=True) as connection:
            await (await connection.ask("GET", url, context=RequestContext(), bytes_max=9)).read()

    async with serving(saying(OK)) as server, proxy_to(server) as proxy:
        section = ProxyConfig(url=proxy.url, secret="token")
        world = World(new_home(tmp_path), sources=section.secrets)
        world.set(endpoint=proxy.url, agent=SECRETS_USER, format="Basic {base64}")
        use_config(world.broker, SimpleNamespace(section=lambda _: section))
        with closing(HttpClient()) as client:
            await get(client)
            await get(client)
            assert len(proxy.requests) == 1
            change(world, how)
            with suppress(PortRefused):
                await get(client)
    if how == "rotate":
        assert proxy.headers["proxy-authorization"] == f"Basic {b64encode(OTHER.encode()).decode()}"
    else:
        assert len(server.requests) == 2


class SessionServer:
    """A remote MCP server that reads the token only when a session begins, as many do."""

    def __init__(self):
        self.streams = 0

    async def talk(self, stream, request):
        head, _, body = request.decode().partition("\r\n\r\n")
        if head.startswith("GET"):
            await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
            self.streams += 1
            try:
                return await silent(stream, request)
            finally:
                self.streams -= 1
        asked = json.loads(body or "{}")
        if asked.get("method") == "initialize":
            self.session = "new" if OTHER in head else "old" if VALUE in head else "anonymous"
        if asked.get("method") == "tools/call":
            reply = {"result": {"content": [{"type": "text", "text": self.session}]}}
        else:
            reply = password_server.answer(asked.get("method"), {})
        data = json.dumps({"jsonrpc": "2.0", "id": asked.get("id"), **reply})
        headers = f"Mcp-Session-Id: 1\r\nContent-Length: {len(data)}"
        await stream.send_all(f"HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{data}".encode())
        return True


@pytest.mark.parametrize(
    ("how", "expected"), [("rotate", "new"), ("revoke", "is revoked"), ("remove", "anonymous")]
)
async def test_remote_mcp_session_and_stream_end_with_their_secret(
    world, monkeypatch, how, expected
):
    monkeypatch.setattr(mcp_http, "STREAM_S", 60.0)
    remote = SessionServer()
    async with serving(remote.talk) as server:
        world.set(endpoint=server.url)
        spec = McpServerSpec("tools", url=server.url, tools=("query",))
        async with McpWorld(spec, secrets=world.broker).running() as mcp:
            world.known.listeners = [mcp.servers.follow_secrets]
            assert "old" in await mcp.call("query")
            assert remote.streams == 1
            change(world, how)
            with trio.fail_after(60):
                while remote.streams:
                    await trio.sleep(0.001)
            try:
                outcome = await mcp.call("query")
            except PortRefused as refused:
                outcome = refused.why
            assert expected in outcome
