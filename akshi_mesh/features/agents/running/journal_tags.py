"""Warn an agent's author who passes a journal's name where `journal.append` takes a tag.

The mistake is easy to make, because the client's `append` takes the journal first.
"""

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.running.agent_log import AgentLog
from sync.journal.tables.schema import JOURNAL_ID


def warn_of_journal_as_tag(
    node: NodeContext, log: AgentLog, agent: str, task_id: bytes, tag: str
) -> None:
    """Check the `tag` of an entry that `agent` has appended to its own journal."""
    spec = node.agents.get(agent)
    if spec is None or spec.builtin or tag == agent:
        return
    is_configured = any(journal.name == tag for journal in node.config.journals)
    is_granted = f"journal:{tag}" in spec.journal_caps
    if is_configured or is_granted or node.database.value(f"SELECT {JOURNAL_ID}", (tag,)):
        text = (
            f'journal.append wrote to the journal "{agent}", with the tag "{tag}"; to write to '
            f'the journal "{tag}", use journal.open("{tag}").append(TAG, TEXT)'
        )
        log.warn_once(agent, task_id, text)
