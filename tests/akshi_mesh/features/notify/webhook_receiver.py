"""An HTTP server that receives notifications."""

import queue
from collections.abc import Iterator

import pytest

from tests.http_server import LoopbackServer, QuietHandler


class Receiver:
    """An HTTP server that records its requests."""

    def __init__(self) -> None:
        self.got: queue.Queue[tuple[dict[str, str], bytes]] = queue.Queue()
        receiver = self

        class Handler(QuietHandler):
            def do_POST(self) -> None:
                body = self.read_body()
                receiver.got.put((dict(self.headers), body))
                self.send_response(204)
                self.end_headers()

        self.server = LoopbackServer(Handler)

    @property
    def url(self) -> str:
        return f"{self.server.url}/topic"


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    receiver = Receiver()
    with receiver.server:
        yield receiver
