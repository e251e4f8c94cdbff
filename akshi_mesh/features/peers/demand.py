"""Dial a peer whose link nobody keeps, such as a member of a fleet, when a task has work for it."""

from typing import Final, NoReturn

import trio

from akshi_mesh.context.node_context import NodeContext
from sandbox.pacing.ticks import wait_tick

# The receiver of an open task may have lost it with a backup, or may know no way back.
VISIT_S: Final = 900.0


def link_for_tasks(node: NodeContext) -> None:
    """Let envelopes of tasks cause a dial, also those that an earlier run has stored."""
    links = node.links
    outbox = node.tasks.outbox

    async def visit(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> NoReturn:
        task_status.started()
        for wanted in node.config.mesh.peers:  # as `run --peer` names them
            links.need(wanted.peer.public_key)
        while True:
            for peer in outbox.peers():
                links.need(peer)
            await wait_tick(VISIT_S)

    node.mesh.tasks.listen_to_outbox(links.need)
    links.demand.reasons.append(outbox.has_waiting)
    node.runs.append(visit)
