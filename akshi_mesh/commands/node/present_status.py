"""Fetch the node's status for a command that shows the state of its peers."""

from typing import TYPE_CHECKING

from akshi_mesh.cli.peer_rows import needs_comparison
from akshi_mesh.cli.session import Session
from akshi_mesh.features.node import operations

if TYPE_CHECKING:
    from akshi_mesh.api.shapes import NodeStatus


def present_status(session: Session) -> NodeStatus:
    """Return the status, after a comparison with the peers whose state is in doubt.

    The `status` operation itself never sends anything, because the dashboard polls it.
    """
    status = session.call(operations.status)
    if any(map(needs_comparison, status["peers"])):
        status["peers"] = session.call(operations.peers)
    return status
