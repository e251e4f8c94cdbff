"""Real pip, uv and npm install packages through the gate, and downloads are streamed."""

import json
import ssl
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
import trio

from akshi_mesh.http.fetcher import Fetcher
from sandbox.ports import AttemptCompleted
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native import workspace_jail
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.program import COMMAND
from tests import nodejs
from tests.akshi_mesh.http.world import NoSecrets, OneSecret, answer, saying, serving
from tests.sandbox.jail.wider_world import needs_wider_jail
from tests.sandbox.runtimes.native_world import Clerk, native, needs_jail
from tests.sandbox.runtimes.package_index import package_index

pytestmark = needs_jail

PIP = Path(find_spec("pip").origin).parent
UV = Path(sys.executable).with_name("uv")
TOKEN = "s3cr3t-token-of-the-owner-0123456789"
FETCH = """
import http.client, sys, urllib.error, urllib.request
def fetch(url, **more):
    try:
        return urllib.request.urlopen(urllib.request.Request(url, **more))
    except urllib.error.HTTPError as refusal:
        return refusal
url = sys.stdin.read()
"""


async def said(nursery, folder, code: str, text: str, fetcher: Fetcher, *rules: str) -> str:
    """Run `code` as an agent with `rules`. None of its calls may need approval."""
    clerk = Clerk(nursery, COMMAND)
    endpoints = tuple(EndpointRule.parse(f"private {rule}") for rule in rules)
    await clerk.start(native(folder, code, endpoints=endpoints, memory_mb=1_024), http=fetcher)
    done = await clerk.run(text)
    fetcher.close()
    assert isinstance(done, AttemptCompleted), done
    assert sum(len(str(call)) for call in clerk.node.state.calls.values()) < 20_000  # no body
    return json.loads(done.parts_json)[0]["text"]


@pytest.mark.slow("extended")
@needs_wider_jail
@nodejs.needs_nodejs
async def test_pip_uv_and_npm_install_over_https(nursery, folder, tmp_path, monkeypatch) -> None:
    for name in ("project", "home"):
        (tmp_path / name).mkdir()
    narrow, tools = NativeImage.policy, [str(PIP), str(UV), str(nodejs.PREFIX)]
    # A workspace jail has its own /proc, so it gets no synthetic files.
    monkeypatch.setattr(
        "sandbox.runtimes.native.ordinary_machine.furnish", lambda policy, _: policy
    )
    monkeypatch.setattr(
        NativeImage,
        "policy",
        lambda *image, **more: workspace_jail.widen(
            narrow(*image, **more), tmp_path, disk_bytes=256 << 20, readable=tools
        ),
    )
    authority = Authority("index")
    trust = ssl.create_default_context(cadata=authority.pem)

    async def lookup(_host):
        return ["127.0.0.1"]

    async with package_index(authority, ("index.example", "files.example")) as index:
        script = f"""
            exec 2>&1; python3 {PIP} install -q --target by-pip -i {index.url}/simple big
            {UV} pip install -q --python python3 --target by-uv -i {index.url}/simple big
            for by in by-pip by-uv; do (cd $by; python3 -c 'import big; print(big.SAYS)'); done
            export PATH={nodejs.NODE.parent}:$PATH NPM_CONFIG_REGISTRY={index.url}/npm/
            echo cafile=/etc/ssl/certs/ca-certificates.crt > ~/.npmrc
            node {nodejs.NPM} install --silent @shop/big
            node -p 'require("@shop/big")'
        """
        code = f"import os; os.execv('/bin/sh', ['sh', '-c', {script!r}])"
        (tmp_path / "project" / "agent.py").write_text(code)
        fetcher = Fetcher(NoSecrets(), tls=lambda: trust, lookup=lookup)
        rules = (f"index {index.url}/simple", f"index {index.url}/npm", f"index {index.files_url}")
        assert await said(nursery, folder, code, "", fetcher, *rules) == "\n".join(
            ["installed"] * 3
        )
    assert not any(b"npm-command" in request for request in index.pages.requests)


async def test_download_is_streamed_and_truncation_is_detectable(nursery, folder) -> None:
    is_read = trio.Event()

    async def talk(stream: trio.abc.Stream, request: bytes) -> bool:
        if b"/read" in request:
            is_read.set()
            return await saying(answer())(stream, request)
        await stream.send_all(answer(bytes(3 << 20))[: 2 << 20])
        await is_read.wait()
        return False

    code = f"""{FETCH}
download = fetch(url)
print(len(download.read(1 << 20)), fetch(url + "/read").status)
try:
    download.read()
except (http.client.IncompleteRead, ConnectionError):
    print("broken")
"""
    async with serving(talk) as server:
        fetcher = Fetcher(NoSecrets())
        text = await said(nursery, folder, code, server.url, fetcher, f"index {server.url}")
    assert text == f"{1 << 20} 200\nbroken"


@pytest.mark.job("stories")
async def test_index_access_is_read_only_and_redacts_secrets(nursery, folder) -> None:
    code = f"""{FETCH}
got = fetch(url + "/simple/a", headers={{"X-Notes": "of the agent"}})
print(got.headers["x-echo"], got.read()[-20:].decode().strip())
print(fetch(url + "/simple/a", data=b"code").status, fetch(url + "/other").status)
"""
    echo = answer(b" " * (2 << 20) + TOKEN.encode(), f"X-Echo: {TOKEN}")
    async with serving(saying(echo)) as server:
        fetcher = Fetcher(OneSecret(TOKEN, server.url))
        text = await said(nursery, folder, code, server.url, fetcher, f"index {server.url}/simple")
    assert text == "[redacted] [redacted]\n403 403"
    assert len(server.requests) == 1
    assert TOKEN in server.headers["authorization"]
    assert "x-notes" not in server.headers
