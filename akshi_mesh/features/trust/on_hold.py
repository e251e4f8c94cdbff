"""Apply a node's hold to its links and tasks, tell the owner about it, and lift it."""

from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from akshi_mesh.storage.hold import CONFIRM, NO_LINKS, AccessKind
from identity.keys import Did
from sandbox.audit import AuditEvent
from sync.errors import store_error

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode
    from sandbox.agents.supervisor import Supervisor

log = structlog.get_logger()


def attach(node: NodeContext, supervisor: Supervisor) -> None:
    """Call this before the node's services start."""
    if node.hold.holds(AccessKind.PEERS):
        node.links.shut(NO_LINKS, hint=CONFIRM)
    if node.hold.current is not None:
        node.runs.append(partial(_resume_when_lifted, node, supervisor))


async def _resume_when_lifted(
    node: NodeContext,
    supervisor: Supervisor,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    hold = node.hold.current
    assert hold is not None, "only the API can lift it, and that starts later"
    log.warning("node.on_hold", why=hold.why, hint=CONFIRM)
    # If sending a notification needs a secret, it is only sent after the hold has ended. The
    # wording must still be true then.
    notice = (
        f"this node was put on hold, because {hold.why}; unless you have done so, run: {CONFIRM}"
    )
    node.notify.announce_problem("This node", notice)
    task_status.started()
    await node.hold.wait_for(min(hold.kinds))  # all kinds are lifted together
    node.links.open()
    for recheck in node.secrets_changed:
        recheck()
    for agent in node.agents:
        supervisor.on_room(agent)


def lift(node: NodeContext | StoppedNode) -> bool:
    """End the hold, and return whether there was one. Raises StoreError or AuditUnavailable."""
    hold = node.hold.current
    if hold is None:
        return False
    node.audit.note(AuditEvent.NODE, subject=str(Did(node.me)), code="confirmed", detail=hold.why)
    try:
        node.hold.lift()
    except OSError as failure:
        raise store_error(str(node.home.hold_path), failure) from failure
    return True
