"""A mock backup service on loopback.

It records every request, which gives the tour evidence that does not come from the nodes.
"""

import contextlib
import json
import threading
from collections.abc import Iterator
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from testnet.processes import POLL_S

OLDEST_BACKUP = "photos-1"
NEW_BACKUP = "photos-4"
_BACKUPS = (
    {"name": OLDEST_BACKUP, "size_gb": 38, "age_days": 90},
    {"name": "photos-2", "size_gb": 41, "age_days": 60},
    {"name": "photos-3", "size_gb": 45, "age_days": 30},
)


class MockBackupHost(ThreadingTCPServer):
    """A mock HTTP backup service for the tour.

    It reports a new backup as running until `backup_done` is set.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}/backups"
        self.methods: list[str] = []
        self.backup_polled = threading.Event()
        self.backup_done = threading.Event()


class _Handler(BaseHTTPRequestHandler):
    server: MockBackupHost

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # The tour kills a node in mid-request.
            super().handle()

    def do_GET(self) -> None:
        if self.path.endswith(NEW_BACKUP):
            self._respond("done" if self.server.backup_done.is_set() else "running")
            self.server.backup_polled.set()
        else:
            self._respond(json.dumps(_BACKUPS))

    def do_POST(self) -> None:
        self._respond(NEW_BACKUP)

    def do_DELETE(self) -> None:
        self._respond("deleted")

    def log_message(self, *_: object) -> None:
        """Keep the access log out of the tour's output."""

    def _respond(self, text: str) -> None:
        self.server.methods.append(self.command)
        body = text.encode()
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextlib.contextmanager
def running_storage() -> Iterator[MockBackupHost]:
    """Serve on a free port until the block exits."""
    with MockBackupHost() as server:
        threading.Thread(target=server.serve_forever, args=(POLL_S,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
