"""An in-process dashboard without a node, and a browser that can send any request."""

import functools
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, cast
from unittest.mock import patch
from urllib.parse import urlencode, urlsplit

import trio

from akshi_mesh.api.server import Api
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.backups import operations as backups_operations
from akshi_mesh.features.channels import operations as channels_operations
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.devices import operations as devices_operations
from akshi_mesh.features.inference import operations as inference_operations
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.peers import operations as peers_operations
from akshi_mesh.features.records import operations as records_operations
from akshi_mesh.features.spend import operations as spend_operations
from akshi_mesh.features.spend.operations import SpendInfo
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.gateways.dashboard import server
from akshi_mesh.gateways.dashboard.server import Dashboard, serve_dashboard

STATUS = {
    "did": "did:key:z6MkfzqmAAAAAAAAAAAAAAAAQ5ag",
    "version": "1.2.3",
    "network": "akshi",
    "listen": None,
    "approvals_waiting": 0,
    "tasks_held": 0,
    "peers": [],
    "agents": [],
    "journals": [],
    "warnings": [],
    "disk": {"used_bytes": 3_000_000, "free_bytes": 10**10, "parts": {"journals": 3_000_000}},
    "sandbox": {"level": "jail", "minimum": "jail", "why": ""},
}


NOTHING_SPENT = SpendInfo(
    halted=False,
    forced=False,
    since_ms=None,
    cut_off=0,
    day="2026-01-01",
    node_daily=None,
    node_spent=(),
    agents=(),
    open=(),
    ledger=(),
)
QUIET = {
    journal.offers: [],
    node_operations.status: STATUS,
    approvals_operations.list_: [],
    approvals_operations.attend: {"note": ""},
    audit_operations.tail: [],
    audit_operations.last_check: None,
    audit_operations.of_tasks: [],
    task_operations.get: {"created_ms": 0, "title": "a task"},
    task_operations.list_: [],
    task_operations.recent_changes: [],
    task_operations.conversations: [],
    devices_operations.own_name: "anns-desk",
    devices_operations.list_: [],
    backups_operations.held: [],
    task_operations.conversation_of: None,
    peers_operations.pending: [],
    spend_operations.show: NOTHING_SPENT,
    agents_operations.changed: [],
    inference_operations.routes: [],
    channels_operations.list_: [],
    records_operations.summary: {
        "has_records": False,
        "tally": None,
        "gaps": [],
        "is_read_only": False,
    },
}


@dataclass
class FakeApi:
    """Returns fixed values for operations, and records the calls."""

    changed: Mapping[Any, Any] = field(default_factory=dict)
    calls: list[tuple[str, Mapping[str, Any]]] = field(default_factory=list)

    async def call(self, caller: object, operation: Any, /, *args: Any, **kwargs: Any) -> Any:
        self.calls.append((operation.name, operation.bind(*args, **kwargs)))
        answer = {**QUIET, **self.changed}[operation]
        if isinstance(answer, Exception):
            raise answer
        return answer


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    text: str


@dataclass
class Browser:
    """Sends the cookie that it received. `headers` override those of a normal browser."""

    dashboard: Dashboard
    cookie: str = ""
    tls: ssl.SSLContext | None = None

    @property
    def host(self) -> str:
        return f"{self.dashboard.host}:{self.dashboard.port}"

    async def send(self, data: bytes) -> bytes:
        stream: trio.abc.Stream = await trio.open_tcp_stream("127.0.0.1", self.dashboard.port)
        if self.tls is not None:
            name = self.dashboard.host
            stream = trio.SSLStream(stream, self.tls, server_hostname=name, https_compatible=True)
        async with stream:
            await stream.send_all(data)
            answer = b""
            while part := await stream.receive_some():
                answer += part
            return answer

    async def ask(
        self, path: str, *, form: Mapping[str, str] | None = None, **headers: str | None
    ) -> Reply:
        method, body = ("GET", "") if form is None else ("POST", urlencode(form))
        sent: dict[str, str | None] = {
            "host": self.host,
            "content-length": str(len(body)),
            "connection": "close",
        }
        if form is not None:
            sent["origin"] = f"{'http' if self.tls is None else 'https'}://{self.host}"
        if self.cookie:
            sent["cookie"] = f"akshi={self.cookie}"
        sent |= {name.replace("_", "-"): value for name, value in headers.items()}
        lines = [f"{name}: {value}\r\n" for name, value in sent.items() if value is not None]
        answer = await self.send(f"{method} {path} HTTP/1.1\r\n{''.join(lines)}\r\n{body}".encode())
        head, _, text = answer.decode().partition("\r\n\r\n")
        first, *rest = head.split("\r\n")
        found = dict(line.split(": ", 1) for line in rest)
        return Reply(int(first.split(" ")[1]), found, text)

    async def log_in(self) -> None:
        reply = await self.ask(urlsplit(self.dashboard.link().url).path)
        self.cookie = reply.headers["set-cookie"].partition(";")[0].removeprefix("akshi=")

    async def csrf(self, path: str = "/") -> str:
        text = (await self.ask(path)).text
        return text.partition('name="csrf" value="')[2].partition('"')[0]


compiled_templates = functools.cache(server.templates)  # saves 0.3 s per test


def cleaned(text: str) -> str:
    return text.replace("hunter&2", "••••")


@asynccontextmanager
async def serving(
    api: FakeApi | None = None, config: DashboardConfig | None = None, pairings=None
) -> AsyncIterator[Browser]:
    with patch.object(server, "templates", compiled_templates):
        async with trio.open_nursery() as nursery:
            dashboard = await nursery.start(
                lambda task_status: serve_dashboard(
                    config or DashboardConfig(port=0),
                    cast("Api", api or FakeApi()),
                    cleaned=cleaned,
                    pairings=pairings,
                    task_status=task_status,
                )
            )
            yield Browser(dashboard)
            nursery.cancel_scope.cancel()
