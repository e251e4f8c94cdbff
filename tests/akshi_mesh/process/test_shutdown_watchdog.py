"""The watchdog ends a process that was asked to stop, even if its event loop hangs."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO

import pytest

from tests.forks import Fork

pytestmark = pytest.mark.slow("processes")
# The child calls exec at once, so the test runner's threads do not matter.
forks_terminal = pytest.mark.filterwarnings("ignore:.*use of forkpty:DeprecationWarning")

LIMIT_S = 30.0  # enough for a busy machine
NEVER_S = 2 * LIMIT_S  # long enough to detect a program that is never killed
SHORT_S = 0.3

# This runs in a subprocess, because it blocks the signals permanently.
_PROGRAM = """
import select, sys, threading, time
import trio
from akshi_mesh.process.shutdown_watchdog import ShutdownWatchdog

watchman = ShutdownWatchdog(grace_s={grace_s})
print("starts", flush=True)

async def main():
    with trio.CancelScope() as scope:
        def stop(name):
            print("told", name, flush=True)
            if {ends!r}:
                scope.cancel()
        with watchman.watching(stop, lambda: print("reloads", flush=True)):
            print("runs", flush=True)
            {then}
            await trio.sleep_forever()

{first}
trio.run(main)
print("ended", flush=True)
{last}
"""


ENDED = 7
_IN_TERMINAL = {  # a closed terminal accepts no output
    "grace_s": NEVER_S,
    "ends": False,
    "then": "pass",
    "first": "import os; print = lambda text, name='', **_: (os._exit(7) if text == 'told' else"
    " sys.stdout.write(text + '\\n') and sys.stdout.flush())",
    "last": "",
}


def counting_after(word: str) -> str:
    """Return statements that delay the countdown until the program has printed `word`."""
    return f"""
is_said, say, count_down = threading.Event(), print, watchman._end
def print(text, *more, **how):
    say(text, *more, **how)
    if text == {word!r}:
        is_said.set()
