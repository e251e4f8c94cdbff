"""Run a nats-server on this machine, for a testnet, tests and the benchmark."""

import contextlib
import json
import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed, UsageError
from testnet.processes import POLL_S, READY_S, leash

# `make nats-server` installs the oldest and the newest tested version at these paths.
OLDEST: Final = Path(__file__).parents[1] / ".venv-agents" / "nats-server"
NEWEST: Final = OLDEST.parent / "nats-newest" / "nats-server"


@dataclass(frozen=True, slots=True)
class BrokerProcess:
    """A running nats-server. `websocket_url` is empty unless WebSocket is configured."""

    process: subprocess.Popen[bytes]
    url: str
    websocket_url: str


def find_nats_server() -> str | None:
    """Return the path of nats-server, or None if it is not installed."""
    directories = (NEWEST.parent, *os.get_exec_path(), "/usr/sbin", OLDEST.parent)
    return shutil.which("nats-server", path=os.pathsep.join(map(str, directories)))


@contextlib.contextmanager
def running_broker(
    directory: Path, settings: str = "", *, listen: str = "127.0.0.1:-1"
) -> Iterator[BrokerProcess]:
    """Run nats-server with its files in `directory`, by default on a free loopback port.

    Raises:
        UsageError: nats-server is not installed.
        CommandFailed: nats-server did not start.
    """
    directory.mkdir(parents=True, exist_ok=True)
    config = directory / "nats.conf"
    config.write_text(settings + "\n", encoding="utf-8")
    host, _, port = listen.rpartition(":")
    with configured_broker(config, "-a", host, "-p", port, "-js", "-sd", directory) as broker:
        yield broker


@contextlib.contextmanager
def configured_broker(
    config: Path, *options: str | Path, before: Sequence[str] = ()
) -> Iterator[BrokerProcess]:
    """Run nats-server with the configuration file `config`, logging to a file next to it.

    `before` is a command prefix, such as ``ip netns exec NAME``. Raises the same errors as
    `running_broker`.
    """
    program = find_nats_server()
    if program is None:
        hint = "apt install nats-server, brew install nats-server, or conda install nats-server"
        raise UsageError("nats-server is not installed", hint=hint)
    directory = config.parent
    log = config.with_suffix(".log")
    with log.open("wb") as output:
        process = subprocess.Popen(
            [*leash(), *before, program, *options, "-c", config, "--ports_file_dir", directory],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            # Keep Ctrl-C from reaching the broker, so that the nodes can be stopped first.
            start_new_session=True,
        )
    try:
        yield _wait_listening(process, directory / f"nats-server_{process.pid}.ports", log)
    finally:
        process.kill()
        process.wait()


def _wait_listening(process: subprocess.Popen[bytes], ports: Path, log: Path) -> BrokerProcess:
    until = time.monotonic() + READY_S
    while process.poll() is None and time.monotonic() < until:
        with contextlib.suppress(OSError, ValueError):  # The ports file is not complete yet.
            urls = json.loads(ports.read_bytes())
            return BrokerProcess(process, urls["nats"][0], urls.get("websocket", [""])[0])
        time.sleep(POLL_S)
    said = log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
    raise CommandFailed(f"nats-server did not start: {said}")


def mesh_broker(url: str) -> str:
    """Return the `[mesh]` section of a node that uses the broker at `url`."""
    return f'[mesh]\nbrokers = ["{url}"]\n\n'
