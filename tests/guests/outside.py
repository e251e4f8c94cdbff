"""The web server that a guest reaches: a shop that counts its orders, and a scripted model."""

import json
from collections import Counter
from contextlib import contextmanager

from tests.http_server import LoopbackServer, QuietHandler

MODEL_ANSWER = "The rent is 940 euros."


class OutsideServer(LoopbackServer):
    def __init__(self):
        super().__init__(_OutsideHandler)
        self.orders = Counter()  # how often each has arrived
        self.prompts = []
        self.on_order = lambda name: None  # called before the answer


class _OutsideHandler(QuietHandler):
    def do_POST(self):
        body = self.read_body()
        if self.path.startswith("/orders/"):
            name = self.path.removeprefix("/orders/")
            self.server.orders[name] += 1
            self.server.on_order(name)
            self.send_body(200, "ok", "text/plain")
        elif self.path == "/v1/chat/completions":
            self.server.prompts.append(body.decode())
            choice = {"index": 0, "delta": {"content": MODEL_ANSWER}, "finish_reason": "stop"}
            chunk = json.dumps({"choices": [choice]})
            self.send_body(200, f"data: {chunk}\n\ndata: [DONE]\n\n", "text/event-stream")
        else:
            self.send_error(404)


@contextmanager
def serving():
    with OutsideServer() as server:
        yield server
