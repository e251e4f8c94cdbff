"""Allowlist.tla with the real rules, fetcher, HTTP client and broker of secrets.

The sockets are fakes in memory: the addresses below are never reached.
"""

import socket
from contextlib import suppress
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import trio
from trio.testing import wait_all_tasks_blocked

from akshi_mesh.http import dial, fetcher
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import Allow
from sandbox.capabilities.http_fetch import Fetch
from sandbox.errors import ActFailed
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import SecretBinding, SecretSource
from tests.akshi_mesh.features.secrets.world import World, new_home
from tests.akshi_mesh.http.world import answer, order_for
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.tlc import Record

API = "api.example.com"
RULES = (
    "redirects GET,POST http://*.example.com/v1",
    f"private redirects GET http://{API}/admin",
    "GET http://example.org",
)
AGENT = AgentSpec("reader", "reader.wasm", endpoints=tuple(map(EndpointRule.parse, RULES)))
BINDING = SecretBinding.parse("token", f"http://{API}/v1", methods=["POST"])
SECRET = "mB7qZ2xK9vTc4LwR8nYd"
ADDRESSES = {"private": "10.0.0.7", "public": "93.184.216.34"}
KINDS = {address: kind for kind, address in ADDRESSES.items()}


@cache
def broker():
    with TemporaryDirectory() as folder:
        sources = (SecretSource(BINDING, "TOKEN"),)
        return World(new_home(Path(folder)), sources=sources, environ={"TOKEN": SECRET}).broker


def text_of(url):
    return f"http://{'.'.join(url['host'])}:{url['port']}/{'/'.join(url['path'])}"


class FakeSocket(trio.socket.SocketType):
    """A connection whose server is played by the walk."""

    type = socket.SOCK_STREAM
    did_shutdown_SHUT_WR = False

    def __init__(self, machine):
        self.machine = machine
        self.answers, self._inbox = trio.open_memory_channel(1)

    async def connect(self, address):
        self.address, self.port = KINDS[address[0]], address[1]

    async def send(self, data):
        self.machine.heard.append((self, bytes(data).decode()))
        return len(data)

    async def recv(self, _size):
        return await self._inbox.receive()

    def setsockopt(self, *_): ...

    def is_readable(self):
        return False

    def close(self): ...


class Web(trio.abc.SocketFactory):
    """One agent, and all servers."""

    def __init__(self, nursery, first, instance):
        self._nursery, self._dns = nursery, first["dns"]
        self._fetcher = fetcher.Fetcher(broker(), lookup=self._lookup)
        self.heard = []  # requests without an answer
        self._first, self._hops = None, 0
        self._hops_max = patch.object(fetcher, "HOPS_MAX", instance.constant("HopsMax"))
        self._hops_max.start()
        trio.socket.set_custom_socket_factory(self)

    def close(self):
        self._hops_max.stop()

    def socket(self, *_):
        return FakeSocket(self)

    async def _lookup(self, host):
        return [ADDRESSES[kind] for kind in (sorted(self._dns) if host == API else ["public"])]

    async def fetch(self, url, method):
        self._first, self._hops = (url["host"], url["port"]), 0
        order = order_for(
            text_of(url), *RULES, method=method, headers={"X-Key": "mine"}, hop=lambda *_: None
        )
        # The gate and the fetcher each ask the rules; neither may rely on the other.
        verdict = Fetch.read({"url": text_of(url), "method": method}).decide(AGENT, None)
        assert isinstance(verdict, Allow) == (order.rule_for(order.url, method) is not None)
        self._nursery.start_soon(self._fetch, order)
        await wait_all_tasks_blocked()

    async def _fetch(self, order):
        with suppress(ActFailed):
            await self._fetcher.fetch(order)

    async def answer(self, *lines, status="200 OK"):
        connection, request = self.heard.pop()
        closing = () if f"Host: {API}\r\n" in request else ("Connection: close",)
        connection.answers.send_nowait(answer(b"", *lines, *closing, status=status))
        await wait_all_tasks_blocked()

    async def redirect(self, url, status):
        self._hops += 1
        await self.answer(f"Location: {text_of(url)}", status=f"{status} Moved")

    def change_dns(self, addresses):
        self._dns = addresses

    def close_idle(self):
        self._fetcher.close()

    def state(self):
        idle = {
            Record(private=is_private, address=connection._socket.address)
            for client in self._fetcher._clients.values()
            for (_, is_private, *_), kept in client._idle.items()
            for connection in kept
        }
        return {
            "dns": self._dns,
            "idle": idle,
            "wire": {self._seen(*request) for request in self.heard},
        }

    def _seen(self, connection, request):
        method, path, _ = request.split(" ", 2)
        host = Url.parse("http://" + request.split("Host: ")[1].split("\r")[0]).host
        segments = tuple(filter(None, path.split("/")))
        return Record(
            url=Record(host=tuple(host.split(".")), port=connection.port, path=segments),
            method=method,
            address=connection.address,
            secret=SECRET in request,
            header="X-Key" in request,
            first=self._first,
            hops=self._hops,
        )


MODEL = Model(
    "Allowlist",
    Web,
    walked=[{"HopsMax": "1"}],
    model_faults=[
        ModelFault("suffix without dot", "OnlyNamedPlaces", '"." \\o Text(rule', "Text(rule"),
        ModelFault(
            "kept connection of another rule", "PrivateOnlyIfNamed", " /\\ c.private = private", ""
        ),
        ModelFault(
            "one public address is enough",
            "PrivateOnlyIfNamed",
            '"private" \\in found /\\ ~private',
            '"public" \\notin found /\\ ~private',
        ),
        ModelFault(
            "only the first rule is asked",
            "RedirectedOnlyIfNamed",
            ' /\\ Has("redirects", url, method)',
            "",
        ),
        ModelFault("secret after a redirect", "SecretOnlyWhereBound", "hops = 0 /\\ Cov", "Cov"),
        ModelFault(
            "header to any origin",
            "HeaderOnlyToFirstOrigin",
            " /\\ Origin(url) = Origin(r.url)",
            "",
        ),
    ],
    code_faults=[
        CodeFault("suffix without dot", EndpointRule.covers_host, "host[1:]", "host[2:]"),
        CodeFault("private address", dial.addresses_of, "not (is_private and", "not (True and"),
        CodeFault(
            "secret after a redirect", fetcher.Fetcher._headers, "not sending.is_first", "False"
        ),
    ],
)
