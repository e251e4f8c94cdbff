"""A command's comparison shows the present state, and stays cheap when it is repeated."""

from types import SimpleNamespace

import pytest
import trio

from akshi_mesh.features.node import comparing
from akshi_mesh.features.node.comparing import PeerComparison
from tests.sync.journal.tallying import QUIET_S, erase, split_mesh


def comparison_on(mesh, node, monkeypatch):
    """Return a comparison whose requests are never answered, and the list of those requests."""
    requests = []
    monkeypatch.setattr(comparing, "now", lambda: mesh.now)
    engine = SimpleNamespace(
        journals=node.engine, transaction=node.database.transaction, after_commit=requests.extend
    )
    return PeerComparison(engine), requests


async def seconds_of(comparison):
    start_s = trio.current_time()
    await comparison.run()
    return trio.current_time() - start_s


async def test_peer_that_never_settles_delays_only_the_first_command(monkeypatch, autojump_clock):
    mesh, top, depot, _ = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    erase(mesh, top, "edit 0")
    comparison, _ = comparison_on(mesh, top, monkeypatch)
    assert 0 < await seconds_of(comparison) < 2
    assert await seconds_of(comparison) == 0


@pytest.mark.parametrize(("is_metered", "expected"), [(False, 10), (True, 1)])
async def test_polling_asks_a_metered_peer_once_a_minute(
    monkeypatch, autojump_clock, is_metered, expected
):
    mesh, top, depot, _ = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    top.engine.tallies.is_quiet = lambda _peer: is_metered
    comparison, requests = comparison_on(mesh, top, monkeypatch)
    for _ in range(10):
        top.engine.sharing.links[depot.id].progress.asked_at = None  # a second has passed
        await comparison.run()
        await trio.sleep(2)
    assert len(requests) == expected
