"""The load generator shared by all contestants. It reads and writes JSON lines.

{"in_flight": 16, "calls": 320, "text": "…"}  ─▶  {"seconds": 1.8, "median_s": 0.09}
"""

import asyncio
import json
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterator

TEXT = "x" * 256
IN_FLIGHT = 16
Call = Callable[[str], Awaitable[str]]


async def run_workloads(call: Call) -> None:
    """Run each workload read from stdin and print its timings. `call` sends a single task."""
    print("ready", flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        order = json.loads(line)
        left = iter(range(order["calls"]))
        took_s = list[float]()
        began_s = time.perf_counter()
        callers = (_make(call, order["text"], left, took_s) for _ in range(order["in_flight"]))
        await asyncio.gather(*callers)
        seconds = time.perf_counter() - began_s
        print(json.dumps({"seconds": seconds, "median_s": statistics.median(took_s)}), flush=True)


async def _make(call: Call, text: str, left: Iterator[int], took_s: list[float]) -> None:
    """Make sequential calls until the shared iterator `left` is exhausted, recording latencies."""
    for _ in left:
        began_s = time.perf_counter()
        answer = await call(text)
        took_s.append(time.perf_counter() - began_s)
        assert answer == text, answer[:200]
