"""A running node takes its proxy from runtime.toml, and the password from its secrets."""

import base64
import subprocess
from functools import partial
from pathlib import Path

import pytest
import trio

from akshi_mesh.client import NotCompleted
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.proxy.config import ProxyConfig
from akshi_mesh.program.main import main
from sandbox.rules.names import NAME_PATTERN
from tests.akshi_mesh.http.tunnels import proxy_to
from tests.akshi_mesh.http.world import OK, saying, serving
from tests.forks import ForkedNode

pytestmark = pytest.mark.slow("processes")

LOGIN = "worker:kY7vQ2mXw9LpT4zR"
AGENT = """
[[agents]]
name = "reader"
source = "reader.py"
capabilities = { http_fetch = true }
endpoints = { allowed = ["private GET http://shop.invalid"] }
"""
SOURCE = """import akshi
def answer(task):
    return str(akshi.http.fetch("http://shop.invalid/").status)
"""


async def test_an_agent_fetches_through_a_proxy_with_a_password(tmp_path: Path) -> None:
    wanted = f"Proxy-Authorization: Basic {base64.b64encode(LOGIN.encode()).decode()}\r\n"
    async with serving(saying(OK)) as server, proxy_to(server, wants=wanted) as proxy:
        section = f'[proxy]\nurl = "127.0.0.1:{proxy.port}"\n'
        node = ForkedNode.create("n", tmp_path / "n", AGENT + section)
        (node.home.path / "reader.py").write_text(SOURCE)

        def use_it() -> None:
            node.wait_ready()
            ask = partial(node.client.ask, "self/reader", "")
            with pytest.raises(NotCompleted, match="requires a valid user name and password"):
                ask()
            node.config.write_text(f'{AGENT}{section}secret = "proxy"\n')
            node.client.call(node_operations.reload)
            with pytest.raises(NotCompleted, match="the proxy: secret 'proxy' has no value"):
                ask()
            argv = [*node.command, "secrets", "set", "proxy", "--home", str(node.home.path)]
            subprocess.run(argv, input=LOGIN, text=True, check=True, capture_output=True)
            assert ask() == "200"

        node.launch()
        try:
            await trio.to_thread.run_sync(use_it)
        finally:
            node.stop()
    assert server.headers["host"] == "shop.invalid"


def test_agent_name_cannot_match_proxy_password_binding() -> None:
    section = ProxyConfig(url="127.0.0.1:3128", secret="proxy")
    (source,) = section.secrets
    assert not source.binding.covers("proxy", section.place, "GET")
    assert not NAME_PATTERN.fullmatch(source.binding.agent)


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ('url = "http://me:hunter2@proxy.example:3128"', "secrets set proxy"),
        ('url = "socks5://proxy.example:1080"', "expects http://HOST:PORT"),
        ('url = "http://proxy.example/wpad.dat"', "expects http://HOST:PORT"),
        ('secret = "proxy"', "needs 'url'"),
        ('url = "proxy.example:3128"\ndirect = ["http://wiki"]', "without scheme and port"),
    ],
)
def test_invalid_proxy_section_is_explained(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], lines: str, why: str
) -> None:
    (tmp_path / "runtime.toml").write_text(f"[proxy]\n{lines}\n")
    assert main(["config", "check", "-c", str(tmp_path / "runtime.toml")]) == 2
    said = capsys.readouterr().err
    assert why in said
    assert "hunter2" not in said
