"""Signing in to an SDK server that is its own OAuth issuer, and staying signed in."""

import json
import subprocess
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import httpx2
import pytest
import trio

from akshi_mesh.features.mcp.login import tokens
from akshi_mesh.features.mcp.login.issuer import ask_issuer
from akshi_mesh.features.mcp.login.tokens import PAUSE_MS, RENEWALS_AT_ONCE
from sandbox.errors import ActFailed, FaultCode, RequestFailed
from sandbox.pacing import drain
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.features.mcp.http_responses import answer, shown
from tests.akshi_mesh.features.mcp.http_server import served
from tests.akshi_mesh.features.mcp.oauth_server import Issuer, protected
from tests.akshi_mesh.features.mcp.signed_in import LoginWorld, consent
from tests.akshi_mesh.features.mcp.world import AGENT
from tests.forks import Fork
from tests.promises import world as nodes

pytestmark = pytest.mark.slow("processes")


@pytest.mark.parametrize("auth_method", ["none", "client_secret_post", "client_secret_basic"])
async def test_login_survives_rejected_token_expiry_and_restart(
    auth_method: str, tmp_path: Path
) -> None:
    async with protected(auth_method) as issuer:
        async with LoginWorld(issuer.spec, tmp_path).running() as world:
            with pytest.raises(ActFailed, match=r"requires a login .* mcp login reader/tools"):
                await world.call("work")
            await world.sign_in()
            assert "done with [redacted]" in await world.call("work")
            issuer.access.clear()
            async with trio.open_nursery() as nursery:
                for _ in range(4):
                    nursery.start_soon(world.call, "work")
            assert issuer.renewals == 1
        async with LoginWorld(issuer.spec, tmp_path, world.database).running() as world:
            issuer.access.clear()
            issuer.refusals = 0
            world.vault.now_ms += 3_550_000
            assert "done" in await world.call("work")
            assert (issuer.renewals, issuer.refusals) == (2, 0), "before its end"
        stored = repr(list(world.database.execute("SELECT * FROM mcp_logins")))
        assert issuer.url in stored
        assert all(client_id in stored for client_id in issuer.clients)
        assert not any(token in stored for token in issuer.issued)


async def test_login_revoked_by_issuer_hints_login_command(tmp_path: Path) -> None:
    async with protected() as issuer, LoginWorld(issuer.spec, tmp_path).running() as world:
        await world.sign_in()
        await world.call("work")
        issuer.access.clear()
        issuer.refresh.clear()
        for passed_ms in (0, 0, PAUSE_MS):
            world.vault.now_ms += passed_ms
            with pytest.raises(ActFailed, match=r"expired .*invalid_grant.* mcp login") as failed:
                await world.call("work")
        assert failed.value.code is FaultCode.UNAVAILABLE
        assert issuer.renewals == 2, "a pause follows a failure"
        assert await shown(world) == ("failed", failed.value.why)
        await world.sign_in()
        assert "done" in await world.call("work")


@pytest.mark.parametrize(
    "error", [(503, [], b"<h1>Down</h1>"), (429, [], b"{}"), RequestFailed("no connection")]
)
async def test_login_is_kept_while_issuer_is_down(error, tmp_path: Path) -> None:
    async with protected() as issuer, LoginWorld(issuer.spec, tmp_path).running() as world:
        await world.sign_in()
        await world.call("work")
        issuer.access.clear()
        with (
            patch.object(tokens, "ask_issuer", AsyncMock(side_effect=[error])),
            pytest.raises(ActFailed, match=r"OAuth issuer is down .* the login is kept") as failed,
        ):
            await world.call("work")
        assert "mcp login" not in failed.value.why
        world.vault.now_ms += PAUSE_MS
        assert "done" in await world.call("work")


async def test_graceful_shutdown_waits_for_token_renewal(tmp_path: Path) -> None:
    async def ask_slowly(*arguments, **options):
        said.append(world.logins.acts.describe())
        is_asked.set()
        await trio.sleep(2 * drain.LINGER_S)
        return await ask_issuer(*arguments, **options)

    said, is_asked = [], trio.Event()
    async with protected() as issuer, LoginWorld(issuer.spec, tmp_path).running() as world:
        await world.sign_in()
        login = world.servers.login_of(world.servers.find(AGENT, "tools"))
        edition = login.edition
        with patch.object(tokens, "ask_issuer", ask_slowly):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(login.renew, edition)
                await is_asked.wait()
                await world.logins.acts.wait_arrived()
                assert login.edition == edition + 1
        assert said == [f"renewal of the login at tools of {AGENT}"]


