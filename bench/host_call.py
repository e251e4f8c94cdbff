"""Measure one host call, from the guest's call to its answer.

The guest (calls.wat) asks `task.is-cancelled` a thousand times in one task: the call is allowed and
has no effect. Like any other call, it is parsed, hashed, decided, recorded (equal records are
merged) and stored. The result includes the cost of the task itself, which is under 1 µs for each
call.
"""

import statistics
import time
from pathlib import Path

import trio
from wasmtime import wat2wasm

from akshi_mesh.node_services import NodeServices
from akshi_mesh.process import machine_clock
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import WAIT_S, local_node, temporary_directory
from sandbox.ports import AttemptCompleted, TaskRun
from testnet.processes import NodeProcess

CALLS = 1_000  # as in calls.wat; after 4,000 calls the node would slow the agent down
TASKS = 3
SOURCE = Path(__file__).parent / "calls.wat"


def measure() -> Sample:
    with temporary_directory() as path:
        (path / "calls.wasm").write_bytes(wat2wasm(SOURCE.read_text(encoding="utf-8")))
        config = f'[[agents]]\nname = "calls"\nwasm_path = "{path / "calls.wasm"}"\n'
        return Sample(trio.run(_median_us, NodeProcess.create("a", path / "a", config)))


async def _median_us(node: NodeProcess) -> float:
    async with local_node(node) as services:
        return statistics.median([await _one_call_us(services, n) for n in range(TASKS)])


async def _one_call_us(services: NodeServices, number: int) -> float:
    me = str(services.did)
    now = machine_clock.now()
    task = TaskRun(
        id=number.to_bytes(32, "big"),
        agent="calls",
        sender=me,
        originator=me,
        chain=(),
        message_json='{"messageId":"m","role":"ROLE_USER","parts":[{"text":""}]}',
        expires_ms=now.wall_ms + 60_000,
    )
    began = time.perf_counter()
    with trio.fail_after(WAIT_S):
        outcome = await services.supervisor.run_task(task)
    assert isinstance(outcome, AttemptCompleted), outcome
    return (time.perf_counter() - began) / CALLS * 1e6


PROMISE = Promise("host_call_us", "µs", must=NO_GOAL, stretch=NO_GOAL, measure=measure)
