"""Start and stop the dashboard of a running node, and pair browsers with it."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, NoReturn, Protocol

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, Unavailable
from akshi_mesh.api.server import Api
from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.stopped_node import StoppedNode
from akshi_mesh.features.dashboard.config import PUBLIC_URL, DashboardConfig, parse_public_url
from akshi_mesh.features.dashboard.operations import DashboardLink
from akshi_mesh.features.dashboard.pairings import BROWSERS, Pairings
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.process.config_change import config_file, set_in_node
from sandbox.pacing.signal import Signal

TABLES = (BROWSERS,)
log = structlog.get_logger()


class Served(Protocol):
    """A running dashboard server."""

    port: int

    def link(self) -> DashboardLink:
        """Return a new login link."""

    def pairing_link(self, name: str | None, *, is_limited: bool) -> DashboardLink:
        """Return a new link that pairs a browser."""


class DashboardService:
    """Run the dashboard server, either from node startup or from the first call to `open`.

    Args:
        starts: Whether the dashboard starts with the node.
        serve: Runs the server until cancelled. Passes a `Served` to `task_status` once it has
            started.
        keep: Saves settings to [dashboard] and reloads the node's configuration.
    """

    def __init__(
        self,
        config: DashboardConfig,
        *,
        starts: bool,
        serve: Callable[..., Any],
        pairings: Pairings,
        keep: Callable[[Mapping[str, object]], Awaitable[None]] | None = None,
    ) -> None:
        self.pairings = pairings
        self._config = self._served_config = config
        self._starts = starts
        self._serve = serve
        self._keep = keep
        self._lock = trio.Lock()
        self._served: Served | None = None
        self._scope = trio.CancelScope()
        self._has_ended = trio.Event()
        self._is_changed = Signal()
        self._error = ""

    async def run(
        self, api: Api, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Start and stop the server as the configuration changes, until cancelled."""
        self._api = api
        async with trio.open_nursery() as self._nursery:
            await self._follow()
            task_status.started()
            while True:
                await self._is_changed.wait()
                self._is_changed.clear()
                await self._follow()
        raise AssertionError("unreachable: the service runs until it is cancelled")

    def change(self, config: DashboardConfig, *, starts: bool) -> None:
        """Apply a new configuration. A change logs out all browsers except the paired ones."""
        if (config, starts) != (self._config, self._starts):
            self._config = config
            self._starts = starts
            self._is_changed.notify()

    def configured_port(self) -> int | None:
        return self._config.port

    def uses_host(self, host: str) -> bool:
        return self._config.uses(host)

    def url(self) -> str:
        """Return the URL that paired browsers use, or an empty string if there is none."""
        url = self._config.lasting_url(self._served.port if self._served else self._config.port)
        return "" if url is None else url.origin

    def warnings(self) -> list[str]:
        return [f"could not start the dashboard: {self._error}"] if self._error else []

    async def open(self) -> DashboardLink:
        """Start the dashboard if necessary, and return a login link."""
        async with self._lock:
            return (await self._start()).link()

    async def pair(
        self, name: str | None, *, is_limited: bool, public_url: str | None
    ) -> DashboardLink:
        """Return a link that pairs a browser, first saving `public_url` if it is given.

        Raises:
            BadRequest: The name or URL is malformed.
            Denied: The name is in use, or the dashboard would be unreachable after a restart.
        """
        self.pairings.free_name(name)
        if not self._config.enabled:
            why = "could not pair a browser: the dashboard does not start with the node"
            raise Denied(why, hint="remove `enabled = false` from [dashboard] in runtime.toml")
        if public_url is not None:
            try:
                url = parse_public_url(public_url.strip())
            except ValueError as malformed:
                raise BadRequest(f"expected {PUBLIC_URL}: {malformed}") from malformed
            assert self._keep is not None, "the node runs"
            await self._keep({"public_url": url.origin, "host": None})
        if not self.url():
            why = "could not pair a browser: the dashboard is only reachable from this machine"
            raise Denied(
                why,
                hint=(
                    "pass the URL of a reverse proxy: akshi-node dashboard pair --url https://NAME"
                ),
            )
        async with self._lock:
            return (await self._start()).pairing_link(name, is_limited=is_limited)

    async def close(self) -> str:
        """Stop the dashboard and log out all browsers, including paired ones."""
        async with self._lock:
            was_served = self._served is not None
            await self._stop()
            names = [browser.name for browser in self.pairings.listed()]
            self.pairings.remove(*names)
        if not was_served and not names:
            return "the dashboard was not open"
        removed = f"; no longer paired: {', '.join(names)}" if names else ""
        return f"the dashboard is closed, and all browsers are logged out{removed}"

    async def _follow(self) -> None:
        async with self._lock:
            self._error = ""
            if not self._starts:
                await self._stop()
                return
            try:
                await self._start()
            except Unavailable as failure:  # the node can keep running without its dashboard
                self._error = str(failure)
                log.warning("dashboard.failed", why=self._error)

    async def _start(self) -> Served:
        if self._served_config != self._config:
            await self._stop()
        if self._served is None:
            self._served_config = self._config
            self._served = await self._nursery.start(self._run)
            self._error = ""
        return self._served

    async def _stop(self) -> None:
        if self._served is not None:
            self._served = None
            self._scope.cancel()
            with trio.CancelScope(shield=True):
                await self._has_ended.wait()  # wait until the port is released

    async def _run(self, *, task_status: trio.TaskStatus[Served]) -> None:
        has_ended = self._has_ended = trio.Event()
        try:
            with trio.CancelScope() as self._scope:
                await self._serve(self._served_config, self._api, task_status=task_status)
        finally:
            has_ended.set()


def build(
    node: NodeContext, load_gateway: Callable[[], Callable[..., Awaitable[None]]]
) -> DashboardService:
    """Build the service. `load_gateway` imports the server, which is a layer above."""
    pairings = Pairings(node.database, node.audit, urgent=node.reserve.urgent)

    async def serve(
        config: DashboardConfig, api: Api, *, task_status: trio.TaskStatus[Served]
    ) -> None:
        # Importing the pages takes 60 ms, so do it on first use and off the event loop.
        serve_dashboard = await trio.to_thread.run_sync(load_gateway)
        await serve_dashboard(
            config, api, cleaned=node.cleaned, pairings=pairings, task_status=task_status
        )

    def starts(config: Config) -> bool:
        return DashboardConfig in config.sections and config.section(DashboardConfig).enabled

    reload = partial(node.call, node_operations.reload)
    service = DashboardService(
        node.config.section(DashboardConfig),
        starts=starts(node.config),
        serve=serve,
        pairings=pairings,
        keep=partial(set_in_node, config_file(node.config, node.home), reload, "dashboard"),
    )
    node.follow(lambda new: service.change(new.section(DashboardConfig), starts=starts(new)))
    node.dashboard = service
    node.warnings.append(service.warnings)
    node.gateways.append(service.run)
    return service


def build_offline(node: StoppedNode) -> DashboardService:
    """Create the dashboard service for a stopped node. It can only list and unpair browsers."""
    pairings = Pairings(node.database, node.audit)
    return DashboardService(
        DashboardConfig(), starts=False, serve=trio.sleep_forever, pairings=pairings
    )
