"""Measure how the cost of a proxied model request scales with its number of messages.

A client sends chat completion requests through a node to a mock model that responds immediately.
The node's CPU time for 16,000 short messages is compared with that for 1,600.
"""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx

from akshi_mesh.features.client import operations
from bench.figure import Promise, Sample
from bench.local_node import temporary_directory, tree_cpu_s
from testnet.processes import NodeProcess, Testnet

MANY = 16_000
FEW = 1_600
TURNS_OF_FEW = 4  # Average several runs, because CPU time has a resolution of 10 ms.
TIMEOUT_S = 300.0
_ANSWER = b'data: {"choices": [{"delta": {"content": "ok"}, "finish_reason": "stop"}]}\n\n'
_CONFIG = """
[clients]
port = 0

[[router.routes]]
name = "it"
provider = "openai"
model = "it"
base_url = "http://127.0.0.1:{port}/v1"
"""


def measure() -> Sample:
    with temporary_directory() as path, _model() as port:
        node = NodeProcess.create("a", path / "a", _CONFIG.format(port=port))
        with Testnet([node]).running():
            made = node.client.call(operations.add, "program", allow=["inference:it"])
            with httpx.Client(
                base_url=made.mcp_url.removesuffix("mcp"),
                headers={"authorization": f"Bearer {made.token}"},
                timeout=TIMEOUT_S,
                trust_env=False,
            ) as program:
                _cpu_ms(node, program, 1)  # Warm up lazy imports.
                few = [_cpu_ms(node, program, FEW) for _ in range(TURNS_OF_FEW)]
                return Sample(_cpu_ms(node, program, MANY), sum(few) / len(few))


def _cpu_ms(node: NodeProcess, program: httpx.Client, count: int) -> float:
    assert node.process is not None, "the node must be running"
    roles = ("user", "assistant")
    messages = [{"role": roles[at % 2], "content": f"message {at}"} for at in range(count)]
    body = json.dumps({"model": "it", "messages": messages})
    before_s = tree_cpu_s(node.process.pid)
    program.post("v1/chat/completions", content=body).raise_for_status()
    return (tree_cpu_s(node.process.pid) - before_s) * 1e3


class _AnswersAtOnce(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + _ANSWER)


@contextmanager
def _model() -> Iterator[int]:
    with HTTPServer(("127.0.0.1", 0), _AnswersAtOnce) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


PROMISE = Promise("passed_16000_messages_cpu_ms", "ms", must=15, stretch=11, measure=measure)
