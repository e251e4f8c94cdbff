"""The node's `LabelPort`: stored labels, plus what the node knows about senders and journals.

Between agents, a label travels as two bits in each message; a message without them has an unknown
label. Between two local agents, the subtask's row also provides the source names.
"""

import json
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import reduce
from operator import or_

from akshi_mesh.config.model import Config
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.keys import Did
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.labels import JOURNAL, TaskLabel, TrackedTask
from sandbox.ports import TaskRun
from sandbox.rules.labels import CLEAN, HISTORY, LOCATION, SPEECH, Label, LabelRules, believed
from sandbox.rules.names import CLIENT
from sandbox.rules.origins import OWNER, VOICE
from sync.errors import StorageUnavailable
from sync.journal.view import JournalView
from sync.tasks import dialogue
from sync.tasks.conversations import TASK_ID
from sync.tasks.label_bits import LabelBits, bits_in
from sync.tasks.rows import ReceivedTask


@dataclass(eq=False, repr=False)
class LabelAdapter:
    """Implements `LabelPort`. `shared_journals` returns the journals that other nodes can read."""

    node: NodeContext
    shared_journals: Callable[[], Collection[str]]
    _running: dict[bytes, TrackedTask] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._store = LabelStore(self.node.database)
        self.node.task_erased.append(self._store.erase)
        self._journals = JournalView(self.node.database)

    # --- tasks ------------------------------------------------------------------------------------

    def follow(self, task_id: bytes, task: TrackedTask) -> None:
        self._running[task_id] = task

    def current(self, task_id: bytes) -> Label | None:
        task = self._running.get(task_id)
        return None if task is None else task.state.label

    def bits_of(self, task_id: bytes) -> LabelBits | None:
        """Return flags for whether a running task has read untrusted text and private data.

        Return None if its agent does not use data-flow labels.
        """
        if (task := self._running.get(task_id)) is None:
            return None
        label = task.state.label
        return LabelBits(outside=bool(label.outside), private=bool(label.private))

    def seal(self, task_id: bytes) -> LabelBits | None:
        """Store a task's final data-flow label in the same transaction as its result.

        Return the label's untrusted and private flags, or None if the task has no label.
        """
        if (task := self._running.get(task_id)) is None:
            return None
        self._store.keep(task_id, task.state, conversation=self._received(task_id).conversation_key)
        return self.bits_of(task_id)

    def leave(self, task_id: bytes) -> None:
        """Drop a task's in-memory data-flow label once the task has stopped running."""
        self._running.pop(task_id, None)

    @refuse_without_storage()
    def of_task(self, task_id: bytes) -> TaskLabel | None:
        return self._store.of_task(task_id)

    @refuse_without_storage()
    def keep(self, task_id: bytes, state: TaskLabel, *, conversation: bytes | None = None) -> None:
        self._store.keep(task_id, state, conversation=conversation)

    # --- stores -----------------------------------------------------------------------------------

    @refuse_without_storage()
    def of_store(self, agent: str, store: str) -> Label:
        kind, _, journal = store.partition(":")
        if kind != JOURNAL:
            return self._of_own_store(agent, store)
        label = self._of_untracked_owner(journal) if journal else self._of_own_store(agent, store)
        return reduce(or_, self._store.of_writers(journal or agent).values(), label)

    def _of_untracked_owner(self, journal: str) -> Label:
        """Return the label of what the agent named `journal` wrote there while it had no labels."""
        is_tracked = self.has_labels(journal) and self._store.of_store(journal, JOURNAL)
        if is_tracked or self._keys_of([journal]).isdisjoint(self._journals.authors(journal)):
            return CLEAN
        return Label.unknown(f"{JOURNAL}:{journal}")

    def _keys_of(self, agents: Iterable[str]) -> set[bytes]:
        keys = self.node.agent_keys
        return {keys[agent].public_key for agent in agents if agent in keys}

    def _of_own_store(self, agent: str, store: str) -> Label:
        label = self._store.of_store(agent, store)
        if label is None:
            if store == JOURNAL:  # entries by other authors count as a separate source
                has_data = self.node.agent_keys[agent].public_key in self._journals.authors(agent)
            else:
                has_data = self._store.has_data(agent, store, self.node.home)
            label = Label.unknown(f"{store} from before its labels") if has_data else CLEAN
            self._store.mark(agent, store, label)
        return label

    @refuse_without_storage()
    def mark(self, agent: str, store: str, label: Label) -> None:
        if store.startswith(f"{JOURNAL}:"):  # the row belongs to the journal
            self._store.mark(store, agent, label)
        else:
            self._store.mark(agent, store, self._of_own_store(agent, store) | label)

    @refuse_without_storage()
    def private_writers(self, journal: str) -> set[str]:
        labels = self._store.of_writers(journal)
        return {agent for agent in labels if labels[agent].private - {f"{JOURNAL}:{journal}"}}

    @refuse_without_storage()
    def of_entries(self, journal: str) -> Label:
        source = f"{JOURNAL}:{journal}"
        if journal in self.shared_journals() or self._journals.has_client_entries(journal):
            return Label.unknown(source)
        agents = self._keys_of([journal, *self._store.of_writers(journal)])
        others = self._journals.authors(journal) - agents
        return Label.of(source, is_outside=bool(others - {self.node.me}), is_private=bool(others))

    def use_config(self, config: Config) -> None:
        """Delete the stored data-flow labels of agents for which `config` disables label tracking.

        This affects the labels on their journals and databases, which would become stale because
        writes are no longer tracked.
        """
        untracked = {spec.name for spec in config.agents if spec.labels is None}
        with suppress(StorageUnavailable):  # retried at the next reload or start
            for agent in untracked:
                self._store.keep_for_others(agent, config.agents)
            self._store.forget(untracked)

    # --- messages ---------------------------------------------------------------------------------

    @refuse_without_storage()
    def sender(self, task: TaskRun) -> str:
        did, _, agent = task.sender.partition("/")
        is_here = did == str(self.node.did)
        if agent:
            kind = "client" if agent.startswith(CLIENT) else "agent"
            return f"{kind}:{self.name_of(did)}/{agent.removeprefix(CLIENT)}"
        if is_here:
            client = self.node.tasks.sent.client_of(task.id)
            return client and f"client:self/{client}"
        return "" if self.node.approvals.may_vote(did) else f"peer:{self.name_of(did)}"

    @refuse_without_storage()
    def of_message(self, task: TaskRun, rules: LabelRules, *, reply: int | None = None) -> Label:
        received = self._received(task.id)
        message: str | None = received.message
        if reply is not None:
            question = self.node.tasks.asked.by_call(task.id, reply)
            message = question.reply if question else None
        return self._carried(message, task.id, received.peer, task.sender.partition("/")[2], rules)

    @refuse_without_storage()
    def of_origin(self, task: TaskRun, origin: str, rules: LabelRules) -> Label | None:
        peer = self._received(task.id).peer
        if peer != self.node.me and not self.node.trust.is_own_device(peer):
            return None
        if origin in {OWNER, task.id.hex()}:  # a task already has the label of its own question
            return CLEAN
        if origin == VOICE:
            return Label.from_outside(SPEECH)
        if origin == LOCATION:
            return rules.vouched(Label.of(LOCATION, is_outside=False, is_private=True))
        return self._store.of_sealed(bytes.fromhex(origin)) if TASK_ID.fullmatch(origin) else None

    @refuse_without_storage()
    def of_subtask(self, task_json: str, rules: LabelRules) -> Label:
        report = json.loads(task_json)
        sent = self.node.tasks.sent.get(bytes.fromhex(report["id"]))
        if sent is None:
            return Label.unknown("another agent")
        # During replay, the report may be a question from a task that has since finished.
        message_id = report["status"].get("message", {}).get("messageId", "")
        question = self.node.tasks.questions.by_id(sent.id, message_id)
        message = question.message if question else sent.result
        return self._carried(message, sent.id, sent.peer, sent.agent, rules)

    def _carried(
        self, message: str | None, task_id: bytes, peer: bytes, agent: str, rules: LabelRules
    ) -> Label:
        """Return the untrusted and private sources (the label) of a message from another agent.

        The message was written by `agent` on the node `peer`. For a local subtask, its stored label
        is used. Otherwise the label is derived from the flags in `message`, to the extent that
        `rules` trust that node.
        """
        bits = bits_in(message or "{}")
        node = self.node.name_of(peer)
        if bits is None:
            return Label.unknown(f"agent:{node}/{agent}")
        sent = self.node.tasks.sent.get(task_id) if peer == self.node.me else None
        if sent is not None and sent.pool is None and (row := self._store.of_task(task_id)):
            return row.label
        return believed(rules, node, agent, is_outside=bits.outside, is_private=bits.private)

    @refuse_without_storage()
    def of_history(self, task_id: bytes, rules: LabelRules) -> Label:
        task = self._received(task_id)
        unknown = rules.vouched(Label.unknown(HISTORY))
        if dialogue.client_history(task.message) is not None:
            return unknown
        return self._store.of_conversation(task.conversation_key, otherwise=unknown)

    def has_labels(self, agent: str) -> bool:
        return agent in self.node.agents and self.node.agents[agent].labels is not None

    def spec_of(self, agent: str) -> AgentSpec | None:
        return self.node.agents.get(agent)

    @refuse_without_storage()
    def is_own_documents_agent(self, did: str, agent: str) -> bool:
        if not did.startswith("did:"):
            return False
        return self.node.documents.is_own_agent(Did.parse(did).public_key, agent)

    def name_of(self, did: str) -> str:
        return self.node.name_of(Did.parse(did).public_key) if did.startswith("did:") else did

    def _received(self, task_id: bytes) -> ReceivedTask:
        task = self.node.tasks.received.get(task_id)
        assert task is not None, "an unfinished task is not purged"
        return task


def attach(node: NodeContext, shared_journals: Callable[[], Collection[str]]) -> LabelAdapter:
    """Set up data-flow label tracking for the agents of a running node."""

    def open_journals() -> set[str]:
        # A client's first entry can arrive between the labeling of a read and the read itself.
        return {*shared_journals(), *node.clients.writable_journals()}

    node.ports.labels = labels = LabelAdapter(node, open_journals)
    node.labels = labels
    labels.use_config(node.config)
    node.follow(labels.use_config)
    return labels
