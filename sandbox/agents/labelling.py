"""Follow what one task reads, and hand its label to all that it writes.

    its message, replies ─▶ ┌──────┐ ◀─▶ journal, database, state of an MCP server
    its conversation ─────▶ │ task │ ◀─▶ subtasks
    sources ──────────────▶ └──────┘ ◀─▶ the process of a native program, and its workspace

A store has the label before the data is written. The task has it, on disk, before the guest gets
the answer, and not earlier: calls that one clean turn has started together ask nothing. What a task
begins with follows from its message, so a task that reads nothing is stored only with its result.
"""

import json
from collections.abc import Callable
from typing import Any, Final

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import HostCall
from sandbox.capabilities.labels import DATABASE, JOURNAL, LabelPort, LabelStep, TaskLabel
from sandbox.errors import PortRefused
from sandbox.ports import OpenWorkspace, TaskRun
from sandbox.rules import destinations
from sandbox.rules.labels import ATTACHMENT, CLEAN, Carrier, Egress, Flow, Label, LabelRules
from sandbox.runtimes.base import ProcessLabel

# Of a task's provenance; a label grows at most 18 times, and later questions are left out.
STEPS_MAX: Final = 48
WHAT_CHARS_MAX: Final = 200
LOOKS_MAX: Final = 16  # typed words that free a call; the order of more could spell data
TYPED_CHARS_MAX: Final = 1 << 17  # of the message and the replies; later replies free nothing
_FILE_KEYS: Final = frozenset({"raw", "url", "filename"})
_NO_RULES: Final = LabelRules()


