"""An OpenAI-compatible transcription server whose recordings contain their own transcripts."""

import json
import threading
from contextlib import contextmanager
from email import message_from_bytes

from tests.http_server import LoopbackServer, QuietHandler

OGG = b"OggS"


def recording(text):
    """Return a file that starts like Ogg, and in which the server hears `text`."""
    return OGG + text.encode()


class _Handler(QuietHandler):
    def do_POST(self):
        head = f"Content-Type: {self.headers['content-type']}\r\n\r\n".encode()
        body = self.read_body()
        request = {"path": self.path, "key": self.headers["authorization"]}
        for part in message_from_bytes(head + body).get_payload():
            name = part.get_param("name", header="content-disposition")
            request[name] = part.get_payload(decode=True)
            request["filename"] = part.get_filename()
        self.server.requests.append(request)
        self.server.may_respond.wait()
        text = request["file"].removeprefix(OGG).decode(errors="replace").strip("\0")
        status, response = self.server.response or (200, {"text": text})
        if self.path != self.server.path:
            status, response = 404, b"File Not Found"
        data = response if isinstance(response, bytes) else json.dumps(response).encode()
        self.send_body(status, data)


class TranscriptionServer(LoopbackServer):
    """`requests` holds each request's fields. Set `response` to a status and a body to force it."""

    def __init__(self):
        super().__init__(_Handler)
        self.url += "/v1"
        self.path = "/v1/audio/transcriptions"
        self.requests = []
        self.response = None
        self.may_respond = threading.Event()
        self.may_respond.set()


@contextmanager
def transcription_server():
    with TranscriptionServer() as server:
        try:
            yield server
        finally:
            server.may_respond.set()
