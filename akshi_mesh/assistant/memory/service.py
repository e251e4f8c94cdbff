"""The tables of assistants' memory, and the owner's access to the stored facts."""
# ruff: noqa: S608 - only constants are interpolated into SQL

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.shapes import AddOutcome
from akshi_mesh.assistant.memory.copies import RecordedCopies
from akshi_mesh.assistant.parts import notes_of
from akshi_mesh.assistant.turn_changes import TurnLog
from akshi_mesh.context.hooks import DeviceChange, RemovedDevice
from akshi_mesh.features.memory.operations import CopiedFact, FactKeeper, StoredFact
from identity.keys import Did
from sandbox.assistant.ports import own_ports
from sandbox.formats.plain_text import truncate
from sync.storage.database import Database
from sync.tasks.fragments import (
    AFTER_CONVERSATION_DELETED,
    AFTER_MESSAGE_DELETED,
    AFTER_RECEIVED_TASK_ENDED,
    DELETED_CONVERSATION_KEY,
    DELETED_MESSAGE_KEY,
    DELETED_MESSAGE_TASK,
    ENDED_TASK,
)

if TYPE_CHECKING:
    from akshi_mesh.assistant.memory.adding import FactAdder
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.context.stopped_node import StoppedNode

FACT_CHARS_SHOWN: Final = 100  # one line of a removal's report
TABLES: Final = (
    # A purge on release 0.7 kept the agent's conversations, and only hid them from `recall`.
    """
CREATE TABLE IF NOT EXISTS recall_purges (
    agent TEXT PRIMARY KEY, until_ms INTEGER NOT NULL
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS memory_facts (
    id INTEGER PRIMARY KEY,
    agent TEXT NOT NULL,
    principal TEXT NOT NULL, -- the sender; see `principal_of`
    text TEXT NOT NULL,
    at_ms INTEGER NOT NULL,
    is_private INTEGER NOT NULL,
    causes TEXT NOT NULL DEFAULT '[]', -- JSON; see `MemoryScope`
    UNIQUE (agent, principal, text)
) STRICT
""",
    """
CREATE TABLE IF NOT EXISTS tool_history (
    number INTEGER PRIMARY KEY,
    task_id BLOB NOT NULL UNIQUE,
    conversation BLOB NOT NULL, -- conversations.key
    agent TEXT NOT NULL,
    messages TEXT NOT NULL      -- opaque to the node
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS tool_history_of ON tool_history (agent, number)",
    "CREATE INDEX IF NOT EXISTS tool_history_in ON tool_history (conversation)",
    f"""
CREATE TRIGGER IF NOT EXISTS tool_history_purged {AFTER_MESSAGE_DELETED}
BEGIN DELETE FROM tool_history WHERE task_id = {DELETED_MESSAGE_TASK} \
AND conversation = {DELETED_MESSAGE_KEY}; END
""",
    """
CREATE TABLE IF NOT EXISTS conversation_notes (
    number INTEGER PRIMARY KEY,
    task_id BLOB NOT NULL UNIQUE,
    conversation BLOB NOT NULL, -- conversations.key
    agent TEXT NOT NULL,
    text TEXT NOT NULL          -- opaque to the node
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS conversation_notes_in ON conversation_notes (conversation)",
    "CREATE INDEX IF NOT EXISTS conversation_notes_of ON conversation_notes (agent, number)",
    f"""
CREATE TRIGGER IF NOT EXISTS conversation_notes_purged {AFTER_MESSAGE_DELETED}
BEGIN DELETE FROM conversation_notes WHERE task_id = {DELETED_MESSAGE_TASK} \
AND conversation = {DELETED_MESSAGE_KEY}; END
""",
    """
CREATE TABLE IF NOT EXISTS own_words (
    number INTEGER PRIMARY KEY,
    task_id BLOB NOT NULL UNIQUE,
    conversation BLOB NOT NULL, -- conversations.key
    at_ms INTEGER NOT NULL,
    typed TEXT NOT NULL,
    spoken TEXT NOT NULL,
    facts TEXT NOT NULL         -- JSON: digests; see `OfferPort.tie_to_fact`
) STRICT
""",
    "CREATE INDEX IF NOT EXISTS own_words_in ON own_words (conversation)",
    f"""
CREATE TRIGGER IF NOT EXISTS own_words_purged {AFTER_CONVERSATION_DELETED}
BEGIN DELETE FROM own_words WHERE conversation = {DELETED_CONVERSATION_KEY}; END
""",
    """
CREATE TABLE IF NOT EXISTS task_offers (
    task_id BLOB NOT NULL,
    purpose TEXT NOT NULL,
    call INTEGER NOT NULL, -- the host call that sends the clean prompt
    offers TEXT,           -- JSON: [text, is_private, the call that used it]; NULL until the reply
    PRIMARY KEY (task_id, purpose)
) STRICT, WITHOUT ROWID
""",
    f"""
CREATE TRIGGER IF NOT EXISTS task_offers_ended {AFTER_RECEIVED_TASK_ENDED} \
BEGIN DELETE FROM task_offers WHERE task_id = {ENDED_TASK}; END
""",
)


@dataclass(eq=False, repr=False)
class MemoryService:
    """Lists, marks and deletes the facts that assistants remember.

    `agents` returns the names of the configured agents. `on_purge` deletes the index of
    conversations, which a running node updates automatically.
    """

    database: Database
    name_of: Callable[[bytes], str]
    agents: Callable[[], Collection[str]]
    on_purge: Callable[[], None] = lambda: None
    adder: FactAdder | None = None

    def __post_init__(self) -> None:
        self.copies = RecordedCopies(self.database)

    def facts(self, agent: str | None) -> list[StoredFact]:
        """Return the facts of `agent`, or of all agents. Raises NotFound for an unknown agent."""
        sql = (
            "SELECT id, agent, principal, text, at_ms, is_private FROM memory_facts"
            " WHERE ?1 IS NULL OR agent = ?1 ORDER BY id"
        )
        # Creating the table here would migrate a database that an older release may still use.
        has_table = self.database.has_table("memory_facts")
        rows = self.database.rows(sql, (agent,)) if has_table else []
        if not rows and agent is not None and agent not in self.agents():
            raise NotFound(f"no agent {agent[:64]!r} on this node", hint="akshi-node agents list")
        senders = {principal: self._sender(principal) for principal in {row[2] for row in rows}}
        return [
            StoredFact(fact_id, name, senders[principal], text, at_ms, bool(is_private))
            for fact_id, name, principal, text, at_ms, is_private in rows
        ]

    async def remove(self, fact_id: int) -> StoredFact:
        """Delete a fact, and return it. Raises NotFound."""
        fact = self._fact(fact_id)
        with self.database.transaction():
            self.database.execute("DELETE FROM memory_facts WHERE id = ?", (fact_id,))
            self.copies.fact_erased(fact.agent)
        await self.copies.erase()
        return fact

    def mark(self, fact_id: int, *, is_private: bool) -> StoredFact:
        """Change a fact's kind, and return the fact. Raises NotFound."""
        fact = self._fact(fact_id)
        with self.database.transaction():
            sql = "UPDATE memory_facts SET is_private = ? WHERE id = ?"
            self.database.execute(sql, (is_private, fact_id))
        return replace(fact, is_private=is_private)

    async def clear(self, agent: str) -> list[StoredFact]:
        """Delete all the facts that `agent` remembers, and return them.

        If the agent is no longer configured, also delete its stored tool calls and notes.

        Raises:
            NotFound: the agent is unknown and has no facts.
        """
        for table in ("tool_history", "conversation_notes", "note_changes", "turn_changes"):
            if agent not in self.agents() and self.database.has_table(table):
                with self.database.transaction():
                    sql = f"DELETE FROM {table} WHERE agent = ?"
                    self.database.execute(sql, (agent,))
        if agent not in self.agents():
            self.on_purge()
        facts = self.facts(agent)
        if not facts:
            return []
        with self.database.transaction():
            self.database.execute("DELETE FROM memory_facts WHERE agent = ?", (agent,))
            self.copies.fact_erased(agent)
        await self.copies.erase()
        return facts

    def add_copied(
        self, agent: str, device: bytes, fact: CopiedFact, *, is_preview: bool
    ) -> AddOutcome:
        assert self.adder is not None, "the node is running"
        return self.adder.add(agent, device, fact, is_preview=is_preview)

    def _fact(self, fact_id: int) -> StoredFact:
        fact = next((fact for fact in self.facts(None) if fact.id == fact_id), None)
        if fact is None:
            raise NotFound(f"no fact has the ID {fact_id}", hint="akshi-node memory list")
        return fact

    def _sender(self, principal: str) -> str:
        did, slash, name = principal.partition("#")[0].partition("/")
        return self.name_of(Did.parse(did).public_key) + slash + name


def _erase_recordings(node: NodeContext, copies: RecordedCopies) -> None:
    def journal_erased(journal: str) -> None:
        readers = {name for name, spec in node.agents.items() if spec.may_read_journal(journal)}
        for agent in readers | {journal}:  # the journal's own agent may have been removed
            copies.journal_erased(agent)

    node.hooks.on_journal_removed.append(journal_erased)
    copies.on_fact_erased = node.hooks.on_fact_erased
    node.erasure.steps.append(copies.erase)
    if copies.is_pending():
        node.erasure.finish_soon()


def _inherit_facts(node: NodeContext, device: RemovedDevice) -> None:
    """Pass a retired device's facts in each shared memory to this node's user, and hide none."""
    shared = [name for name, spec in node.agents.items() if spec.shared_memory]
    if device.is_lost or device.key not in node.trust.former_devices():
        return
    with node.database.transaction():
        node.database.execute(
            "UPDATE memory_facts SET causes = (SELECT json_group_array(value)"
            " FROM json_each(causes) WHERE value != ?1) WHERE instr(causes, ?1)",
            (str(Did(device.key)),),
        )
        for agent in shared:
            values = (agent, str(Did(device.key)), str(node.did))
            node.database.execute(
                "INSERT INTO memory_facts SELECT NULL, agent, ?3, text, at_ms, is_private, causes"
                " FROM memory_facts WHERE agent = ?1 AND principal = ?2 ORDER BY id"
                " ON CONFLICT DO UPDATE SET is_private = max(is_private, excluded.is_private)",
                values,
            )
            sql = "DELETE FROM memory_facts WHERE agent = ? AND principal = ?"
            node.database.execute(sql, values[:2])


def _facts_by(node: NodeContext, key: bytes) -> Iterator[DeviceChange]:
    """List the facts that a device has caused, by any path."""
    # The facts of release 0.6 and earlier have no causes.
    sql = """SELECT id, agent, text, instr(causes, ?1) FROM memory_facts
        WHERE instr(causes, ?1) OR instr(principal, ?1) ORDER BY id"""
    for fact_id, agent, text, has_cause in node.database.rows(sql, (str(Did(key)),)):
        is_shared = agent in node.agents and node.agents[agent].shared_memory
        is_hidden = (has_cause or is_shared) and not node.trust.is_own_device(key)
        note = ", which is no longer recalled" if is_hidden else ""
        what = f"stored a fact for {agent}{note}: {truncate(text, FACT_CHARS_SHOWN)}"
        yield DeviceChange(what, f"akshi-node memory remove {fact_id}")


def build(node: NodeContext) -> FactKeeper:
    from akshi_mesh.assistant.memory.adding import FactAdder
    from akshi_mesh.assistant.memory.hidden_facts import HiddenFactsNotice
    from akshi_mesh.assistant.memory.offers import OfferStore
    from akshi_mesh.assistant.memory.owner import OwnerMemory
    from akshi_mesh.assistant.memory.port import AssistantStore
    from akshi_mesh.assistant.memory.recall import RecallService

    node.database.create(TABLES)
    service = MemoryService(node.database, node.name_of, lambda: node.agents)

    def fact_erased(agent: str) -> None:
        service.copies.fact_erased(agent)
        node.erasure.note_erasure()
        node.erasure.finish_soon()

    def conversation_erased(agent: str) -> None:
        if agent in node.agents and node.agents[agent].memory:
            service.copies.conversation_erased(agent)

    owner = OwnerMemory(
        str(node.did),
        node.trust,
        is_shared=lambda agent: agent in node.agents and node.agents[agent].shared_memory,
        is_owner=lambda task: bool(
            node.ports.permissions and node.ports.permissions.is_owner(task)
        ),
        role_of=lambda key: node.devices.role_of(key),
        tasks=node.tasks,
        schedule_creator=node.schedule.creator_of,
    )
    store = AssistantStore(
        node.database,
        node.tasks.received.get,
        node.labels.bits_of,
        scope_of=owner.scope,
        public_fact=node.approvals.public_fact,
        private_fact=node.approvals.private_fact,
        confirm=lambda task, sentence, quote: node.task.confirm(task, sentence, quote),
        add_to_turn=lambda *change: notes_of(node).turns.add_fact(*change),
        add_irreversible=lambda *change: notes_of(node).turns.add_irreversible(*change),
        on_forgotten=fact_erased,
        undone_in=TurnLog(node.database).undone_in,
    )
    service.adder = FactAdder(node, store, owner)
    notice = HiddenFactsNotice(node, store, owner)
    store.on_ordinary_facts = notice.before_prompt
    node.hooks.on_device_removed.append(partial(_inherit_facts, node))
    node.hooks.device_changes.append(partial(_facts_by, node))
    store.scope_of_chat = owner.scope_of_chat
    own_ports(node.ports).assistant = store
    node.tasks.conversations.has_agent_data.fill(store.has_data)
    offers = own_ports(node.ports).offers = OfferStore(node.database, store, owner.is_direct)
    node.task_erased += [store.erase, offers.erase]
    recall = own_ports(node.ports).recall = RecallService(node)
    node.tasks.conversations.on_change.fill(recall.indexer.note_change)
    node.conversation_erased.append(conversation_erased)
    _erase_recordings(node, service.copies)
    node.erasure.steps += [offers.erase_old, recall.indexer.flush]
    node.follow(recall.indexer.wake, after_agents=True)
    node.trust.listen(recall.indexer.wake)
    node.runs.append(recall.indexer.run)
    return service


def build_offline(node: StoppedNode) -> FactKeeper:
    def delete_index() -> None:
        from akshi_mesh.assistant.memory.recall_index import FILE_NAME
        from sync.search import forget_index

        forget_index(node.home.cache_path / FILE_NAME)

    return MemoryService(
        node.database,
        node.name_of,
        lambda: [spec.name for spec in node.config.agents],
        delete_index,
    )
