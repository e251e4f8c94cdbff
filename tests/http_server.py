"""The HTTP server that tests use for mock models, sites and webhooks."""

import json
import socket
import ssl
import sys
import threading
from functools import cached_property
from http.server import BaseHTTPRequestHandler, SimpleHTTPRequestHandler, ThreadingHTTPServer

# The longest time that stopping a server takes. The standard library's default is 0.5 s.
_POLL_S = 0.02


class LoopbackServer(ThreadingHTTPServer):
    """Serves 127.0.0.1 during a `with` block, with a thread for each connection.

    Handlers find their state in attributes of `self.server`. If clients already know the `port`,
    set those attributes before the block. `tls` is an `ssl.SSLContext`, and may be set at any time.
    Leaving the block does not wait for handlers that are still running.
    """

    # The default of 5 drops connections that arrive in a burst on a busy machine.
    request_queue_size = socket.SOMAXCONN

    def __init__(self, handler, port=0, tls=None):
        super().__init__(("127.0.0.1", port), handler)
        self.tls = tls

    @cached_property
    def url(self):
        """The server's origin. A mock may assign the base URL of its API instead."""
        return f"{'https' if self.tls else 'http'}://127.0.0.1:{self.server_port}"

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(_POLL_S,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def get_request(self):
        connection, address = super().get_request()
        if self.tls:
            # The handler's first read does the handshake, so a silent client blocks nobody else.
            connection = self.tls.wrap_socket(
                connection, server_side=True, do_handshake_on_connect=False
            )
        return connection, address

    def handle_error(self, request, client_address):
        """Print a handler's bug, but not the error from a client that left or was killed."""
        if not isinstance(sys.exception(), ConnectionError | ssl.SSLError):
            super().handle_error(request, client_address)


class QuietHandler(BaseHTTPRequestHandler):
    """A handler without an access log. It speaks HTTP/1.0 unless `protocol_version` is set."""

    def read_body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def read_json(self):
        return json.loads(self.read_body())

    def send_body(self, status, body, media_type=None, headers=None):
        """Send a whole response with its length. `body` is bytes, or text to encode as UTF-8."""
        data = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        if media_type:
            self.send_header("Content-Type", media_type)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def send_json(self, status, value):
        self.send_body(status, json.dumps(value), "application/json")

    def log_message(self, *_):
        pass


class FolderHandler(QuietHandler, SimpleHTTPRequestHandler):
    """Serves the files in a folder, as `partial(FolderHandler, directory=folder)`."""
