"""The interface to the node's stored data flow labels. Agents cannot call it.

`sandbox.agents.labelling` uses this port, and so do host functions to compute their `flow`.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import CallContext
from sandbox.rules.labels import Label, LabelRules

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

JOURNAL: Final = "journal"
DATABASE: Final = "database"


@dataclass(frozen=True, slots=True)
class LabelStep:
    """One event in the history of how a task read untrusted or private data and then used it.

    Attributes:
        what: The call, such as `filesystem.read-file /notes/a.md`.
        outside, private: The untrusted and the private sources that the call added.
        place: The call's destination, if the call needed approval because of what the task had
            read.
    """

    what: str
    outside: tuple[str, ...] = ()
    private: tuple[str, ...] = ()
    place: str = ""


@dataclass(frozen=True, slots=True)
class TaskLabel:
    """The untrusted and private data that a task has read.

    Attributes:
        label: The sources of that data.
        provenance: The calls that added a source or needed approval as a result, oldest first.
    """

    label: Label
    provenance: tuple[LabelStep, ...] = ()


class TrackedTask(Protocol):
    """A running task whose reads of untrusted and private data are being tracked."""

    @property
    def state(self) -> TaskLabel: ...


class LabelPort(Protocol):
    """Stores data flow labels: the untrusted and private sources behind each task and data store.

    Methods that write do so in the open transaction.
    """

    def seal(self, task_id: bytes) -> object:
        """Store a running task's label as part of its conversation's label."""

    def follow(self, task_id: bytes, task: TrackedTask) -> None:
        """Start attaching the task's data flow label to everything it sends, and to its result."""

    def leave(self, task_id: bytes) -> None:
        """Stop tracking a task passed to `follow`. Unknown tasks are ignored."""

    def of_task(self, task_id: bytes) -> TaskLabel | None:
        """Return the task's stored data flow label, or None."""

    def current(self, task_id: bytes) -> Label | None:
        """Return the data flow label of a running task, or None if its agent has no labels."""

    def keep(self, task_id: bytes, state: TaskLabel, *, conversation: bytes | None = None) -> None:
        """Merge `state` into the task's stored data flow label.

        If `state` has a provenance (the history of the label), it replaces the stored one. With the
        key of a `conversation`, the label applies to the messages with this ID in its history.
        """

    def of_store(self, agent: str, store: str) -> Label:
        """Return the data flow label of an agent's journal, database or MCP server.

        Data that was written without labels counts as both untrusted and private.
        """

    def mark(self, agent: str, store: str, label: Label) -> None:
        """Record that an agent's journal, database or MCP server now has data with `label`."""

    def sender(self, task: TaskRun) -> str:
        """Return the name of the task's sender as it appears in data flow labels.

        The name starts with `peer:`, `client:` or `agent:`. It is empty if a user sent the task.
        """

    def of_message(self, task: TaskRun, rules: LabelRules, *, reply: int | None = None) -> Label:
        """Return the data flow label of the message that started the task.

        If `reply` is a host call number, return the label of the reply to that call's question
        instead.
        """

    def of_origin(self, task: TaskRun, origin: str, rules: LabelRules) -> Label | None:
        """Return the label of the `origin` that a part from the task's user states.

        Return None if the origin is unknown, or the sending node is not one of the owner's.
        """

    def of_subtask(self, task_json: str, rules: LabelRules) -> Label:
        """Return the untrusted and private sources behind a subtask's result or question.

        `task_json` is the subtask as returned by `a2a.wait`.
        """

    def of_history(self, task_id: bytes, rules: LabelRules) -> Label:
        """Return the data flow label of the earlier messages in the task's conversation."""

    def of_entries(self, journal: str) -> Label:
        """Return the data flow label that a journal has because of who writes to it.

        A journal that is shared with other nodes is both untrusted and private. An unshared journal
        is private if it has entries by anyone but this node's agents, and also untrusted if any of
        those entries were not written by this node. An API client that writes counts as a node.
        """

    def private_writers(self, journal: str) -> set[str]:
        """Return the agents with labels that wrote private data from elsewhere to `journal`."""

    def has_labels(self, agent: str) -> bool:
        """Return whether `agent` exists on this node and has [agents.labels]."""

    def spec_of(self, agent: str) -> AgentSpec | None:
        """Return the current configuration of an agent on this node, or None if there is none."""

    def is_own_documents_agent(self, did: str, agent: str) -> bool:
        """Return whether this is the built-in documents agent, here or on a full device."""

    def name_of(self, did: str) -> str:
        """Return a node's display name. A pool's `@tag` is returned unchanged."""


def journal_store(agent: str, journal: str) -> str:
    """Return the name of `journal` among the stores of `agent`."""
    return JOURNAL if journal == agent else f"{JOURNAL}:{journal}"


def gets_offers(agent: AgentSpec) -> bool:
    """Return whether an agent's tasks may get offers.

    A native agent's tasks share a process, so an offer could not be confined to one of them.
    """
    return agent.labels is not None and agent.labels.ask_less and not agent.is_native


def labels_of(context: CallContext) -> LabelPort:
    """Return the node's store of data flow labels. The agent must have labels enabled."""
    assert context.ports.labels is not None, "a node that has agents has labels"
    return context.ports.labels
