"""List and remove the workspaces of conversations with coding agents."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import ApiOnly, Argument, Option

if TYPE_CHECKING:
    from akshi_mesh.features.workspace.service import WorkspaceService

SLOW_S = 600.0  # a workspace may have half a million files


@dataclass(frozen=True, slots=True)
class WorkspaceInfo:
    """A coding agent's workspace for one conversation: a git clone and a home directory.

    Attributes:
        sender: who started the conversation, as NODE, or NODE/NAME for an agent or API client.
        size_bytes: the disk usage, or None if it was not measured in time.
        limit_bytes: the disk quota, or None if the agent was removed or no longer has a workspace.
        until_ms: when the workspace will be removed, unless another task arrives.
        is_busy: whether a task is running in the workspace.
    """

    id: str
    agent: str
    sender: str
    conversation: str
    size_bytes: int | None
    limit_bytes: int | None
    used_ms: int
    until_ms: int
    is_busy: bool


operations = Operations("workspace")


@operations.reads(offline=True, timeout_s=SLOW_S)
async def list_(
    workspace: WorkspaceService,
    agent: Annotated[
        str | None, Argument("AGENT", help="List only this agent's workspaces.")
    ] = None,
    *,
    measure_s: Annotated[
        float, ApiOnly("Time limit in seconds for measuring sizes. Unmeasured sizes are None.")
    ] = SLOW_S / 2,
) -> list[WorkspaceInfo]:
    """List workspaces with their sizes and expiry times.

    Example: akshi-node workspace list
    """
    return await workspace.listed(agent, measure_s)


@operations.changes(offline=True, urgent=True, timeout_s=SLOW_S)
async def remove(
    workspace: WorkspaceService,
    which: Annotated[
        str | None, Argument("ID", help="A prefix of the workspace id, or the conversation name.")
    ] = None,
    *,
    agent: Annotated[
        str | None,
        Option(metavar="NAME", help="Without ID, remove all of this agent's workspaces."),
    ] = None,
) -> list[WorkspaceInfo]:
    """Delete a conversation's clone and home directory.

    The next message gets a new clone. Your repository and the patches in earlier answers are kept.

    Example: akshi-node workspace remove 3f0c9a1e
    """
    return await workspace.remove(which, agent)
