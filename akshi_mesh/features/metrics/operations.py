"""Ask a node for its metrics."""

from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.metrics.service import MetricsService

operations = Operations("metrics")


@operations.reads(for_clients=True)
async def read(metrics: MetricsService) -> str:
    """Return this node's metrics in the Prometheus text format."""
    return metrics.text()
