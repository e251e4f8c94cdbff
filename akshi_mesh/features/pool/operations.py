"""Take this node out of its pools, and put it back. Their commands are in the group `fleet`."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import Option

if TYPE_CHECKING:
    from akshi_mesh.features.pool.service import PoolService

DRAIN_S_MAX: Final = 3_600.0  # of one wait for the last task


@dataclass(frozen=True, slots=True)
class DrainState:
    """The work that is left on this node.

    Attributes:
        tasks: those that its agents have not ended, with the ones that wait.
        results: those that their senders have not acknowledged.
    """

    is_draining: bool
    tasks: int
    results: int


operations = Operations("pool")


@operations.changes(timeout_s=2 * DRAIN_S_MAX, urgent=True)
async def drain(
    pools: "PoolService",
    *,
    wait: Annotated[
        bool, Option("--wait/--no-wait", help="Wait up to an hour until its tasks have ended.")
    ] = True,
) -> DrainState:
    """Take no new tasks of pools, and finish the others.

    This holds after a restart, too.

    Example: akshi-node fleet drain
    """
    return await pools.drain(wait_s=DRAIN_S_MAX if wait else 0.0)


@operations.changes()
async def resume(pools: "PoolService") -> DrainState:
    """Take the tasks of pools again, after `fleet drain`.

    Example: akshi-node fleet resume
    """
    return pools.resume()
