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

# `make nats-server` unpacks these two.
OLDEST: Final = Path(__file__).parents[1] / ".venv-agents" / "nats-server"
NEWEST: Final = OLDEST.parent / "nats-newest" / "nats-server"


@dataclass(frozen=True, slots=True)
class BrokerProcess:
    """A running nats-server; `websocket_url` is empty unless its settings ask for one."""

    process: "subprocess.Popen[bytes]"
    url: str
    websocket_url: str


def find_nats_server() -> str | None:
    """Return the path of the program, if this machine has it."""
    directories = (NEWEST.parent, *os.get_exec_path(), "/usr/sbin", OLDEST.parent)
    return shutil.which("nats-server", path=os.pathsep.join(map(str, directories)))


@contextlib.contextmanager
def running_broker(
    directory: Path, settings: str = "", *, listen: str = "127.0.0.1:-1"
) -> Iterator[BrokerProcess]:
    """Run nats-server with its files in `directory`, by default on a free port of loopback.

    Raises:
        UsageError: it is not installed.
        CommandFailed: it did not start.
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
    """Run nats-server with the file `config`, and its log beside it. Raises as `running_broker`.

    `before` is a command that runs it, such as ``ip netns exec NAME``.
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
            start_new_session=True,  # Ctrl-C stops the nodes first
        )
    try:
        yield _wait_listening(process, directory / f"nats-server_{process.pid}.ports", log)
    finally:
        process.kill()
        process.wait()


def _wait_listening(process: "subprocess.Popen[bytes]", ports: Path, log: Path) -> BrokerProcess:
    until = time.monotonic() + READY_S
    while process.poll() is None and time.monotonic() < until:
        with contextlib.suppress(OSError, ValueError):  # it has not written the file yet
            urls = json.loads(ports.read_bytes())
            return BrokerProcess(process, urls["nats"][0], urls.get("websocket", [""])[0])
        time.sleep(POLL_S)
    said = log.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
    raise CommandFailed(f"nats-server did not start: {said}")


def mesh_broker(url: str) -> str:
    """Return the `[mesh]` section of a node that uses the broker at `url`."""
    return f'[mesh]\nbrokers = ["{url}"]\n\n'
