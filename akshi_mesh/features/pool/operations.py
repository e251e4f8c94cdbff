"""Drain this node from its pools, and resume. The commands are under `fleet`."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Option

if TYPE_CHECKING:
    from akshi_mesh.features.pool.service import PoolService

DRAIN_S_MAX: Final = 3_600.0  # the longest wait for the remaining tasks


@dataclass(frozen=True, slots=True)
class DrainState:
    """The work that remains on a draining node.

    Attributes:
        tasks: unfinished tasks, including queued ones.
        results: results that the tasks' senders have not acknowledged.
    """

    is_draining: bool
    tasks: int
    results: int


operations = Operations("pool")


@operations.changes(timeout_s=2 * DRAIN_S_MAX, urgent=True)
async def drain(
    pools: PoolService,
    *,
    wait: Annotated[
        bool, Option("--wait/--no-wait", help="Wait up to an hour for current tasks to finish.")
    ] = True,
) -> DrainState:
    """Stop accepting pool tasks, and finish current ones.

    The node stays drained after a restart.

    Example: akshi-node fleet drain
    """
    return await pools.drain(wait_s=DRAIN_S_MAX if wait else 0.0)


@operations.changes()
async def resume(pools: PoolService) -> DrainState:
    """Accept pool tasks again after `fleet drain`.

    Example: akshi-node fleet resume
    """
    return pools.resume()