class LabelTracker:
    """The label of one attempt at a task. Methods that write raise PortRefused.

    Args:
        task: the task.
        port: stores labels.
        spec: returns the current configuration of the agent.
    """

    def __init__(self, task: TaskRun, port: LabelPort, spec: Callable[[], AgentSpec]) -> None:
        self._task = task
        self._port = port
        self._spec = spec
        self._label = self._stored = CLEAN
        self._provenance: tuple[LabelStep, ...] = ()
        self._process: ProcessLabel | None = None
        self._workspace: OpenWorkspace | None = None
        self._sender = ""
        self._typed = ""
        self._looks: dict[str, int] = {}  # the first call with each typed word
        self._lasting: set[str] = set()  # the stores that have given it a label
        try:
            self._begin()
        except PortRefused:
            self.grow(Label.unknown("its message"), "its message")
        port.follow(task.id, self)

    def _begin(self) -> None:
        if (stored := self._port.of_task(self._task.id)) is not None and stored.provenance:
            self._label = self._stored = stored.label
            self._provenance = stored.provenance
        self._sender = self._port.sender(self._task)
        self.grow(self._of_message(json.loads(self._task.message_json), None), "its message")

    @property
    def label(self) -> Label:
        """The label now, with all that the task's process has read."""
        if self._process is not None:
            self.grow(self._process.label, "other tasks of its program")
        return self._label

    @property
    def state(self) -> TaskLabel:
        return TaskLabel(self.label, self._provenance)

    @property
    def lasting_stores(self) -> tuple[str, ...]:
        """The stores that have given it a label, as they would to every task."""
        return tuple(sorted(self._lasting))

    @property
    def _rules(self) -> LabelRules:
        return self._spec().labels or _NO_RULES

    def grow(self, read: Label, what: str) -> None:
        """Add to the label in memory; `what` has read it."""
        old = self._label
        new = self._label | read
        if new == old:
            return
        added = (tuple(sorted(new.outside - old.outside)), tuple(sorted(new.private - old.private)))
        self._label, self._provenance = new, (*self._provenance, LabelStep(what, *added))
        if self._process is not None:
            self._process.label |= new

    def save(self) -> None:
        """Store the label if it has grown. No transaction may be open: it could be rolled back."""
        label = self.label
        if self._workspace is not None and label != self._workspace.label:
            self._workspace.keep_label(label)
        if label != self._stored:
            self._port.keep(self._task.id, self.state)
            self._stored = label

    def join_process(self, process: ProcessLabel) -> None:
        """Share the label with the process that gets the task, and so with its other tasks."""
        self._process = process
        process.label |= self._label

    def join_workspace(self, workspace: OpenWorkspace) -> None:
        """Take the label of the repository and of the earlier tasks, and keep it up to date."""
        source = Label.unknown(f"files:/{self._spec().repository_name}")
        self.grow(self._rules.vouched(source), "its workspace")
        earlier = workspace.label or Label.unknown("tasks from before its labels")
        self.grow(earlier, "earlier tasks in its workspace")
        self._workspace = workspace
        self.save()

    def typed_for(self, exit: Egress, number: int) -> str:
        """Return what a person has typed. It frees each word once: repeats could spell data."""
        word = exit.only_word
        if not destinations.is_typed(word, self._typed):
            return self._typed
        if len(self._looks) < LOOKS_MAX:
            self._looks.setdefault(word, number)
        return self._typed if self._looks.get(word) == number else ""

    def note_question(self, call: HostCall, exit: Egress) -> None:
        """Store that the label has made `call` ask."""
        step = LabelStep(_what(call), place=exit.place[:WHAT_CHARS_MAX])
        if step not in self._provenance and len(self._provenance) < STEPS_MAX:
            self._provenance = (*self._provenance, step)
            self._port.keep(self._task.id, self.state)

    def before(self, flow: Flow) -> None:
        """Give the label to all that a call may write, before it is performed."""
        if flow.reads:  # it may create the store, which would then count as older than its label
            self._port.of_store(self._task.agent, flow.reads)
        if flow.writes:
            self._port.mark(self._task.agent, flow.writes, self.label)
        if flow.carrier is Carrier.REPLY:  # the sender reads the question with the stored label
            self.save()

    def pass_on(self, subtask: bytes) -> None:
        """Give a task of this node the label, in the transaction that sends it a message."""
        self._port.keep(subtask, TaskLabel(self.label))

    def after(self, call: HostCall, flow: Flow, number: int, answer: str) -> None:
        """Take the label of what the guest is about to hear; `answer` is empty for a fault."""
        self.typed_for(flow.exit, number)  # a replay does not pass the gate
        read = self._rules.vouched(flow.source) | self._carried(flow.carrier, number, answer)
        if flow.reads:
            kept = self._port.of_store(self._task.agent, flow.reads)
            # A server's own name in its label says nothing that its answer does not say.
            known = CLEAN if flow.reads in (JOURNAL, DATABASE) else self._label | read
            if known | kept != known:
                self._lasting.add(flow.reads)
            read |= kept
        if read != CLEAN:
            self.grow(read, _what(call))
            self.save()

    def _carried(self, carrier: Carrier | None, number: int, answer: str) -> Label:
        if carrier is None or answer in ("", "null", "true", "[]"):
            return CLEAN
        if carrier is Carrier.HISTORY:
            return self._port.of_history(self._task.id, self._rules)
        if carrier is Carrier.SUBTASK:
            return self._port.of_subtask(answer, self._rules)
        return self._of_message(json.loads(answer), number)

    def _of_message(self, message: dict[str, Any], reply: int | None) -> Label:
        """Return the label of the task's message or of a reply, and note what a person typed."""
        if self._sender.startswith("agent:"):
            return self._port.of_message(self._task, self._rules, reply=reply)
        label = self._rules.vouched(Label.from_outside(self._sender)) if self._sender else CLEAN
        said = [part for part in message["parts"] if _FILE_KEYS.isdisjoint(part)]
        if label == CLEAN and len(self._typed) < TYPED_CHARS_MAX:
            self._typed += "".join(f"{part.get('text', '')}\n" for part in said)
        if len(said) < len(message["parts"]):
            label |= self._rules.vouched(Label.unknown(ATTACHMENT))
        return label


def _what(call: HostCall) -> str:
    """Return a call for people, without the query of a URL, which may hold what it has read."""
    return f"{call.name} {call.target.partition('?')[0]}".rstrip()[:WHAT_CHARS_MAX]
