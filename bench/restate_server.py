"""Run Restate's server with the workflow of `peers/with_restate_orders.py`.

The server tries to reach GitHub even with its telemetry off, so run it only in `run_isolated`.
"""

import os
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from bench.local_node import temporary_directory
from bench.peers import contest
from bench.peers.programs import JsonServer
from testnet.fleet import free_ports
from testnet.processes import wait_for

VERSION: Final = "1.8.1"
# The package `restate-server` only chooses among these, and reports each installation.
_PACKAGE: Final = "@restatedev/restate-server-linux-" + (
    "arm64" if os.uname().machine == "aarch64" else "x64"
)


def install_restate() -> tuple[Path, str]:
    """Install the server from npm and its SDK if necessary, and return the server and a Python."""
    prefix = contest.ENVIRONMENTS / f"restate-server-{VERSION}"
    program = prefix / "node_modules" / _PACKAGE / "bin" / "restate-server"
    if not program.exists():
        install = ("npm", "install", "--ignore-scripts", "--no-audit", "--prefix", prefix)
        subprocess.run([*install, f"{_PACKAGE}@{VERSION}"], check=True, stdout=sys.stderr)
    return program, contest.environment("restate")


@contextmanager
def running_restate(variables: Mapping[str, str]) -> Iterator[int]:
    """Yield the port of the server's ingress. `variables` are the workflow's environment.

    The server has its default settings, with which it fsyncs its log, but listens only on
    loopback and sends no telemetry.
    """
    node, admin, ingress, service = free_ports(4)
    settings = {
        "RESTATE_DISABLE_TELEMETRY": "true",
        "RESTATE_LISTEN_MODE": "tcp",
        "RESTATE_BIND_IP": "127.0.0.1",
        "RESTATE_ADVERTISED_HOST": "127.0.0.1",
        "RESTATE_BIND_PORT": str(node),
        "RESTATE_ADMIN__BIND_PORT": str(admin),
        "RESTATE_INGRESS__BIND_PORT": str(ingress),
        "RESTATE_LOG_FILTER": "error",
    }
    server, python = install_restate()
    with temporary_directory() as folder, ExitStack() as running:
        for command, environment in (
            ([python, "-m", "bench.peers.with_restate_orders", str(service)], variables),
            ([str(server), "--no-logo", f"--base-dir={folder}"], settings),
        ):
            process = subprocess.Popen(
                command, cwd=contest.ROOT, env=environment, stdout=sys.stderr
            )
            running.callback(running.enter_context(process).kill)

        def register() -> object:
            with suppress(ConnectionError):
                deployment = {"uri": f"http://127.0.0.1:{service}"}
                return JsonServer(admin, "").call("POST", "/deployments", deployment)
            return None

        wait_for(register, "Restate")
        yield ingress
