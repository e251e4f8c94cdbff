"""Signals go only to the process that recorded itself as lock holder, even if its pid is reused."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.process import home
from akshi_mesh.process.home import LockHolder

pytestmark = pytest.mark.slow("processes")

HERE = LockHolder.here("node")


@pytest.fixture
def other() -> Iterator[subprocess.Popen[bytes]]:
    """Yield an unrelated process, which must survive."""
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        yield child
        child.kill()


def holder_of(process: subprocess.Popen[bytes]) -> LockHolder:
    """The record that `process` would write."""
    program = "import sys; from akshi_mesh.process import home; "
    program += "print(home._started_ticks(sys.argv[1]))"
    started = subprocess.check_output([sys.executable, "-c", program, str(process.pid)])
    return replace(HERE, pid=process.pid, started_ticks=int(started))


def test_signal_reaches_recorded_process(other: subprocess.Popen[bytes]) -> None:
    holder = holder_of(other)
    assert holder.is_running
    assert holder.send_signal(signal.SIGKILL)
    assert other.wait() == -signal.SIGKILL
    assert not holder.is_running
    assert not holder.send_signal(signal.SIGKILL)


@pytest.mark.parametrize(
    "difference",
    [
        {"started_ticks": 1},  # another process reused the pid
        {"namespace": "pid:[1]"},  # the pid belongs to a container's namespace
        {"boot": "another"},  # the pid is from another machine or an earlier boot
    ],
)
def test_signal_skips_a_process_that_reuses_the_pid(
    other: subprocess.Popen[bytes], difference: dict[str, str]
) -> None:
    holder = replace(holder_of(other), **difference)  # type: ignore[arg-type]
    assert not holder.is_running
    assert not holder.send_signal(signal.SIGKILL)
    assert other.poll() is None


def test_lock_holder_record_round_trips() -> None:
    assert LockHolder.parse(f"{HERE}\n".encode()) == HERE


@given(st.binary(max_size=600))
def test_lock_holder_parse_takes_any_bytes(data: bytes) -> None:
    holder = LockHolder.parse(data)
    assert holder is None or LockHolder.parse(str(holder).encode()) == holder


@pytest.mark.parametrize(
    "record",
    [b"", b"4711\n", b"4711", f"{HERE} more".encode()],
    # The values contain the pid, which differs between test processes.
    ids=["empty", "a line", "a pid", "more"],
)
def test_lock_holder_parse_ignores_invalid_lines(record: bytes) -> None:
    assert LockHolder.parse(record) is None


@pytest.mark.parametrize("difference", [{"started_ticks": 1}, {"host": "another"}])
def test_on_macos_signal_skips_a_process_that_reuses_the_pid(
    other: subprocess.Popen[bytes], difference: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(home, "LINUX", False)
    holder = replace(LockHolder.here("node"), pid=other.pid)
    assert not replace(holder, **difference).send_signal(signal.SIGKILL)  # type: ignore[arg-type]
    assert holder.send_signal(signal.SIGTERM)
    assert other.wait() == -signal.SIGTERM
