"""Measure the round-trip time of one host call.

The guest (calls.wat) calls `task.is-cancelled` 1,000 times in one task. That call has no side
effect, but is parsed, hashed, checked, audited (with identical records coalesced) and stored like
any other. The task's own overhead is included, and is under 1 µs per call.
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

CALLS = 1_000  # Must match calls.wat. The node would throttle the agent after 4,000 calls.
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
