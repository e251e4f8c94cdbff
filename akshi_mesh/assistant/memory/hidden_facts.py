"""Tell the owner how many facts an assistant stops seeing once it has an `edition`.

An agent's `edition` in runtime.toml, such as "0.7", opts it in to the behavior of that release.
Without an edition, private facts are in every prompt, so a single private fact makes all later
facts private too. An edition leaves private facts out of prompts. The assistant then seems to
forget many facts that the owner never chose to make private.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from sandbox.agent_spec import AgentSpec
from sandbox.errors import PortRefused
from sandbox.ports import TaskRun
from sync.errors import StoreError

if TYPE_CHECKING:
    from akshi_mesh.assistant.memory.owner import OwnerMemory
    from akshi_mesh.assistant.memory.port import AssistantStore
    from akshi_mesh.config.model import Config
    from akshi_mesh.context.node_context import NodeContext

# An agent has a row of this kind in `agent_records` once its owner's chat needs no more notice.
_NOTIFIED: Final = "hidden-facts"


@dataclass(eq=False, repr=False)
class HiddenFactsNotice:
    """Reports private facts at the reload that hides them, and in the owner's next chat."""

    node: "NodeContext"
    store: "AssistantStore"
    owner: "OwnerMemory"

    def after_reload(self, before: "Config", after: "Config") -> Iterator[str]:
        """Yield a note for each agent whose private facts have just left its prompts."""
        database = self.node.database
        were_hidden = {spec.name for spec in before.agents if _hides_facts(spec)}
        for spec in after.agents:
            if not _hides_facts(spec) or spec.name in were_hidden:
                continue
            sql = "SELECT count(*) FROM memory_facts WHERE agent = ? AND is_private"
            if count := database.value(sql, (spec.name,)):
                # Deleting the row makes the next chat repeat the notice. If that fails, the reload
                # has still succeeded, and the owner still gets the note below.
                with suppress(StoreError), database.transaction():
                    sql = "DELETE FROM agent_records WHERE agent = ? AND kind = ?"
                    database.execute(sql, (spec.name, _NOTIFIED))
                yield _notice(spec.name, count)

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


def _hides_facts(spec: AgentSpec) -> bool:
    return spec.behaviors.memory and spec.behaviors.hides_private_facts


def _notice(agent: str, count: int) -> str:
    facts = "1 private fact, which is" if count == 1 else f"{count} private facts, which are"
    return (
        f"{agent} has {facts} left out of its prompts. To choose what it always knows, "
        "on its device, run: akshi-node memory review"
    )
