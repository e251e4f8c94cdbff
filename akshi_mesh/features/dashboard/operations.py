"""Open the dashboard of a running node, close it, and pair browsers with it."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.dashboard.service import DashboardService


@dataclass(frozen=True, slots=True)
class DashboardLink:
    """A single-use login link that expires after `seconds`.

    `port` is the dashboard's port. It differs from `wanted_port` if that port was in use.
    """

    url: str
    seconds: int
    port: int
    wanted_port: int
    is_local: bool


@dataclass(frozen=True, slots=True)
class PairedBrowser:
    """A browser that stays logged in to the dashboard at `url`.

    `is_limited` restricts the browser to chat and approvals. `used_ms`, the time of its last
    request, is accurate to ten minutes.
    """

    name: str
    is_limited: bool
    url: str
    paired_ms: int
    used_ms: int


operations = Operations("dashboard")
_START_S = 60.0  # the first link imports the pages, which can take over 10 s on a busy machine


@operations.changes(timeout_s=_START_S)
async def open_(dashboard: DashboardService) -> DashboardLink:
    """Start the dashboard if necessary, and return a login link."""
    return await dashboard.open()


@operations.changes(timeout_s=_START_S)
async def pair(
    dashboard: DashboardService,
    name: str | None = None,
    *,
    is_limited: bool = False,
    public_url: str | None = None,
) -> DashboardLink:
    """Return a link that pairs the browser that opens it.

    If `public_url` is given, it is first saved to runtime.toml as the reverse proxy's URL.
    """
    return await dashboard.pair(name, is_limited=is_limited, public_url=public_url)


@operations.reads(offline=True)
async def list_(dashboard: DashboardService) -> list[PairedBrowser]:
    """List the paired browsers.

    Example: akshi-node dashboard list
    """
    return dashboard.pairings.listed()


@operations.changes(offline=True, urgent=True)
async def remove(dashboard: DashboardService, name: Annotated[str, "Name of the browser."]) -> Done:
    """Remove a paired browser and log it out immediately.

    Example: akshi-node dashboard remove phone
    """
    dashboard.pairings.remove(name)
    return {"note": f"removed: {name} is logged out"}


@operations.changes(urgent=True)
async def close(dashboard: DashboardService) -> Done:
    """Log all browsers out, and stop serving the dashboard.

    Paired browsers are removed.

    Example: akshi-node dashboard close
    """
    return {"note": await dashboard.close()}
