"""A node outlives the reader of its output, and never blocks on it."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from akshi_mesh.client import Client, NoNode
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.process.queued_stream import BLOCKED_S
from akshi_mesh.process.shutdown_watchdog import GRACE_S
from testnet.processes import COMMAND, NodeProcess
from tests.forks import Fork
from tests.patient import PATIENT
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("extended")

TIMEOUT_S = 60.0  # a generous upper bound
STRANGERS = 5


@contextmanager
def full_disk() -> Iterator[int]:
    yield os.open("/dev/full", os.O_WRONLY)


@contextmanager
def reader_that_never_reads() -> Iterator[int]:
    """Like a pager on its first page: the pipe is full before the node writes anything."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(writer, b"x")
    os.set_blocking(writer, True)
    yield writer
    os.close(reader)


@contextmanager
def reader_that_has_gone() -> Iterator[int]:
    reader, writer = os.pipe()
    os.close(reader)
    yield writer


@contextmanager
def terminal_that_was_closed() -> Iterator[int]:
    ours, theirs = os.openpty()
    os.close(ours)
    yield theirs


@contextmanager
def terminal_that_is_stopped() -> Iterator[int]:
    """A terminal on which the user pressed Ctrl-S."""
    ours, theirs = os.openpty()
    termios.tcflow(theirs, termios.TCOOFF)
    yield theirs
    os.close(ours)


@contextmanager
def socket_that_was_closed() -> Iterator[int]:
    ours, theirs = socket.socketpair()
    ours.close()
    yield theirs.detach()


@contextmanager
def file_that_is_only_read() -> Iterator[int]:
    yield os.open(os.devnull, os.O_RDONLY)


REFUSING = [
    full_disk,
    reader_that_has_gone,
    terminal_that_was_closed,
    socket_that_was_closed,
    file_that_is_only_read,
]
BLOCKING = [reader_that_never_reads, terminal_that_is_stopped]


@pytest.mark.parametrize("output", [*REFUSING, *BLOCKING], ids=lambda output: output.__name__)
def test_node_runs_and_stops_when_its_output_is_blocked_or_broken(
    tmp_path: Path, output: type[contextlib.AbstractContextManager[int]]
) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    with output() as descriptor:
        process = Fork(
            [*PATIENT, "run", "--home", str(node.home.path), "--listen", "127.0.0.1:0"],
            stdout=descriptor,
            stderr=descriptor,
        )
        try:
            client = answering(node)
            host, _, port = (client.call(node_api.status)["listen"] or "").rpartition(":")
            for _ in range(STRANGERS):
                with socket.create_connection((host, int(port)), TIMEOUT_S) as stranger:
                    stranger.sendall(b"GET / HTTP/1.1\r\n\r\n")
                    stranger.recv(1)
            if output in REFUSING:
                wait_until(
                    lambda: client.call(node_api.status)["log_lines_dropped"] > 0,
                    TIMEOUT_S,
                    "a dropped line",
                )
            assert client.call(node_api.whoami)
            client.call(node_api.stop)
            assert process.wait(TIMEOUT_S) == 0, "it was killed, or it failed"
        finally:
            process.kill()
            process.wait()
            os.close(descriptor)


def test_output_timeouts_are_shorter_than_watchdog_grace_period() -> None:
    assert 2 * BLOCKED_S < GRACE_S


def test_sigterm_exits_cleanly_and_flushes_last_log_line(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    command = [*PATIENT, "run", "--home", str(node.home.path), "--listen", "off"]
    process = subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL)
    try:
        answering(node)
        process.terminate()
        _, said = process.communicate(timeout=TIMEOUT_S)
        assert process.returncode == 0
        # A slow disk may block the loop.
        lines = [line for line in said.splitlines() if b"loop.h" not in line]
        assert b"node.signalled" in lines[-1]
    finally:
        process.kill()
        process.wait()


def test_closed_standard_streams_are_reopened_to_dev_null(tmp_path: Path) -> None:
    """After ``2>&-``, the next opened file, such as the database, would get descriptor 2."""
    node = NodeProcess.create("n", tmp_path / "n", "")
    command = [*PATIENT, "run", "--home", str(node.home.path), "--listen", "off"]
    shell = ["sh", "-c", 'exec "$@" 0<&- 1>&- 2>&-', "sh"]
    process = subprocess.Popen([*shell, *command])
    try:
        client = answering(node)
        for number in range(3):
            assert str(Path(f"/proc/{process.pid}/fd/{number}").readlink()) == os.devnull
        client.call(node_api.stop)
        assert process.wait(TIMEOUT_S) == 0
    finally:
        process.kill()
        process.wait()


def test_error_is_not_printed_to_stdout_when_stderr_is_closed(tmp_path: Path) -> None:
    """If stderr is closed, Python's `print` falls back to stdout."""
    command = [*COMMAND, "status", "--home", str(tmp_path / "nothing")]
    ran = subprocess.run(
        ["sh", "-c", 'exec "$@" 2>&-', "sh", *command], stdout=subprocess.PIPE, check=False
    )
    assert (ran.returncode, ran.stdout) == (2, b"")


# A minimal shell with job control. The node runs as a background job on a terminal that stops
# background jobs when they write.
_BACKGROUND = """
import fcntl, os, subprocess, sys, termios
os.setsid()
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
modes = termios.tcgetattr(0)
modes[3] |= termios.TOSTOP
termios.tcsetattr(0, termios.TCSANOW, modes)
sys.exit(subprocess.run(sys.argv[1:], process_group=0).returncode)
"""


def test_background_job_is_not_stopped_for_its_output(tmp_path: Path) -> None:
    node = NodeProcess.create("n", tmp_path / "n", "")
    command = [*PATIENT, "run", "--home", str(node.home.path), "--listen", "off"]
    ours, theirs = os.openpty()
    shell = subprocess.Popen(
        [sys.executable, "-c", _BACKGROUND, *command], stdin=theirs, stdout=theirs, stderr=theirs
    )
    os.close(theirs)
    try:
        answering(node).call(node_api.stop)
        assert shell.wait(TIMEOUT_S) == 0
        said = b""
        while b"node.ready" not in said:
            said += os.read(ours, 1 << 16)  # fails after the last byte
    finally:
        holder = node.home.lock_holder()
        if holder is not None and holder.is_running:
            os.kill(holder.pid, signal.SIGKILL)
        shell.kill()
        shell.wait()
        os.close(ours)


def answering(node: NodeProcess) -> Client:
    """Wait until the node is ready, without reading its output, and return its client."""

    def answers() -> bool:
        try:
            return bool(node.client.call(node_api.status)["start_to_ready_s"])
        except NoNode:
            return False

    wait_until(answers, TIMEOUT_S, "an answer")
    return node.client
