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
    """The clone and the home of one conversation.

    Attributes:
        sender: the name of the node that has the conversation, with its agent or program.
        size_bytes: on disk; None if it was not measured, or not within `measure_s`.
        limit_bytes: None if its agent was removed.
        until_ms: when it is removed, unless another task comes.
        is_busy: a task works in it.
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
    workspace: "WorkspaceService",
    agent: Annotated[str | None, Argument("AGENT", help="Only those of this agent.")] = None,
    *,
    measure_s: Annotated[
        float, ApiOnly("Seconds for measuring; a size that takes longer is None.")
    ] = SLOW_S / 2,
) -> list[WorkspaceInfo]:
    """List the workspaces, with their sizes and their ends.

    Example: akshi-node workspace list
    """
    return await workspace.listed(agent, measure_s)


@operations.changes(offline=True, urgent=True, timeout_s=SLOW_S)
async def remove(
    workspace: "WorkspaceService",
    which: Annotated[
        str | None, Argument("ID", help="Its first digits, or the name of its conversation.")
    ] = None,
    *,
    agent: Annotated[
        str | None, Option(metavar="NAME", help="Without ID: all workspaces of this agent.")
    ] = None,
) -> list[WorkspaceInfo]:
    """Delete the clone and the home of a conversation.

    Its next message gets a new clone. Your repository, and the patches in answers, stay.

    Example: akshi-node workspace remove 3f0c9a1e
    """
    return await workspace.remove(which, agent)
