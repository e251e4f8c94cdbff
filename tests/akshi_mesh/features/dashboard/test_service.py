"""The dashboard is served from the first wish on, or from the start of the node."""

from typing import Any, cast

import pytest
import trio

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.server import Api
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.dashboard.service import DashboardService

API = cast("Api", None)


class _Pages:
    """Counts how often the pages are served, and how often that ends."""

    def __init__(self, *failures: Exception) -> None:
        self.begun = self.ended = self.links = 0
        self._failures = list(failures)

    async def serve(self, config: object, api: object, *, task_status: Any) -> None:
        if self._failures:
            raise self._failures.pop()
        self.begun += 1
        task_status.started(self)
        try:
            await trio.sleep_forever()
        finally:
            self.ended += 1

    def link(self) -> int:
        self.links += 1
        return self.links


async def test_a_node_that_nobody_looks_at_serves_nothing(nursery: trio.Nursery) -> None:
    pages = _Pages()
    dashboard = DashboardService(DashboardConfig(), starts=False, serve=pages.serve)
    await nursery.start(dashboard.run, API)
    assert pages.begun == 0
    assert [await dashboard.open() for _ in range(2)] == [1, 2]
    assert pages.begun == 1


async def test_dashboard_starts_with_the_node_if_configured(nursery: trio.Nursery) -> None:
    pages = _Pages()
    dashboard = DashboardService(DashboardConfig(), starts=True, serve=pages.serve)
    await nursery.start(dashboard.run, API)
    assert pages.begun == 1


async def test_dashboard_can_be_closed_and_opened_again(nursery: trio.Nursery) -> None:
    pages = _Pages()
    dashboard = DashboardService(DashboardConfig(), starts=False, serve=pages.serve)
    await nursery.start(dashboard.run, API)
    assert "not open" in await dashboard.close()
    await dashboard.open()
    assert "closed" in await dashboard.close()
    await dashboard.open()
    assert (pages.begun, pages.ended) == (2, 1)


async def test_a_taken_port_does_not_end_the_node(nursery: trio.Nursery) -> None:
    """Neither when somebody asks for the dashboard, nor at the start of the node."""
    pages = _Pages(Unavailable("no port"), Unavailable("no port"))
    dashboard = DashboardService(DashboardConfig(), starts=True, serve=pages.serve)
    await nursery.start(dashboard.run, API)
    with pytest.raises(Unavailable, match="no port"):
        await dashboard.open()
    assert await dashboard.open() == 1