async def test_token_renewals_are_rate_limited(tmp_path: Path) -> None:
    async with protected() as issuer, LoginWorld(issuer.spec, tmp_path).running() as world:
        await world.sign_in()
        login = world.servers.login_of(world.servers.find(AGENT, "tools"))
        for _ in range(2 * RENEWALS_AT_ONCE):
            await login.renew(login.edition)
        assert issuer.renewals == RENEWALS_AT_ONCE


async def test_tokens_are_not_sent_for_other_agent_or_server(tmp_path: Path) -> None:
    async with protected("client_secret_post") as issuer:
        async with LoginWorld(issuer.spec, tmp_path).running() as world:
            await world.sign_in()
        names_for = world.vault.broker.names_for
        assert names_for(AGENT, Url.parse(f"{issuer.url}/mcp"), "POST") == ("mcp.reader.tools",)
        assert names_for("other", Url.parse(f"{issuer.url}/mcp"), "POST") == ()
        for agent in (AGENT, "mcp.reader.tools"):  # an agent can also have this name
            assert names_for(agent, Url.parse(f"{issuer.url}/token"), "POST") == ()
        async with protected() as other:
            async with LoginWorld(other.spec, tmp_path, world.database).running() as moved:
                with pytest.raises(ActFailed, match="requires a login"):
                    await moved.call("work")
            assert issuer.renewals == other.renewals == other.refusals == 0


@pytest.mark.parametrize(("scheme", "why"), [("http", "no TLS"), ("https", "not a public address")])
async def test_private_issuer_address_requires_oauth_issuer_setting(scheme: str, why: str) -> None:
    asked = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        await receive()
        if scope["type"] == "http":
            asked.append(scope["path"])
            await answer(send, 200, b"{}")

    async with served(app) as port:
        ask = partial(ask_issuer, "GET", headers=(), body=b"", server="https://mcp.example/mcp")
        url = Url.parse(f"http://127.0.0.1:{port}/token")
        with pytest.raises(RequestFailed, match=f"{why}.*oauth_issuer"):
            await ask(replace(url, scheme=scheme), issuer="")
        assert asked == []
        assert (await ask(url, issuer=url.origin))[0] == 200


async def test_login_command_accepts_redirect_pasted_or_from_browser() -> None:
    async with protected() as issuer:
        config = nodes.agent("reader", "echo", capabilities=["mcp"])
        config += f'[[agents.mcp_servers]]\nname = "far"\nurl = "{issuer.url}/mcp"\ntools = ["*"]\n'
        config += f'oauth_issuer = "{issuer.url}"\n'
        await trio.to_thread.run_sync(_use_the_commands, config, issuer)


def _use_the_commands(config: str, issuer: Issuer) -> None:
    with nodes.directory() as parent, nodes.running(node := nodes.node(parent, "ada", config)):
        assert "mcp login reader/far" in str(node.type("mcp", "show", "reader/far").err)
        for is_pasted in (True, False):
            argv = ["mcp", "login", "far", "--no-browser", "--json", "--home", str(node.home)]
            with Fork(
                [sys.executable, "-m", "akshi_mesh", *argv],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            ) as command:
                try:
                    address = trio.run(consent, command.stderr.readline().split()[-1])
                    if is_pasted:
                        command.stdin.write(
                            f"{address.replace('state=', 'state=x')}\n{address}\r\n"
                        )
                        command.stdin.flush()
                    else:
                        page = httpx2.get(address, trust_env=False, timeout=nodes.WAIT_S)
                        assert "close this page" in page.text
                    assert command.wait(nodes.WAIT_S) == 0, command.stderr.read()
                finally:
                    command.kill()
                assert json.loads(command.stdout.read())["renews"] is True
                assert ("not from this login" in command.stderr.read()) == is_pasted
        issuer.access.clear()
        assert node.must("mcp", "show", "reader/far", "--json").objects[0]["tool"] == "work"
        assert issuer.renewals == 1
        node.wait_agents_ready()  # after this, the set of files in the home is stable
        stored = b"".join(path.read_bytes() for path in node.home.rglob("*") if path.is_file())
        assert not any(token.encode() in stored for token in issuer.issued)
