"""The limits that all of an agent's database connections share."""

import pytest
import trio

from sandbox.agents.postgres_logins import CONNECTIONS_MAX, DIALS_PER_S, AgentPostgres


async def test_logins_beyond_the_burst_wait_even_if_they_start_together(autojump_clock):
    port = AgentPostgres(spec=None, ports=None, stopped=None)
    async with trio.open_nursery() as nursery:
        for _ in range(CONNECTIONS_MAX + 200):
            nursery.start_soon(port.wait_to_dial)
    assert trio.current_time() == pytest.approx(200 / DIALS_PER_S, abs=0.02)
