"""A second real S3 server for tests: MinIO on loopback, which `tests.seaweed.KEY` administers."""

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.seaweed import KEY, REGION, S3Server
from tests.testnet.pair import reserved_port

PROGRAM = Path(os.environ.get("AKSHI_MINIO") or Path(__file__).parents[1] / ".venv-agents/minio")
needs_minio = pytest.mark.skipif(not PROGRAM.exists(), reason="no MinIO: make minio")
_START_S = 120


@contextmanager
def running_minio() -> Iterator[S3Server]:
    """Yield a server without TLS, which therefore has no `tls_url` and no `ca_file`."""
    with tempfile.TemporaryDirectory(prefix="akshi-s3-") as name, ExitStack() as stack:
        with reserved_port() as reserved:
            server = S3Server(reserved.getsockname()[1], "", Path(os.devnull))
        environment = {
            "HOME": name,
            "PATH": os.defpath,
            "MINIO_ROOT_USER": KEY.id,
            "MINIO_ROOT_PASSWORD": KEY.secret,
            "MINIO_SITE_REGION": REGION,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        command = [PROGRAM, "server", f"--address=127.0.0.1:{server.port}", f"{name}/data"]
        log = Path(name, "log")
        with log.open("wb") as output:
            process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)
        stack.callback(process.wait)
        stack.callback(process.kill)
        deadline = time.monotonic() + _START_S
        while not _is_ready(server):
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.1)
        yield server


def _is_ready(server: S3Server) -> bool:
    with suppress(ConnectionError):
        return server.request("PUT", "ready")[0] == 200
    return False
