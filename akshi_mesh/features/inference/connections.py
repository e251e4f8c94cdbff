"""Keep connections to model providers open between prompts, which saves a TLS handshake each."""

from typing import NoReturn

import trio

from akshi_mesh.features.inference.routes import RouteSpec
from akshi_mesh.http.client import KEPT_S, HttpClient
from sandbox.pacing.ticks import wait_tick


class ProviderConnections:
    """One connection pool per route. Connections are only pooled while `run` is running.

    Agents share a route's pool, because the provider sees the same API key for all of them anyway.
    """

    def __init__(self) -> None:
        self._clients: dict[str, HttpClient] = {}  # by route name
        self._is_running = False

    def client_for(self, route: RouteSpec) -> HttpClient:
        """Return the HTTP client for `route`. The caller need not close it."""
        if route.name not in self._clients:
            self._clients[route.name] = HttpClient()
        client = self._clients[route.name]
        client.idle_max = route.concurrency if self._is_running else 0
        return client

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Close expired connections until cancelled, and then close the rest."""
        self._is_running = True
        task_status.started()
        try:
            while True:
                await wait_tick(KEPT_S)
                for client in self._clients.values():
                    client.close_idle(KEPT_S)
        finally:
            self._is_running = False
            for client in self._clients.values():
                client.idle_max = 0
                client.close()
