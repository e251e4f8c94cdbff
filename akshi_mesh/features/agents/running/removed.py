"""End the tasks of the agents that were removed while the node was stopped.

This happens before the node accepts or starts a task. So every unfinished task under such a name
belongs to the removed agent, even if a new agent has taken the name since.
"""

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.packages.records import AgentRecords
from sync.tasks.events import AgentRemoved


def attach(node: NodeContext) -> None:
    records = AgentRecords(node.database, node.home)

    async def run(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        if removed := records.removed():
            with node.mesh.transaction():
                for agent, had_cleanups in removed.items():
                    event = AgentRemoved(agent, "the agent was removed", had_cleanups)
                    node.mesh.handle_task_event(event)
                records.forget_removed()
        task_status.started()

    node.runs.append(run)
