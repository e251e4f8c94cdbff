"""Keep a consumer from acting on an entry that was erased after its task had read it."""

from typing import Final

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.schedule.config import agent_of
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import now
from sync.journal.consumers import Consumer

WHY: Final = "an entry of its batch was erased or removed"


def note_erasure(node: NodeContext, journal: str) -> None:
    """Call this in the transaction that erases entries, so that no approval can come between."""
    for consumer in node.mesh.journals.consumers.all():
        if consumer.journal == journal:
            task_id = _cancel_if_outdated(node, consumer)
            node.approvals.purge(agent_of(consumer.schedule), task_id, WHY)


async def catch_up(
    node: NodeContext, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Cancel the tasks that release 0.9 left waiting with an erased entry."""
    consumers = node.mesh.journals.consumers
    for consumer in filter(consumers.has_lost_entries, consumers.all()):
        with contained("conversation.kept"), node.mesh.transaction():
            note_erasure(node, consumer.journal)
    task_status.started()
    await trio.sleep_forever()


def _cancel_if_outdated(node: NodeContext, consumer: Consumer) -> bytes | None:
    if consumer.task is None or not node.mesh.journals.consumers.has_lost_entries(consumer):
        return None
    # A task that has not arrived yet fails when it asks for its entries.
    if task := node.tasks.received.get(consumer.task):
        node.mesh.after_commit(node.mesh.tasks.receiver.abort(task, WHY, now()))
    return consumer.task
