"""Open the dashboard of a running node, and close it."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.dashboard.service import DashboardService


@dataclass(frozen=True, slots=True)
class DashboardLink:
    """A link that logs one browser in. It works once, for `seconds`.

    `port` is where the pages are served. It differs from `wanted_port` if that was taken.
    """

    url: str
    seconds: int
    port: int
    wanted_port: int
    is_local: bool


operations = Operations("dashboard")


@operations.changes()
async def open_(dashboard: "DashboardService") -> DashboardLink:
    """Serve the dashboard if it is not served yet, and return a login link."""
    return await dashboard.open()


@operations.changes(urgent=True)
async def close(dashboard: "DashboardService") -> Done:
    """Log all browsers out, and stop serving the dashboard.

    Example: akshi-node dashboard close
    """
    return {"note": await dashboard.close()}
