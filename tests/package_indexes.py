"""Package indexes on loopback, for tests of which index a library comes from."""

import base64
import hashlib
import os
from contextlib import contextmanager
from functools import partial

from tests.environments import publish
from tests.http_server import FolderHandler, LoopbackServer

PASSWORD = "open:sesame"
QUOTED_PASSWORD = "open%3Asesame"


class _Handler(FolderHandler):
    def send_head(self):
        index = self.server
        index.requests.append(self.path)
        credentials = base64.b64encode(f"me:{index.password}".encode()).decode()
        if index.password and self.headers["Authorization"] != f"Basic {credentials}":
            return self.send_error(401)
        if not self.path.endswith("/"):
            return super().send_head()
        links = []
        for wheel in index.folder.glob(f"{self.path.split('/')[-2]}-*.whl"):
            digest = hashlib.new(index.algorithm, wheel.read_bytes()).hexdigest()
            fragment = f"#{index.algorithm}={digest}" if index.lists_hashes else ""
            year = 2020 + int(wheel.name.split("-")[1][0])  # version 1.0 is from 2021
            date = f' data-upload-time="{year}-01-01T00:00:00Z"' if index.lists_dates else ""
            links.append(f'<a href="/{wheel.name}{fragment}"{date}>{wheel.name}</a>')
        if not links:
            return self.send_error(404)
        page = "\n".join(links).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(page)))  # uv needs it over TLS
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(page)
        return None


class MockIndex(LoopbackServer):
    """Serves the wheels in `folder`. Change `password` to make a client's token expire."""

    def __init__(self, folder, password):
        super().__init__(partial(_Handler, directory=folder))
        folder.mkdir()
        self.folder = folder
        self.password = password
        self.lists_hashes = True
        self.lists_dates = True
        self.algorithm = "sha256"
        self.requests = []
        self.host = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.host}/simple"
        self.login_url = f"http://me:{QUOTED_PASSWORD}@{self.host}/simple"

    def publish(self, name, version="1.0", **options):
        """Add a wheel whose module has this index's name as `ORIGIN`, and return its SHA-256."""
        wheel = publish(
            self.folder, name, version, code=f"ORIGIN = {self.folder.name!r}", **options
        )
        return hashlib.sha256(wheel.read_bytes()).hexdigest()

    def was_asked_for(self, name):
        return any(name in path for path in self.requests)


@contextmanager
def serving_index(folder, password=""):
    with MockIndex(folder, password) as index:
        yield index


def use_indexes(monkeypatch, default, *extra):
    """Make these URLs the only ones that pip uses."""
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("PIP_RETRIES", "0")
    monkeypatch.setenv("PIP_INDEX_URL", default)
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", " ".join(extra))
