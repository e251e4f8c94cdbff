"""`testnet up` runs the given configuration, and cleans up however it ends."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from akshi_mesh.process.home import Home
from testnet.processes import COMMAND, agents_directory
from tests import forks
from tests.brokers import needs_broker
from tests.forks import Fork
from tests.promises.world import typed
from tests.testnet.forked_launcher import WITH_FORKS
from tests.testnet.pair import descendants, wait_until

pytestmark = pytest.mark.slow("extended")

LIMIT_S = 120.0
SIGNAL_AFTER_THE_LINES = """
import signal
from testnet import commands
say = commands._say_what_to_try
commands._say_what_to_try = lambda *what: (say(*what), signal.raise_signal(signal.SIGTERM))
"""


@pytest.fixture
def folder(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Return an empty folder whose path is short enough for the sockets below it."""
    with tempfile.TemporaryDirectory(prefix="akshi") as name:
        monkeypatch.setenv("TMPDIR", name)
        monkeypatch.setenv("AKSHI_HOME_DIR", f"{name}/none")
        yield Path(name)


@contextmanager
def up(*options: str, first: str = "") -> Iterator[tuple[subprocess.Popen[bytes], list[str]]]:
    """Start two nodes, and yield the process and the lines that describe them."""
    command = [sys.executable, "-c", first + WITH_FORKS, "testnet", "up", "2", *options]
    with Fork(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            lines = []
            while "journal append" not in (line := process.stdout.readline().decode()):
                assert line, process.stderr and process.stderr.read()
                lines.append(line)
            yield process, lines
        finally:
            process.terminate()


def homes(lines: list[str]) -> list[Home]:
    named = [line.partition("--home ")[2].strip() for line in lines if line.startswith("node-")]
    return [Home(Path(path)) for path in named]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_nothing_is_left_after_a_signal(folder: Path, number: signal.Signals) -> None:
    """No node is left, and no home with its key in the temporary directory."""
    with up() as (process, lines):
        family = descendants(process.pid)
        assert all(home.path.exists() for home in homes(lines))
        process.send_signal(number)
        assert process.wait(LIMIT_S) == 0
        assert list(folder.iterdir()) == []
        assert not family & descendants(os.getpid())


@pytest.mark.usefixtures("folder")
def test_signal_right_after_startup_output_exits_cleanly() -> None:
    with up(first=SIGNAL_AFTER_THE_LINES) as (process, _):
        assert process.wait(LIMIT_S) == 0


def test_crashed_node_is_reported_and_stops_the_testnet(folder: Path) -> None:
    with up() as (process, lines):
        holder = homes(lines)[1].lock_holder()
        assert holder is not None
        assert holder.send_signal(signal.SIGKILL)
        assert process.stderr is not None
        assert b"node-2 exited unexpectedly" in process.stderr.read()
        assert process.wait(LIMIT_S) == 5
        assert list(folder.iterdir()) == []


def test_stopped_node_is_reported_and_the_others_keep_running(folder: Path) -> None:
    with up() as (process, lines):
        first, second = homes(lines)
        assert typed(second.path, "stop").code == 0
        assert process.stderr is not None
        assert any(b"node-2 was stopped" in line for line in process.stderr)
        assert first.is_held()


def test_given_configuration_is_used(folder: Path) -> None:
    """Its paths are relative to it, as everywhere."""
    (folder / "mine.wasm").symlink_to(agents_directory() / "echo.wasm")
    config = folder / "my.toml"
    config.write_text('[[agents]]\nname = "mine"\n')
    with up("-c", str(config)) as (_, lines):
        assert any("node-2/mine hello" in line for line in lines)
        for home in homes(lines):
            assert home.last_config() == config


def test_invalid_configuration_starts_nothing(folder: Path) -> None:
    config = folder / "my.toml"
    config.write_text("[mash]\n")
    done = forks.run([*COMMAND, "testnet", "up", "2", "-c", str(config)], timeout=LIMIT_S)
    assert done.returncode == 2
    assert "my.toml line 1" in done.stderr


def test_up_exits_after_all_nodes_are_stopped(folder: Path) -> None:
    with up() as (process, lines):
        for home in homes(lines):
            assert typed(home.path, "stop").code == 0
        assert process.wait(LIMIT_S) == 0
    wait_until(lambda: list(folder.iterdir()) == [], LIMIT_S, "end of the homes")


@needs_broker
@pytest.mark.usefixtures("folder")
def test_with_a_broker_the_nodes_are_linked_only_through_it() -> None:
    with up("--broker") as (_, lines):
        home, url = homes(lines)[0].path, lines[0].split()[1]
        assert typed(home, "task", "send", "node-2/echo", "hello").out == "hello\n"
        assert f"through {url}" in typed(home, "peers").out


@pytest.mark.usefixtures("folder")
def test_testnet_kill_does_not_end_a_foreground_testnet() -> None:
    with up() as (process, lines):
        directory = homes(lines)[0].path.parent
        assert typed(directory, "testnet", "kill", "node-2").code == 0
        assert "node-1  running" in typed(directory, "testnet", "list").out
        assert typed(directory, "testnet", "down").code == 0
        assert process.wait(LIMIT_S) == 0
