"""Start and stop the dashboard of a running node."""

from collections.abc import Callable
from importlib import import_module
from typing import Any, NoReturn, Protocol

import structlog
import trio

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.api.server import Api
from akshi_mesh.features.dashboard.config import DashboardConfig
from akshi_mesh.features.dashboard.operations import DashboardLink
from akshi_mesh.node_context import NodeContext

TABLES = ()
GATEWAY = "akshi_mesh.gateways.dashboard.server"
log = structlog.get_logger()


class Served(Protocol):
    """The dashboard while it is served."""

    def link(self) -> DashboardLink:
        """Return a new login link."""
        ...


class DashboardService:
    """Serves the dashboard from the first call of `open`, or from the start of the node.

    Args:
        config: where the pages are served.
        starts: True if the dashboard starts with the node.
        serve: serves it until cancelled, and reports a `Served`. It loads the pages, so it is
            called only if somebody wants them.
    """

    def __init__(self, config: DashboardConfig, *, starts: bool, serve: Callable[..., Any]) -> None:
        self._config = config
        self._starts = starts
        self._serve = serve
        self._lock = trio.Lock()
        self._served: Served | None = None
        self._scope = trio.CancelScope()

    async def run(
        self, api: Api, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Serve the pages of `api` whenever they are wanted, until cancelled."""
        self._api = api
        async with trio.open_nursery() as self._nursery:
            if self._starts:
                try:
                    await self._start()
                except Unavailable as failure:  # the node has more to do than to show itself
                    log.warning("dashboard.failed", why=str(failure))
            task_status.started()
            await trio.sleep_forever()
        raise AssertionError("unreachable: it runs until it is cancelled")

    async def open(self) -> DashboardLink:
        """Return a login link, and serve the dashboard if it is not served yet."""
        async with self._lock:
            return (await self._start()).link()

    async def close(self) -> str:
        """Stop serving the dashboard; this logs all browsers out."""
        async with self._lock:
            if self._served is None:
                return "the dashboard was not open"
            self._scope.cancel()
            self._served = None
            return "the dashboard is closed, and all browsers are logged out"

    async def _start(self) -> Served:
        if self._served is None:
            self._served = await self._nursery.start(self._run)
        return self._served

    async def _run(self, *, task_status: trio.TaskStatus[Served]) -> None:
        with trio.CancelScope() as self._scope:
            await self._serve(self._config, self._api, task_status=task_status)


def build(node: NodeContext) -> DashboardService:
    """Construct the service of a running node."""

    async def serve(
        config: DashboardConfig, api: Api, *, task_status: trio.TaskStatus[Served]
    ) -> None:
        # Import the pages only when somebody opens them: it takes 60 ms.
        server = await trio.to_thread.run_sync(import_module, GATEWAY)
        await server.serve_dashboard(config, api, cleaned=node.cleaned, task_status=task_status)

    config = node.config.section(DashboardConfig)
    starts = DashboardConfig in node.config.sections and config.enabled
    service = DashboardService(config, starts=starts, serve=serve)
    node.gateways.append(service.run)
    return service
