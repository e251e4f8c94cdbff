"""Forking workers from a zygote and running components in the jail, with real processes."""

import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable

import pytest
import trio

from sandbox.errors import Fault, FaultCode, InvalidAgent, WorkerLost
from sandbox.hostcall import (
    UNNUMBERED,
    Answer,
    AttemptLimits,
    Call,
    Faulted,
    FaultKind,
    GuestReturned,
    Run,
)
from sandbox.kernel import libc
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.wasm.runtime import start_worker
from sandbox.runtimes.wasm.zygote import Zygote
from sandbox.worker.guest import WasmEngine
from tests.sandbox.worker import components

pytestmark = pytest.mark.slow("processes")

LIMITS = AttemptLimits(fuel=2_000_000_000)
SPINNING = Run(AttemptLimits(fuel=1 << 62), "spin")
Compile = Callable[[str], Memfile]


@pytest.fixture(scope="module")
def engine() -> WasmEngine:
    return WasmEngine()


@pytest.fixture
def compiled(engine: WasmEngine, request: pytest.FixtureRequest) -> Compile:
    def make(body: str) -> Memfile:
        module = Memfile(engine.compile(components.component(body)))
        request.addfinalizer(module.close)
        return module

    return make


@pytest.fixture
async def zygote(nursery: trio.Nursery) -> AsyncIterator[Zygote]:
    zygote = Zygote(jail_required=libc.LINUX)
    await nursery.start(zygote.run)
    yield zygote
    nursery.cancel_scope.cancel()


async def test_a_jailed_guest_calls_the_host_and_answers(zygote: Zygote, compiled: Compile) -> None:
    async with await start_worker(zygote, compiled(components.ECHO), LIMITS) as worker:
        assert worker.jailed == libc.LINUX
        for number_of_task in range(3):
            await worker.send(Run(LIMITS, f"tälk {number_of_task}"))
            call = await worker.receive()
            assert call == Call.of_guest(UNNUMBERED, "task.progress", (f"tälk {number_of_task}",))
            await worker.send(Answer(UNNUMBERED, "heard"))
            done = await worker.receive()
            assert isinstance(done, GuestReturned)
            assert (done.ok, done.text) == (True, "heard")
            assert 0 < done.fuel_used < 10_000


async def test_host_fault_is_returned_to_the_guest_without_killing_it(
    zygote: Zygote, compiled: Compile
) -> None:
    async with await start_worker(zygote, compiled(components.ECHO), LIMITS) as worker:
        for code in FaultCode:
            await worker.send(Run(LIMITS, "x"))
            await worker.receive()
            await worker.send(Answer(UNNUMBERED, Fault(code, f"why {code}")))
            done = await worker.receive()
            assert isinstance(done, GuestReturned)
            assert (done.ok, done.text) == (False, f"why {code}")


@pytest.mark.parametrize(
    ("body", "kind"),
    [
        (components.TRAP, FaultKind.TRAP),
        (components.SPIN, FaultKind.OUT_OF_FUEL),
        (components.RECURSE, FaultKind.STACK_OVERFLOW),
        (components.MALFORMED_CALL, FaultKind.MALFORMED_TEXT),
        (components.MALFORMED_ANSWER, FaultKind.MALFORMED_TEXT),
        (components.HUGE_ANSWER, FaultKind.TOO_LONG),
        (components.OUT_OF_BOUNDS_CALL, FaultKind.TRAP),
    ],
)
async def test_guest_trap_ends_its_attempt_but_not_its_worker(
    zygote: Zygote, compiled: Compile, body: str, kind: FaultKind
) -> None:
    async with await start_worker(zygote, compiled(body), LIMITS) as worker:
        for _ in range(2):
            await worker.send(Run(AttemptLimits(fuel=20_000_000), "x"))
            fault = await worker.receive()
            assert isinstance(fault, Faulted)
            assert fault.kind is kind, fault.why


@pytest.mark.parametrize("body", [components.HUGE_CALL, components.WIDE_CALL])
async def test_arguments_over_the_limit_are_refused_before_they_leave_the_worker(
    zygote: Zygote, compiled: Compile, body: str
) -> None:
    async with await start_worker(zygote, compiled(body), LIMITS) as worker:
        await worker.send(Run(LIMITS, "x"))
        done = await worker.receive()
        assert isinstance(done, GuestReturned)
        assert (done.ok, done.text) == (False, "arguments over 1 MiB")


