"""A real S3 server for tests, which verifies signatures: SeaweedFS, with every port on loopback.

`KEY` may do everything in every bucket, so only the node stands between an agent and the rest.
"""

import hashlib
import http.client
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import pytest

from sandbox.rules.endpoint import Url
from sandbox.rules.s3_signatures import AccessKey, signed_headers
from tests.postgres import write_certificates
from tests.testnet.pair import reserved_port

PROGRAM = Path(os.environ.get("AKSHI_WEED") or Path(__file__).parents[1] / ".venv-agents/weed")
# With all tools installed, as in CI, a missing server is a failure.
needs_seaweed = pytest.mark.skipif(
    not PROGRAM.exists() and not os.environ.get("AKSHI_TOOLCHAINS"),
    reason="no SeaweedFS: make seaweedfs",
)
KEY = AccessKey("AKIATESTFIRST", "q3Zt8/Lw0+Vh5rKx7Nc2Jd9Bf4Ym6Gs1Pa")
NEXT_KEY = AccessKey("AKIATESTSECOND", "Hn4Rb7Wc1Ek9Uv3Xy6Ti0Od5Qj8Mz2Fl")
READ_KEY = AccessKey("AKIATESTREAD", "Ce8Kp2Sd6Gw0Yn4Lh7Ax1Vr5Tb9Ju3Zf")  # it may not list
REGION = "eu-north-1"
_START_S = 120
_SERVERS = ("master", "volume", "filer", "s3")


@dataclass(frozen=True)
class S3Server:
    port: int
    tls_url: str
    ca_file: Path

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def request(self, method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
        """Send a request for `BUCKET` or `BUCKET/KEY`, signed with `KEY`."""
        url = Url.parse(f"{self.url}/{quote(path)}")
        digest = hashlib.sha256(body).hexdigest()
        headers = signed_headers(KEY, REGION, method, url, (), body_hash=digest, now_s=time.time())
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)) as client:
            client.request(method, url.target, body, dict(headers))
            response = client.getresponse()
            return response.status, response.read()

    def put(self, path: str, body: bytes = b"") -> None:
        status, said = self.request("PUT", path, body)
        assert status == 200, said


@contextmanager
def running_seaweed() -> Iterator[S3Server]:
    with tempfile.TemporaryDirectory(prefix="akshi-s3-") as name, ExitStack() as stack:
        folder = Path(name)
        (folder / "s3.json").write_text(json.dumps({"identities": _identities()}))
        options = [f"-{server}.port{kind}" for server in _SERVERS for kind in ("", ".grpc")]
        options.append("-s3.port.https")
        write_certificates(folder / "ca.pem", folder / "cert.pem", folder / "key.pem", "localhost")
        ports = {key: stack.enter_context(reserved_port()).getsockname()[1] for key in options}
        command = [PROGRAM, "server", "-s3", f"-dir={folder}", f"-s3.config={folder}/s3.json"]
        command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
        command += ["-s3.port.iceberg=0", "-volume.max=100", "-master.volumeSizeLimitMB=256"]
        command += [f"-{server}.localSocket={folder}/{server}.sock" for server in _SERVERS[2:]]
        command += ["-master.electionTimeout=500ms", "-master.heartbeatInterval=50ms"]
        command += [f"-s3.cert.file={folder}/cert.pem", f"-s3.key.file={folder}/key.pem"]
        command += [f"{key}={port}" for key, port in ports.items()]
        with (folder / "log").open("wb") as log:
            environment = {"HOME": name, "TMPDIR": name}
            process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)
        tls_url = f"https://127.0.0.1:{ports['-s3.port.https']}"
        server = S3Server(ports["-s3.port"], tls_url, folder / "ca.pem")
        deadline = time.monotonic() + _START_S
        while not _is_ready(server):
            assert process.poll() is None, (folder / "log").read_text()
            assert time.monotonic() < deadline, (folder / "log").read_text()
            time.sleep(0.1)
        yield server


def _is_ready(server: S3Server) -> bool:
    with suppress(ConnectionError):
        server.request("PUT", "ready")
        return server.request("PUT", "ready/object", b"ready")[0] == 200
    return False


def _identities() -> list[dict[str, object]]:
    everything = ["Admin", "Read", "Write", "List", "Tagging"]
    return [
        {
            "name": key.id,
            "credentials": [{"accessKey": key.id, "secretKey": key.secret}],
            "actions": ["Read"] if key is READ_KEY else everything,
        }
        for key in (KEY, NEXT_KEY, READ_KEY)
    ]
