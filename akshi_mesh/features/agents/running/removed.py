"""End the tasks of the agents that were removed while the node was stopped.

This happens before the node accepts or starts a task, and before it starts an added agent. So every
unfinished task under such a name belongs to the removed agent, even if a new agent has the name.

An agent that is merely missing from runtime.toml at a start keeps its tasks, because the node may
have been started with the wrong file. They end when the name is purged, or given to a new agent.
"""

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.packages.records import AgentRecords
from sync.tasks.events import AgentRemoved


def end_tasks(node: NodeContext, records: AgentRecords) -> None:
    if removed := records.removed():
        with node.mesh.transaction():
            for agent, had_cleanups in removed.items():
                event = AgentRemoved(agent, "the agent was removed", had_cleanups)
                node.mesh.handle_task_event(event)
            records.forget_removed()


def attach(node: NodeContext) -> None:
    records = AgentRecords(node.database, node.home)

    async def run(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        end_tasks(node, records)
        task_status.started()

    node.runs.append(run)
