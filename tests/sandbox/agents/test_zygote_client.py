"""The node and its zygote: what the zygote inherits, and what happens when either one dies."""

import contextlib
import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio
import trio.testing

from sandbox.errors import JailMissing, ZygoteLost
from sandbox.hostcall import AttemptLimits
from sandbox.kernel import libc
from sandbox.runtimes.base import Exit, StartFailed
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import Zygote
from sandbox.worker.guest import WasmEngine
from tests.sandbox.worker import components

pytestmark = [
    pytest.mark.slow("processes"),
    pytest.mark.skipif(sys.platform != "linux", reason="the jail is Linux only"),
]

LIMITS = AttemptLimits(fuel=1)


@pytest.fixture(scope="module")
def code() -> bytes:
    return WasmEngine().compile(components.component(components.SPIN))


def entry(program: str) -> tuple[str, ...]:
    return (sys.executable, "-I", "-c", program)


REAL = "import sys; from sandbox.worker import zygote; sys.exit(zygote.main())"


async def test_the_zygote_inherits_neither_environment_nor_files(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, tmp_path: Path
) -> None:
    """Python sets LC_CTYPE automatically in an empty environment."""
    monkeypatch.setenv("SECRET", "an API token")
    check = (
        "import os;"
        "assert not set(os.environ) - {'LC_CTYPE'}, os.environ;"
        "assert os.getcwd() == '/';"
        "found = sorted(map(int, os.listdir('/proc/self/fd')));"
        "assert found == [0, 1, 2, 3], found;"
    )
    inheritable = os.open(tmp_path, os.O_RDONLY)
    os.set_inheritable(inheritable, True)
    try:
        await nursery.start(Zygote(command=entry(check + REAL)).run)
    finally:
        os.close(inheritable)
    nursery.cancel_scope.cancel()


async def test_run_uses_the_launched_process_and_replaces_it_when_it_dies(
    nursery: trio.Nursery, tmp_path: Path, code: bytes
) -> None:
    pids = tmp_path / "pids"
    pids.touch()
    note_pid = f"import os; print(os.getpid(), file=open({str(pids)!r}, 'a'), flush=True);"
    zygote = Zygote(command=entry(note_pid + REAL))
    zygote.launch()
    with trio.fail_after(30):
        while not pids.read_text():
            await trio.sleep(0.01)
        await nursery.start(zygote.run)
        (launched,) = pids.read_text().split()

        os.kill(int(launched), signal.SIGKILL)
        while len(pids.read_text().split()) < 2:
            await trio.sleep(0.01)
        with Memfile(code) as module:
            async with await start_worker(zygote, module, LIMITS) as worker:
                assert not worker.has_ended
    nursery.cancel_scope.cancel()


async def test_a_zygote_with_two_threads_does_not_fork(nursery: trio.Nursery, code: bytes) -> None:
    """A fork copies only one thread, but the locks of all threads."""
    two = "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start();"
    zygote = Zygote(command=entry(two + REAL))
    await nursery.start(zygote.run)
    with Memfile(code) as module, pytest.raises(ZygoteLost):
        await start_worker(zygote, module, LIMITS)
    nursery.cancel_scope.cancel()


async def test_zygote_that_exits_at_startup_raises_zygote_lost() -> None:
    with pytest.raises(ExceptionGroup) as failure:
        async with trio.open_nursery() as nursery:
            await nursery.start(Zygote(command=entry("raise SystemExit(3)")).run)
    assert failure.group_contains(ZygoteLost)


async def test_missing_jail_prevents_start_unless_explicitly_allowed(
    nursery: trio.Nursery, code: bytes
) -> None:
    without = "from sandbox.worker import confine; confine.find = lambda: None;"
    with pytest.raises(ExceptionGroup) as failure:
        async with trio.open_nursery() as inner:
            await inner.start(Zygote(command=entry(without + REAL)).run)
    assert failure.group_contains(JailMissing)
    allowed = Zygote(command=entry(without + REAL), jail_required=False)
    await nursery.start(allowed.run)
    with Memfile(code) as module:
        async with await start_worker(allowed, module, LIMITS) as worker:
            assert not worker.jailed
            limits = Path(f"/proc/{worker.pid}/limits").read_text()
            assert "Max processes             0 " in limits
    nursery.cancel_scope.cancel()