async def test_guest_survives_reaching_its_memory_limit(zygote: Zygote, compiled: Compile) -> None:
    async with await start_worker(zygote, compiled(components.GROW), LIMITS) as worker:
        await worker.send(Run(LIMITS, "still here"))
        done = await worker.receive()
        assert isinstance(done, GuestReturned)
        assert done.text == "still here"


async def test_guest_with_data_segment_runs_in_the_jail(zygote: Zygote, engine: WasmEngine) -> None:
    """wasmtime would map initial data from a memfd, which a jailed worker may not create."""
    wasm = components.component(
        "(call $answer (i32.const 0) (i32.const 3000) (i32.const 7))",
        extra='(data (i32.const 3000) "my data")',
    )
    with Memfile(engine.compile(wasm)) as module:
        async with await start_worker(zygote, module, LIMITS) as worker:
            for _ in range(2):
                await worker.send(Run(LIMITS, "x"))
                done = await worker.receive()
                assert isinstance(done, GuestReturned)
                assert done.text == "my data"


async def test_each_task_gets_a_fresh_wasm_store(zygote: Zygote, compiled: Compile) -> None:
    async with await start_worker(zygote, compiled(components.COUNT), LIMITS) as worker:
        for _ in range(3):
            await worker.send(Run(LIMITS, "x"))
            done = await worker.receive()
            assert isinstance(done, GuestReturned)
            assert done.text == "1"


async def test_killing_a_spinning_worker_does_not_affect_another(
    zygote: Zygote, compiled: Compile
) -> None:
    async with (
        await start_worker(zygote, compiled(components.SPIN), LIMITS) as spinner,
        await start_worker(zygote, compiled(components.SILENT), LIMITS) as neighbour,
    ):
        await spinner.send(SPINNING)
        await neighbour.send(Run(LIMITS, "hello"))
        assert isinstance(await neighbour.receive(), GuestReturned)
        spinner.kill()
        how = await spinner.wait()
        assert str(how) == "SIGKILL"
        assert not how.violation
        with pytest.raises(WorkerLost):
            await spinner.receive()
        await neighbour.send(Run(LIMITS, "hello"))
        assert isinstance(await neighbour.receive(), GuestReturned)


async def test_worker_rejects_invalid_compiled_code(zygote: Zygote) -> None:
    with Memfile(b"no machine code at all") as module, pytest.raises(InvalidAgent):
        await start_worker(zygote, module, LIMITS)


async def test_a_worker_ends_when_its_channel_closes(zygote: Zygote, compiled: Compile) -> None:
    worker = await start_worker(zygote, compiled(components.SILENT), LIMITS)
    worker.close()
    assert (await worker.wait()).code == 0
    assert zygote.workers == []


async def test_dead_zygote_kills_its_workers_and_is_replaced(
    zygote: Zygote, compiled: Compile
) -> None:
    module = compiled(components.SPIN)
    orphan = await start_worker(zygote, module, LIMITS)
    await orphan.send(SPINNING)
    zygote_pid = int(subprocess.check_output(["ps", "-o", "ppid=", "-p", str(orphan.pid)]))
    os.kill(zygote_pid, 9)
    how = await orphan.wait()
    assert str(how) == "lost with the zygote"
    with pytest.raises(WorkerLost):
        await orphan.receive()
    orphan.close()
    async with await start_worker(zygote, module, LIMITS) as worker:
        assert worker.pid != orphan.pid


async def test_kill_all_kills_every_worker(zygote: Zygote, compiled: Compile) -> None:
    module = compiled(components.SPIN)
    workers = [await start_worker(zygote, module, LIMITS) for _ in range(4)]
    for worker in workers:
        await worker.send(SPINNING)
    zygote.kill_all()
    await zygote.wait_killed()
    assert zygote.workers == []
    for worker in workers:
        assert str(await worker.wait()) == "SIGKILL"
        worker.close()


def test_the_zygote_never_loads_trio() -> None:
    """It would cost each worker 17 MB, and risk starting a thread."""
    program = (
        "import sys, ctypes; given = set(sys.modules);"  # in Python 3.14, ctypes loads threading
        "import sandbox.worker.zygote, sandbox.worker.guest;"
        "heavy = {'trio', 'asyncio', 'threading', 'structlog'} & set(sys.modules) - given;"
        "sys.exit(bool(heavy))"
    )
    done = subprocess.run([sys.executable, "-I", "-c", program], env={}, check=False)
    assert done.returncode == 0
