"""Measure the node's overhead for one `http_fetch` call, compared with a bare `httpx` client.

Both fetch 1 kB from the same loopback server over a keep-alive connection. The node is timed from
the guest's request frame to the response frame, which covers parsing, the gate, two commits with
audit records, secret redaction and JSON encoding. `host_call_us` measures the guest's side. The
clients alternate so that background load affects both equally, and each reports its median.
"""

import statistics
import time
from collections.abc import Awaitable, Callable

import httpx
import trio

from akshi_mesh.node_services import NodeServices
from akshi_mesh.process.machine_clock import now
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import WAIT_S, local_node, temporary_directory
from bench.web_server import web_server
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.agents.attempt import Attempt
from sandbox.errors import Fault
from sandbox.hostcall import Call
from sandbox.ports import TaskRun
from sandbox.rules.endpoint import EndpointRule
from testnet.processes import NodeProcess

FETCHES = 100
TURNS = 8  # The node would throttle the agent after about 1,000 fetches.
WARM_UP = 20


def measure() -> Sample:
    with temporary_directory() as path, web_server() as port:
        node = NodeProcess.create("a", path / "a", "")
        return Sample(*trio.run(_both_us, node, f"http://127.0.0.1:{port}"))


async def _both_us(node: NodeProcess, origin: str) -> tuple[float, float]:
    url = f"{origin}/v1/prices"
    async with local_node(node) as services, httpx.AsyncClient(trust_env=False) as client:
        attempt = _attempt(services, origin)
        numbers = iter(range(WARM_UP + TURNS * FETCHES))

        async def bare() -> None:
            answer = await client.get(url)
            assert answer.status_code == 200
            assert answer.text

        async def ours() -> None:
            call = Call.of_guest(next(numbers), "http-fetch.fetch", (f'{{"url":"{url}"}}',))
            answer = await attempt.answer(call)
            assert not isinstance(answer, Fault), answer

        await _mean_us(bare, WARM_UP)
        await _mean_us(ours, WARM_UP)
        means = [(await _mean_us(ours), await _mean_us(bare)) for _ in range(TURNS)]
    return statistics.median(our for our, _ in means), statistics.median(b for _, b in means)


def _attempt(services: NodeServices, origin: str) -> Attempt:
    """Create the host side of a task attempt, for an agent that may fetch from `origin`."""
    spec = AgentSpec(
        "fetcher",
        "/fetcher.wasm",
        capabilities=frozenset({Capability.HTTP_FETCH}),
        endpoints=(EndpointRule.parse(f"private {origin}"),),
    )
    me = str(services.did)
    task = TaskRun(
        id=bytes(32),
        agent=spec.name,
        sender=me,
        originator=me,
        chain=(),
        message_json='{"messageId":"m","role":"ROLE_USER","parts":[{"text":""}]}',
        expires_ms=now().wall_ms + 60_000,
    )
    # Only the supervisor has access to this context, so the benchmark reads a private attribute.
    return Attempt(services.supervisor._host_context.agent_context(spec), task)


async def _mean_us(act: Callable[[], Awaitable[None]], times: int = FETCHES) -> float:
    with trio.fail_after(WAIT_S):
        began = time.perf_counter()
        for _ in range(times):
            await act()
        return (time.perf_counter() - began) / times * 1e6


PROMISE = Promise("http_fetch_us", "µs", must=NO_GOAL, stretch=NO_GOAL, measure=measure)