async def test_a_cancelled_spawn_leaves_no_worker(nursery: trio.Nursery, code: bytes) -> None:
    async def spawn() -> None:
        worker = await start_worker(zygote, module, LIMITS)
        worker.kill()  # it was ready before the cancel
        worker.close()

    zygote = Zygote()
    await nursery.start(zygote.run)
    with Memfile(code) as module:
        for _ in range(5):
            async with trio.open_nursery() as inner:
                inner.start_soon(spawn)
                await trio.testing.wait_all_tasks_blocked()
                inner.cancel_scope.cancel()
        async with await start_worker(zygote, module, LIMITS) as last:
            for worker in zygote.workers:
                if worker is not last:
                    assert str(await worker.wait()) == "SIGKILL"
            assert zygote.workers == [last]
    nursery.cancel_scope.cancel()


async def test_cancelling_zygote_during_spawn_does_not_hang_or_crash(code: bytes) -> None:
    """At any stage, the spawn is either cancelled or raises `ZygoteLost`."""

    async def spawn(zygote: Zygote, module: Memfile) -> None:
        with contextlib.suppress(ZygoteLost):
            await start_worker(zygote, module, LIMITS)

    with Memfile(code) as module:
        for steps in [*range(6)] * 4:
            async with trio.open_nursery() as nursery:
                zygote = Zygote()
                await nursery.start(zygote.run)
                for _ in range(3):
                    nursery.start_soon(spawn, zygote, module)
                for _ in range(steps):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()


async def test_a_worker_that_dies_while_loading_is_a_failed_spawn(nursery: trio.Nursery) -> None:
    kill_itself = (
        "import os; from sandbox.worker import guest;"
        "guest.WasmEngine.load = lambda *_: os.kill(os.getpid(), 9);"
    )
    zygote = Zygote(command=entry(kill_itself + REAL))
    await nursery.start(zygote.run)
    with Memfile(b"x") as module, pytest.raises(StartFailed) as failure:
        await start_worker(zygote, module, LIMITS)
    # The jail already forbids sending a signal to itself.
    assert failure.value.how == Exit(signal=signal.SIGSYS)
    assert failure.value.how.violation
    nursery.cancel_scope.cancel()


NODE = """
import sys, trio
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import Zygote
from sandbox.hostcall import AttemptLimits, Run
async def main():
    zygote = Zygote()
    async with trio.open_nursery() as nursery:
        await nursery.start(zygote.run)
        with open(sys.argv[1], "rb") as file, Memfile(file.read()) as module:
            for _ in range(3):
                worker = await start_worker(zygote, module, AttemptLimits(fuel=1))
                await worker.send(Run(AttemptLimits(fuel=1 << 62), "spin"))
                print(worker.pid, flush=True)
        print("all", flush=True)
        await trio.sleep_forever()
trio.run(main)
"""


def test_killing_the_node_ends_its_zygote_and_workers(tmp_path: Path, code: bytes) -> None:
    """After SIGKILL, the kernel signals the zygote, and the zygote's exit signals its workers."""
    (tmp_path / "code").write_bytes(code)
    command = [sys.executable, "-c", NODE, str(tmp_path / "code")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as node:
        assert node.stdout is not None
        pids = [int(line) for line in iter(node.stdout.readline, "all\n")]
        assert len(pids) == 3
        stat = Path(f"/proc/{pids[0]}/stat").read_text()
        pids.append(int(stat.rpartition(")")[2].split()[1]))
        pidfds = [libc.pidfd_open(pid) for pid in pids]
        node.kill()
        for pidfd in pidfds:
            poll = select.poll()
            poll.register(pidfd, select.POLLIN)
            assert poll.poll(60_000), "still running"
            os.close(pidfd)
