"""An idle node sleeps, because its polling timers are aligned."""

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
import trio.testing

from akshi_mesh.api.server import Api
from akshi_mesh.node_services import NodeServices
from akshi_mesh.process.api_socket import serve_api
from bench.local_node import add_trust, local_node, wait_linked
from testnet.processes import NodeProcess, mesh_journal

pytestmark = pytest.mark.slow("processes")

QUIET_S = 60.0
WAKE_UPS_PER_S = 2  # the target for one node; here two nodes share it, because they share a clock
CUSHION_S = 0.01  # real time for data to pass between the two nodes


@pytest.fixture
def clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(rate=1.0)


async def wake_ups(clock: trio.testing.MockClock, seconds: float) -> int:
    """Advance virtual time from timer to timer, and return the number of wakeups."""
    clock.rate = 0.0
    until, count = trio.current_time() + seconds, 0
    while True:
        await trio.testing.wait_all_tasks_blocked(CUSHION_S)
        due_s = trio.lowlevel.current_statistics().seconds_to_next_deadline
        if trio.current_time() + due_s > until:
            return count
        clock.jump(max(due_s, 0.0))
        count += 1


async def test_two_idle_linked_nodes_wake_at_most_twice_per_second(
    clock: trio.testing.MockClock, tmp_path: Path
) -> None:
    homes = [NodeProcess.create(name, tmp_path / name, mesh_journal("notes")) for name in "ab"]
    async with AsyncExitStack() as stack:
        nursery = await stack.enter_async_context(trio.open_nursery())
        a, b = [await stack.enter_async_context(local_node(home)) for home in homes]
        for node, home in zip((a, b), homes, strict=True):
            await nursery.start(serve_api, _api(node), home.home, home.config)
        await add_trust(b, str(a.did), None, allow=("journal:notes",))
        await add_trust(a, str(b.did), str(b.node.bound), allow=("journal:notes",))
        await wait_linked(a, str(b.did))
        await wake_ups(clock, QUIET_S)  # skip the startup work
        assert await wake_ups(clock, QUIET_S) <= WAKE_UPS_PER_S * QUIET_S
        nursery.cancel_scope.cancel()


def _api(node: NodeServices) -> Api:
    return Api(
        node.operations(),
        token="token",
        version="1",
        ended=lambda: None,
        damaged=lambda _: None,
        cleaned=lambda text: text,
    )
