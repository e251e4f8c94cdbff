"""Install the servers that serve as baselines, and run them without a network."""

import json
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

from bench.local_node import tree_cpu_s
from bench.peers import contest
from testnet.processes import leash

IDLE_SHARE: Final = 0.1  # of one core
# In its own PID namespace, a script's servers and their daemons end with it.
_ISOLATED: Final = (*contest.OFFLINE, "unshare", "--pid", "--kill-child", "--mount-proc")


def conda_program(package: str) -> Path:
    """Install `NAME=VERSION` from conda-forge if necessary, and return its program NAME."""
    name = package.partition("=")[0]
    path = contest.ENVIRONMENTS / name
    if not (path / "bin" / name).exists():
        install = ("micromamba", "create", "-y", "-q", "-p", path, "-c", "conda-forge", package)
        subprocess.run(install, check=True, stdout=sys.stderr)
    return path / "bin" / name


def run_isolated(module: str, *arguments: object, prefix: Sequence[str] = ()) -> Any:
    """Run a module in a network namespace that has only loopback, and decode its JSON output."""
    command = [*leash(), *_ISOLATED, *prefix, sys.executable, "-m", module, *map(str, arguments)]
    return json.loads(subprocess.check_output(command, cwd=contest.ROOT))


def idle_cpu_s(pids: Collection[int]) -> float:
    """Wait until the servers have finished their background work, and return their CPU time."""
    earlier_s = -1.0
    while (used_s := sum(map(tree_cpu_s, pids))) - earlier_s > IDLE_SHARE:
        earlier_s = used_s
        time.sleep(1)
    return used_s


class JsonServer:
    """A persistent connection to a local JSON API, with Python's cheapest HTTP client."""

    def __init__(self, port: int, authorization: str) -> None:
        self._connection = HTTPConnection("127.0.0.1", port)
        self._headers = {"Authorization": authorization}

    def call(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        headers = self._headers | ({} if data is None else {"Content-Type": "application/json"})
        self._connection.request(method, path, data, headers)
        response = self._connection.getresponse()
        answer = response.read()
        if response.status >= 300:
            raise ConnectionError(f"{method} {path} failed: {answer!r}")
        return json.loads(answer or "null")

    def is_up(self, path: str) -> bool:
        try:
            self.call("GET", path)
        except ConnectionError:
            self._connection.close()
            return False
        return True
