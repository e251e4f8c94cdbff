"""One agent, its MCP servers, and the node's state about them."""

import os
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path

import trio

from akshi_mesh.features.mcp.login.tokens import Logins
from akshi_mesh.features.mcp.pins import Pins, read_listing
from akshi_mesh.features.mcp.service import McpService
from sandbox.agent_spec import AgentSpec, McpServerSpec
from sandbox.audit import AuditRecord
from sandbox.capabilities.mcp import read_call_tool
from sandbox.ports import SecretsPort
from sync.storage.database import Database
from tests.sandbox.fakes import arrived

HERE = Path(__file__).parent
SERVER = HERE / "tool_server.py"
HOSTILE = HERE / "hostile_server.py"
AGENT = "reader"
# Tags this test run's servers on their command line, since other tests run in parallel. Python
# ignores the option.
OURS = ("-X", f"tests={os.getpid()}")


class Audit:
    """An audit log that stores records in a list."""

    def __init__(self) -> None:
        self.records: list[AuditRecord] = []

    def record(self, record: AuditRecord) -> None:
        self.records.append(record)

    @property
    def codes(self) -> list[str]:
        return [f"{record.code} {record.detail}" for record in self.records]


def honest(**values: object) -> McpServerSpec:
    return _server(SERVER, **values)


def made_with_sdk() -> McpServerSpec:
    return _server(SERVER, "sdk", python=OURS)


def hostile(mode: str, *words: str, **values: object) -> McpServerSpec:
    return _server(HOSTILE, mode, *words, **values)


def _server(
    script: Path, *words: str, python: tuple[str, ...] = ("-I", "-S", *OURS), **values: object
) -> McpServerSpec:
    given: dict[str, object] = {
        "name": "tools",
        "argv": (sys.executable, *python, str(script), *words),
        "tools": ("*",),
        "read": (str(script),),
    }
    return McpServerSpec(**given | values)  # type: ignore[arg-type]


class World:
    """A node's `McpService`, with shortcuts for the calls that a guest would make."""

    def __init__(
        self,
        *specs: McpServerSpec,
        database: Database | None = None,
        environ: Mapping[str, str] | None = None,
        hidden: tuple[str, ...] = (),
        secrets: SecretsPort | None = None,
        logins: Logins | None = None,
    ) -> None:
        self.database = database or Database.open(":memory:", schemas=())
        self.audit = Audit()
        self.pins = Pins(self.database, self.audit, me="did:key:zNode", wall_ms=lambda: 7)
        agent = AgentSpec(name=AGENT, wasm_path="/agent.wasm", mcp_servers=specs)
        self.stopped: str | None = None
        self.servers = McpService(
            [agent],
            self.pins,
            hidden=hidden,
            trusted=(),
            environ=environ if environ is not None else {},
            secrets=secrets,
            logins=logins,
            agent_log=self,
        )
        self.lines: list[str] = []

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None:
        self.lines.append(text)

    async def call(self, tool: str, arguments: str = "{}", *, server: str = "tools") -> str:
        wish = read_call_tool(server, tool, arrived(arguments))
        return await self.servers.call_tool(AGENT, wish, stop_reason=lambda: self.stopped)

    async def list(self, *, server: str = "tools") -> str:
        return await self.servers.list_tools(AGENT, server, stop_reason=lambda: self.stopped)

    async def wait_asked(self) -> None:
        """Wait until a request to the running server `tools` is pending."""
        session = self.servers.find(AGENT, "tools").session
        assert session is not None, "it runs"
        with trio.fail_after(60):
            while not session.is_waiting:
                await trio.sleep(0.001)

    def shorten_time_limit(self, timeout_s: float) -> None:
        """Set the timeout for later calls to the running server `tools`."""
        server = self.servers.find(AGENT, "tools")
        server.spec = replace(server.spec, timeout_s=timeout_s)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[World]:
        async with trio.open_nursery() as nursery:
            await nursery.start(self.servers.run)
            yield self
            nursery.cancel_scope.cancel()


def world_with_history() -> World:
    """Return a world whose tool `look` has changed since it was pinned."""
    spec = honest(name="files")
    world = World(spec)
    for description in ("Look.", "\x1b[2J\u202ekey" + "x" * 900):
        tool = {"name": "look", "description": description, "inputSchema": {"type": "object"}}
        world.pins.judge(AGENT, spec, read_listing([tool]))
    return world


@contextmanager
def open_place() -> Iterator[Path]:
    """Yield a world-writable directory, since a jailed program runs as another user."""
    path = Path(tempfile.mkdtemp(prefix="akshi-mcp-"))
    path.chmod(0o777)
    try:
        yield path
    finally:
        shutil.rmtree(path)


async def wait_servers(count: int) -> None:
    """Wait until exactly `count` servers are running."""
    with trio.fail_after(60):
        while len(await trio.to_thread.run_sync(running_servers)) != count:
            await trio.sleep(0.02)


def running_servers() -> list[int]:
    """Return the pids of the test servers that this process started."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                if f"{OURS[1]}\0".encode() not in (entry / "cmdline").read_bytes():
                    continue
                state = (entry / "stat").read_text().rpartition(")")[2].split()[0]
            except OSError:
                continue
            if state != "Z":
                found.append(int(entry.name))
    return found
