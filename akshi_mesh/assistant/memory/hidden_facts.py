"""Tell the owner of an upgraded assistant how many facts have left its prompts.

An assistant of an earlier release could have its private facts in every prompt, so a single private
fact made all later facts private too. Prompts now have only the ordinary facts. Such an assistant
then seems to forget many facts that the owner never chose to make private.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from sandbox.errors import PortRefused
from sandbox.ports import TaskRun
from sync.errors import StoreError

if TYPE_CHECKING:
    from akshi_mesh.assistant.memory.owner import OwnerMemory
    from akshi_mesh.assistant.memory.port import AssistantStore
    from akshi_mesh.context.node_context import NodeContext

# An agent has a row of this kind in `agent_records` once its owner's chat needs no more notice.
_NOTIFIED: Final = "hidden-facts"


@dataclass(eq=False, repr=False)
class HiddenFactsNotice:
    """Reports private facts in the owner's first chat without them."""

    node: NodeContext
    store: AssistantStore
    owner: OwnerMemory

    def before_prompt(self, task: TaskRun) -> None:
        """Tell the owner in the first chat whose prompt has only the ordinary facts.

        A new assistant has no facts in its first chat, so its owner never gets the notice.
        """
        database = self.node.database
        key = (task.agent, _NOTIFIED)
        if database.value("SELECT 1 FROM agent_records WHERE agent = ? AND kind = ?", key):
            return
        if not self.owner.is_direct(task):
            return
        # A failed notice must not fail the task. Without the row, the next chat tries again.
        with suppress(PortRefused, StoreError):
            if count := len(self.store.facts(task, is_private=True)):
                self.node.task.confirm(task, _notice(task.agent, count), "")  # nothing to quote
            with database.transaction():
                sql = "INSERT INTO agent_records (agent, kind, json) VALUES (?, ?, 'true')"
                database.execute(sql, key)


def _notice(agent: str, count: int) -> str:
    facts = "1 private fact, which is" if count == 1 else f"{count} private facts, which are"
    return (
        f"{agent} has {facts} left out of its prompts. To choose what it always knows, "
        "on its device, run: akshi-node memory review"
    )
