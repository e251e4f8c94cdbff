"""Measure what a real node's HTTP traffic costs: handshakes, bytes, latency and memory.

The server is on loopback, so downloads arrive as fast as the node reads them. That is the worst
case for other tasks. The package index and the model provider are simulated.
"""

import gzip
import json
import os
import ssl
import statistics
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

import httpx

from akshi_mesh.config.limits import PYTHON_MEMORY_MB
from akshi_mesh.features.task import operations as tasks
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import echo, pss_mb, temporary_directory
from sandbox.runtimes.native.loopback.certificates import Authority
from testnet.processes import NodeProcess, running_nodes

PROMPTS = 20
DOWNLOADS = 10
DOWNLOAD_BYTES = 30_000_000
IDLE_TASKS = 50
PAUSE_S = 0.02  # between small tasks, so that they leave idle time for the downloads

_SOURCE = json.dumps(str(Path(__file__).with_name("agents") / "transfers.py"))
_PYTHON_AGENT = f'[[agents]]\nname = "client"\nsource = {_SOURCE}\n'
_NATIVE_AGENT = '[[agents]]\nname = "client"\ntier = 2\ncommand = ["python3", "agent.py"]\n'
_INSTALLER = "from urllib.request import urlopen\nprint(len(urlopen(input()).read()))\n"
_EVENTS = (
    b'data: {"choices":[{"index":0,"delta":{"content":"hi"},"finish_reason":"stop"}]}\n\n',
    b"data: [DONE]\n\n",
)


class _Server(ThreadingHTTPServer):
    request_queue_size = 2 * DOWNLOADS
    page = b""
    connections = 0
    sent_bytes = 0


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def setup(self) -> None:
        super().setup()
        self.server.connections += 1

    def do_GET(self) -> None:
        body = self.server.page
        self.send_response(200)
        if "gzip" in self.headers["accept-encoding"]:
            body = gzip.compress(body)
            self.send_header("content-encoding", "gzip")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.server.sent_bytes += len(body)
        self.wfile.write(body)

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        for chunk in (*_EVENTS, b""):
            self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Keep requests out of the report."""


@contextmanager
def _serving(page: bytes = b"", tls: ssl.SSLContext | None = None) -> Iterator[_Server]:
    with _Server(("127.0.0.1", 0), _Handler) as server:
        server.page = page
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def _ask(node: NodeProcess, agent: str, text: str) -> str:
    task = node.client.call(tasks.send, f"self/{agent}", text)
    while task["state"] in {"TASK_STATE_SUBMITTED", "TASK_STATE_WORKING"}:
        task = node.client.call(tasks.wait, task["id"], wait_s=10)
    assert task["state"] == "TASK_STATE_COMPLETED", task
    return str(task["text"])


def _allowing(rule: str) -> str:
    return f'[agents.capabilities]\nhttp_fetch = true\n[agents.endpoints]\nallowed = ["{rule}"]\n'


def _handshakes() -> Sample:
    authority = Authority("provider")
    with temporary_directory() as path, _serving(tls=authority.context("localhost")) as server:
        config = (
            '[router]\ndefault_route = "small"\n'
            '[[router.routes]]\nname = "small"\nprovider = "openai"\nmodel = "small"\n'
            f'base_url = "https://localhost:{server.server_port}/v1"\n'
            f"{_PYTHON_AGENT}[agents.capabilities]\ninference = true\n"
        )
        node = NodeProcess.create("a", path / "a", config)
        (path / "ca.pem").write_text(authority.pem)
        with (
            mock.patch.dict(os.environ, SSL_CERT_FILE=str(path / "ca.pem")),
            running_nodes([node], listen="off"),
        ):
            _ask(node, "client", str(PROMPTS))
        return Sample(server.connections)


def _index_bytes() -> Sample:
    versions = {f"1.0.{patch}": {"name": "big", "license": "MIT"} for patch in range(50_000)}
    with temporary_directory() as path, _serving(json.dumps(versions).encode()) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        program = path / "client"
        program.mkdir()
        (program / "agent.py").write_text(_INSTALLER)
        config = f'{_NATIVE_AGENT}source = "{program}"\n' + _allowing(f"private index {url}")
        node = NodeProcess.create("a", path / "a", config)
        httpx.get(url, trust_env=False)
        direct_bytes = server.sent_bytes
        with running_nodes([node], listen="off"):
            assert int(_ask(node, "client", url)) == len(server.page)
        return Sample(server.sent_bytes - direct_bytes, direct_bytes)


def _small_task_ms(node: NodeProcess) -> float:
    time.sleep(PAUSE_S)
    began_s = time.perf_counter()
    _ask(node, "echo", "hello")
    return 1_000 * (time.perf_counter() - began_s)


def _beside_downloads() -> tuple[Sample, Sample]:
    """Measure a small task's median latency and the node's peak memory during large downloads.

    Each sample's baseline is the same measurement on an idle node.
    """
    with temporary_directory() as path, _serving(os.urandom(DOWNLOAD_BYTES)) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        limits = f"[agents.limits]\nmemory_mb = {PYTHON_MEMORY_MB}\n"
        config = echo(is_python=True) + _PYTHON_AGENT + _allowing(f"private {url}") + limits
        node = NodeProcess.create("a", path / "a", config)
        with running_nodes([node], listen="off"), ThreadPoolExecutor(DOWNLOADS) as pool:
            assert node.process is not None, "the node is running"
            _ask(node, "client", "warm up")
            idle_ms = statistics.median(_small_task_ms(node) for _ in range(IDLE_TASKS))
            idle_mb = peak_mb = pss_mb(node.process.pid)
            downloads = [pool.submit(_ask, node, "client", url) for _ in range(DOWNLOADS)]
            busy_ms = []
            while not all(download.done() for download in downloads):
                peak_mb = max(peak_mb, pss_mb(node.process.pid))
                busy_ms.append(_small_task_ms(node))
            assert all(int(download.result()) == DOWNLOAD_BYTES for download in downloads)
            assert server.connections == DOWNLOADS, "the downloads must overlap"
    return Sample(statistics.median(busy_ms), idle_ms), Sample(peak_mb, idle_mb)


PROMISES = (
    Promise("handshakes_20_prompts", "handshakes", 2, 1, _handshakes),
    Promise("index_bytes", "bytes", 1.2, 1.0, _index_bytes),
    Promise("downloads_task_p50_ms", "ms", 3, 2, lambda: _beside_downloads()[0]),
    Promise("downloads_node_mb", "MB", NO_GOAL, NO_GOAL, lambda: _beside_downloads()[1]),
)
