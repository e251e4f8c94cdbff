"""A loopback server that answers the probes, also as S3 and the Hugging Face Hub would."""

import gzip
import hashlib
import json
import threading
from contextlib import contextmanager, suppress

from tests.http_server import LoopbackServer, QuietHandler

FILE = bytes(range(256))
# These belong to one connection, and no program can rely on them behind any proxy.
_CONNECTION_HEADERS = {"connection", "content-length", "transfer-encoding", "expect"}
_SEEN_S = 5.0  # for the client to confirm the first event
_SLOW_S = 8.0  # the probe's timeout is 5 s


class Handler(QuietHandler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        body = self.read_body()
        self.server.requests.append((self.command, self.path, sorted(self.headers.items())))
        with suppress(ConnectionError):  # the client has given up
            self.route(self.path.partition("?")[0].split("/")[1:], body)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = respond
    do_DELETE = do_OPTIONS = do_PROPFIND = respond

    def route(self, path, body):
        match path:
            case ["probe", name]:
                self.server.probe = name
                self.send(204)
            case ["echo", *_]:
                self.echo(body)
            case [*_, "file"]:
                self.file()
            case ["api", "models", *model]:
                self.send(200, json.dumps({"id": "/".join(model)}).encode())
            case ["zeros", size_mib]:
                self.send(200, bytes(int(size_mib) << 20))
            case ["status", status]:
                self.send(int(status))
            case ["redirect", status]:
                self.send(int(status), b"", ("Location", "/echo"))
            case ["login"]:
                self.send(200, b"", ("Set-Cookie", "session=1"))
            case ["gzip"]:
                self.send(200, gzip.compress(b"tea" * 99), ("Content-Encoding", "gzip"))
            case ["links"]:
                self.send(200, b"", ("Link", "</1>"), ("Link", "</2>"))
            case ["reason"]:
                self.send(299, reason="Brewed")
            case ["cut"]:
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ntea")
                self.close_connection = True
            case ["slow"]:
                threading.Event().wait(_SLOW_S)
                self.send(200)
            case ["events"]:
                self.events()
            case ["seen"]:
                self.server.seen.set()
                self.send(204)
            case _:
                self.send(404)

    def echo(self, body):
        headers = {name.lower(): value for name, value in self.headers.items()}
        for name in (*_CONNECTION_HEADERS, "accept-encoding"):  # see the probe `gzip_download`
            headers.pop(name, None)
        digest = hashlib.sha256(body).hexdigest()
        seen = {"method": self.command, "path": self.path, "headers": headers, "body": digest}
        is_s3_upload = self.path == "/echo/new"
        content = b"" if is_s3_upload else json.dumps(seen, sort_keys=True).encode()
        self.send(200, content, ("ETag", f'"{digest}"'))

    def file(self):
        about = (("ETag", '"v1"'), ("X-Repo-Commit", "0" * 40))
        if self.headers.get("if-none-match") == '"v1"':
            self.send(304, b"", *about)
        elif self.headers.get("range") == "bytes=2-5":
            self.send(206, FILE[2:6], *about, ("Content-Range", f"bytes 2-5/{len(FILE)}"))
        else:
            self.send(200, FILE, *about)

    def events(self):
        self.server.seen.clear()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n")
        self.wfile.write(b"Transfer-Encoding: chunked\r\n\r\n6\r\nfirst\n\r\n")
        second = b"live" if self.server.seen.wait(_SEEN_S) else b"late"
        self.wfile.write(b"5\r\n%s\n\r\n0\r\n\r\n" % second)

    def send(self, status, body=b"", *headers, reason=None):
        self.send_response(status, reason)
        for name, value in (*headers, ("Content-Length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)


@contextmanager
def serving():
    with LoopbackServer(Handler) as server:
        server.requests = []
        server.probe = ""
        server.seen = threading.Event()
        yield server
