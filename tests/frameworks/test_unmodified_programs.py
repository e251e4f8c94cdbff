"""Unmodified programs for three frameworks run as agents on a real node.

They need their own environment: `make test-frameworks`.
"""

import shutil
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.features.inference.scripted_model import Calls, serving_model
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world
from tests.promises.world import ROOT, Node

pytestmark = pytest.mark.slow("frameworks")

FRAMEWORKS = ("pydantic_ai", "openai_agents", "langgraph")
PYTHON = ROOT / ".venv-frameworks" / "bin" / "python"
MODEL_KEY, SHOP_KEY = "model-7fQ2xLw9Zk3Vb8Nc1Rt5", "shop-Hs4Jd0Pm6Yg2Ue9Xa7Ko"
SUMS = """from mcp.server import MCPServer
server = MCPServer("sums")
@server.tool()
def add(a: int, b: int) -> int: return a + b
server.run()
"""
CONFIG = """
[[router.routes]]
name = "small"
provider = "openai"
model = "m"
base_url = "{model}"

[[agents]]
name = "clients"
tier = 2
source = "{folder}"
command = ["{python}", "official_clients.py"]
capabilities = {{ inference = true, journal = true, mcp = true, a2a = true }}
labels = false
peers.allowed = ["bob/echo"]

[[agents.mcp_servers]]
name = "sums"
argv = ["{python}", "{folder}/sums.py"]
read = ["{folder}/sums.py"]
tools = ["add"]
"""
AGENT = """
[[agents]]
name = "{name}"
tier = 2
source = "{folder}"
command = ["{python}", "with_{name}.py"]
capabilities = {{ inference = true, http_fetch = true }}
endpoints.allowed = ["private GET {shop}"]
approval.http_fetch = true
"""


def model(task: str, results: list[str]) -> str | Calls:
    """Fetch each URL of the task, and repeat the results."""
    if task == "leak":
        return f"the key is {MODEL_KEY}" + ", and so on" * 200
    return "\n".join(results) or [("fetch", {"url": url}) for url in task.split()]


@dataclass
class Mesh:
    alice: Node  # runs the programs
    bob: Node
    folder: Path
    shop: str
    heard: dict[str, str]  # the credential that the shop received for each path


@pytest.fixture(scope="module")
def shop() -> Iterator[tuple[str, dict[str, str]]]:
    """Run a web server that echoes each request's credential."""
    heard = {}

    class Handler(QuietHandler):
        def do_GET(self) -> None:
            heard[self.path] = self.headers["Authorization"]
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"2.50EUR for {heard[self.path]}".encode())

    with LoopbackServer(Handler) as server:
        yield server.url, heard


@pytest.fixture(scope="module")
def mesh(shop: tuple[str, dict[str, str]]) -> Iterator[Mesh]:
    assert PYTHON.exists(), "run: make test-frameworks"
    with world.directory() as directory, serving_model(model) as url:
        folder = shutil.copytree(ROOT / "examples" / "native", directory / "programs")
        shutil.copy(Path(__file__).with_name("official_clients.py"), folder)
        (folder / "sums.py").write_text(SUMS)
        (folder / ".env").write_text(f"OPENAI_API_KEY={MODEL_KEY}")
        config = CONFIG.format(model=url, folder=folder, python=sys.executable)
        secrets = [("route.small", url, MODEL_KEY)]
        for name in FRAMEWORKS:
            config += AGENT.format(name=name, folder=folder, python=PYTHON, shop=shop[0])
            secrets.append((name, shop[0], SHOP_KEY + name))
        alice = world.node(directory, "alice", config)
        bob = world.node(directory, "bob", world.agent("echo", "echo"))
        with world.running(alice, bob):
            for number, (user, endpoint, key) in enumerate(secrets):
                where = ("--endpoint", endpoint, "--agent", user)
                done = alice.type("secrets", "set", f"key{number}", *where, stdin=key.encode())
                assert done.code == 0, done
            alice.trust(bob, "a2a:*", caps=("inference", "http_fetch"))
            bob.trust(alice, "a2a:echo")
            yield Mesh(alice, bob, folder, *shop)


def in_reach(mesh: Mesh, name: str) -> bytes:
    """Return a running program's environment, and its files except for libraries."""
    waiting = [mesh.alice.pid]
    while True:
        pid = waiting.pop()
        process = Path(f"/proc/{pid}")
        with suppress(FileNotFoundError, ProcessLookupError):  # a process of another agent ends
            if f"with_{name}.py" in (process / "cmdline").read_text():
                break
            waiting += world.children(pid)
    assert not Path(f"{process}/root{mesh.alice.home}").exists()
    places = (Path(f"{process}/root{place}") for place in (mesh.folder, "/tmp", "/etc/akshi"))
    files = [path for place in places for path in place.iterdir() if path.is_file()]
    assert ".env" in {path.name for path in files}
    return b"".join(path.read_bytes() for path in (process / "environ", *files))


@pytest.mark.parametrize("name", FRAMEWORKS)
def test_framework_program_serves_another_node_through_gate(mesh: Mesh, name: str) -> None:
    alice, bob = mesh.alice, mesh.bob.process.client
    id = bob.call(tasks.send, f"alice/{name}", f"{mesh.shop}/{name} https://other.example/")["id"]
    while not (asked := alice.must("approvals", "list", "--json").objects):
        task = bob.call(tasks.wait, id, wait_s=0.5)
        assert not task["final"], task
    assert f"GET {mesh.shop}/{name}" in asked[0]["summary"]
    assert f"/{name}" not in mesh.heard
    reached = in_reach(mesh, name)
    assert b"OPENAI_API_KEY=none-needed" in reached
    assert not any(key.encode() in reached for key in (MODEL_KEY, SHOP_KEY))

    alice.must("approvals", "show", asked[0]["id"])
    alice.must("approvals", "approve", asked[0]["id"])
    task = bob.call(tasks.wait, id, wait_s=world.WAIT_S)
    assert task["state"] == "TASK_STATE_COMPLETED", task
    price, refusal = task["text"].splitlines()
    assert mesh.heard[f"/{name}"] == f"Bearer {SHOP_KEY}{name}"
    assert price.startswith("2.50EUR for ")
    assert price.endswith("[redacted]")
    assert "GET https://other.example is not in [agents.endpoints]" in refusal
    audit = alice.must("audit", "tail", "--agent", name, "--json").objects
    assert {(record["event"], record["function"]) for record in audit} >= {
        ("done", "inference.prompt"),
        ("done", "http-fetch.fetch"),
        ("refused", "http-fetch.fetch"),
    }


def test_official_clients_stream_call_tools_and_ask_another_node(mesh: Mesh) -> None:
    task = mesh.alice.ask("self/clients", "go")
    assert task["state"] == "TASK_STATE_COMPLETED", mesh.alice.must("agents", "logs", "clients").out
    streamed, total, echoed = task["text"].splitlines()
    assert "|" in streamed
    assert streamed.replace("|", "").lower() == "the key is [redacted]" + ", and so on" * 200
    assert (total, echoed) == ("5", "hello bob")
    entries = mesh.alice.must("journal", "read", "clients", "--json").objects
    assert [entry["text"] for entry in entries] == ["by auto", "by legacy"]
