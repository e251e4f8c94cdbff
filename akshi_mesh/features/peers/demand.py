"""Connect on demand to peers without a permanent link, such as fleet members, for tasks."""

from typing import Final, NoReturn

import trio

from akshi_mesh.context.node_context import NodeContext
from sandbox.pacing.ticks import wait_tick

# Reconnect periodically: the receiver of an open task may have lost it in a restore, or may be
# unable to dial this node.
VISIT_S: Final = 900.0


def link_for_tasks(node: NodeContext) -> None:
    """Connect to peers for which task messages are queued, including from before a restart."""
    links = node.links
    outbox = node.tasks.outbox

    async def visit(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> NoReturn:
        task_status.started()
        for wanted in node.config.mesh.peers:  # includes those from `run --peer`
            links.need(wanted.peer.public_key)
        while True:
            for peer in outbox.peers():
                links.need(peer)
            await wait_tick(VISIT_S)

    node.mesh.tasks.listen_to_outbox(links.need)
    links.demand.reasons.append(outbox.has_waiting)
    node.runs.append(visit)