watchman._end = lambda: is_said.wait() and count_down()
"""


def _read_until(screen: BinaryIO, word: bytes, *, after: bytes = b"") -> bytes:
    """Return the output between `after` and `word`."""
    said = b""
    while word not in said.partition(after)[2] if after else word not in said:
        said += screen.read(1)
    return said.rpartition(after)[2] if after else said


@contextmanager
def program(
    then: str = "pass",
    *,
    first: str = "",
    last: str = "",
    ends: bool = True,
    line: str = "runs",
    grace_s: float = NEVER_S,
    start: type[subprocess.Popen[bytes]] = Fork,
) -> Iterator[subprocess.Popen[bytes]]:
    text = _PROGRAM.format(then=then, first=first, last=last, ends=ends, grace_s=grace_s)
    process = start([sys.executable, "-c", text], stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        while process.stdout.readline().decode().strip() != line:
            assert process.poll() is None
        yield process
    finally:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()


def end_of(process: subprocess.Popen[bytes], number: int = signal.SIGTERM) -> tuple[int, str]:
    """Send the signal, and return the exit code and the output that followed."""
    assert process.stdout is not None
    process.send_signal(number)
    return process.wait(LIMIT_S), process.stdout.read().decode()


def test_sigterm_stops_running_loop_gracefully() -> None:
    with program() as process:
        assert end_of(process) == (0, "told SIGTERM\nended\n")


def test_sighup_triggers_reload() -> None:
    with program() as process:
        process.send_signal(signal.SIGHUP)
        assert process.stdout is not None
        assert process.stdout.readline() == b"reloads\n"
        assert end_of(process) == (0, "told SIGTERM\nended\n")


@forks_terminal
def test_closing_terminal_stops_node() -> None:
    """`kill -HUP` reloads even in a terminal, but closing the window stops the node."""
    pid, terminal = pty.fork()
    if pid == 0:
        os.execv(sys.executable, [sys.executable, "-c", _PROGRAM.format(**_IN_TERMINAL)])
    with os.fdopen(terminal, "rb", buffering=0) as screen:
        _read_until(screen, b"runs")
        os.kill(pid, signal.SIGHUP)
        _read_until(screen, b"reloads")
    _, status = os.waitpid(pid, 0)  # the terminal is closed
    assert os.waitstatus_to_exitcode(status) == ENDED


def test_sighup_ignored_at_startup_stays_ignored() -> None:
    """With `nohup akshi-node run &`, the terminal may close. SIGTERM still works."""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with program(start=subprocess.Popen) as process:
            process.send_signal(signal.SIGHUP)
            assert end_of(process) == (0, "told SIGTERM\nended\n")
    finally:
        signal.signal(signal.SIGHUP, before)


@forks_terminal
def test_sighup_reloads_detached_node() -> None:
    """As with `run --detach`, a child of the command starts a new session."""
    then = "os.setsid(); print('child ' + str(os.getpid()))"
    program = "import os\nif os.fork(): os.wait(); os._exit(0)\n"
    program += _PROGRAM.format(**_IN_TERMINAL | {"then": then})
    pid, terminal = pty.fork()
    if pid == 0:
        os.execv(sys.executable, [sys.executable, "-c", program])
    with os.fdopen(terminal, "rb", buffering=0) as screen:
        child = int(_read_until(screen, b"\n", after=b"child "))
        os.kill(child, signal.SIGHUP)
        try:
            _read_until(screen, b"reloads")
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(pid, 0)


@pytest.mark.parametrize(
    "call",
    [
        "time.sleep(60)",
        # Python cannot interrupt this call: it loops in C and holds no lock.
        "select.select([], [], [], 60)",
        "exec('while True: pass')",
    ],
)
def test_watchdog_kills_hung_loop(call: str) -> None:
    with program(call, grace_s=SHORT_S) as process:
        code, said = end_of(process)
    assert (code, said) == (-signal.SIGKILL, "")


def test_watchdog_kills_loop_that_ignores_stop_request() -> None:
    with program(first=counting_after("told"), ends=False, grace_s=SHORT_S) as process:
        code, said = end_of(process)
    assert (code, said) == (-signal.SIGKILL, "told SIGTERM\n")


def test_watchdog_kills_process_that_hangs_after_loop_exits() -> None:
    first, last = counting_after("ended"), "time.sleep(60)"
    with program(
        "scope.cancel()", first=first, last=last, line="ended", grace_s=SHORT_S
    ) as process:
        assert process.wait(LIMIT_S) == -signal.SIGKILL


def test_watchdog_started_by_the_loop_needs_no_signal() -> None:
    with program("watchman.arm(); watchman.arm(); time.sleep(60)", grace_s=SHORT_S) as process:
        assert process.wait(LIMIT_S) == -signal.SIGKILL


def test_second_signal_cuts_extended_grace_period_short() -> None:
    then = f"watchman.arm({NEVER_S}); time.sleep(2 * {SHORT_S}); print('waits', flush=True)"
    with program(f"{then}; time.sleep(60)", line="waits", grace_s=SHORT_S) as process:
        assert end_of(process) == (-signal.SIGKILL, "")


def test_drain_does_not_use_up_the_extra_time_for_a_busy_machine() -> None:
    first = f"""
from akshi_mesh.process import shutdown_watchdog
shutdown_watchdog.CLOSING_S = shutdown_watchdog.HEARTBEAT_S

async def drain():
    watchman.arm({NEVER_S})
    with trio.move_on_after({SHORT_S}):
        await watchman.postpone_while_responsive()
        print("used up", flush=True)
    print("drained", flush=True)
"""
    with program("await drain()", first=first) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"drained\n"


def test_signal_before_the_loop_ends_the_process() -> None:
    with program(first="time.sleep(60)", line="starts") as process:
        code, _ = end_of(process)
    assert code == -signal.SIGTERM


def test_hanging_dns_lookup_does_not_delay_exit() -> None:
    """Neither the event loop nor the interpreter waits for the resolver's thread."""
    text = "from akshi_mesh.http import dial; dial._getaddrinfo = lambda host: time.sleep(60)"
    with program("await dial.Resolver()('slow.example')", first=text) as process:
        code, said = end_of(process)
    assert (code, said) == (0, "told SIGTERM\nended\n")
