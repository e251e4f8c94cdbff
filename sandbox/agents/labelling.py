"""Taint tracking: record what a task reads, and propagate its label to everything it writes.

    its message, replies ─▶ ┌──────┐ ◀─▶ journal, database, MCP server state
    its conversation ─────▶ │ task │ ◀─▶ subtasks
    sources, events ──────▶ └──────┘ ◀─▶ a native agent's process and workspace

A store is labeled before data is written to it. A task's label is persisted just before the guest
receives a result, and no earlier, so that calls started together by an untainted task need no
approval. The initial label can be derived from the task's message, so a task that reads nothing
only stores its label along with its result.
"""

import json
from collections.abc import Callable
from typing import Any, Final

from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.base import HostCall
from sandbox.capabilities.labels import DATABASE, JOURNAL, LabelPort, LabelStep, TaskLabel
from sandbox.errors import PortRefused
from sandbox.ports import OpenWorkspace, RunTerms, TaskRun
from sandbox.rules import destinations
from sandbox.rules.labels import (
    ATTACHMENT,
    CLEAN,
    THE_WEB,
    Carrier,
    Egress,
    Flow,
    Label,
    LabelRules,
    objection,
)
from sandbox.rules.origins import is_attached, origin_of, typed_in
from sandbox.runtimes.base import ProcessLabel

# The length of a task's provenance. A label can grow at most 18 times; approval requests beyond
# this limit are not recorded.
STEPS_MAX: Final = 48
WHAT_CHARS_MAX: Final = 200
# User-typed values that exempt a call from approval. With more, their order could encode data.
LOOKS_MAX: Final = 16
TYPED_CHARS_MAX: Final = 1 << 17  # of user-typed text; later replies exempt no calls
_NO_RULES: Final = LabelRules()


class LabelTracker:
    """Tracks a task attempt's label: the untrusted and private sources that it has read.

    `spec` returns the agent's current configuration, and `run_terms` gives the typed URLs of a
    scheduled run. Methods that write to storage raise PortRefused.
    """

    def __init__(
        self,
        task: TaskRun,
        port: LabelPort,
        spec: Callable[[], AgentSpec],
        run_terms: Callable[[bytes], RunTerms | None] | None = None,
    ) -> None:
        self._run_terms = run_terms
        self._task = task
        self._port = port
        self._spec = spec
        self._label = self._stored = CLEAN
        self._provenance: tuple[LabelStep, ...] = ()
        self._process: ProcessLabel | None = None
        self._workspace: OpenWorkspace | None = None
        self._sender = ""
        self.typed = ""  # the text that the user typed into this task
        self._scheduled_urls = ""
        self._exempted_calls: dict[str, int] = {}  # the first call that used each typed value
        self._lasting: set[str] = set()  # the stores that contributed to the label
        try:
            self._begin()
        except PortRefused:
            # Fail closed: without the stored label, assume both untrusted and private data.
            self.grow(Label.unknown("its message"), "its message")
        port.follow(task.id, self)

    def _begin(self) -> None:
        if (stored := self._port.of_task(self._task.id)) is not None and stored.provenance:
            self._label = self._stored = stored.label
            self._provenance = stored.provenance
        self._sender = self._port.sender(self._task)
        self.grow(self._of_message(json.loads(self._task.message_json), None), "its message")
        if self._run_terms and not self._sender and (run := self._run_terms(self._task.id)):
            self._scheduled_urls = run.typed_urls
        if self._spec().world:  # its result is untrusted, whatever it goes on to read
            self.grow(Label.from_outside(THE_WEB), "its role as a web agent")

    @property
    def label(self) -> Label:
        """The untrusted and private sources that the task, or its process, has read so far."""
        if self._process is not None:
            self.grow(self._process.label, "other tasks of its program")
        return self._label

    @property
    def state(self) -> TaskLabel:
        return TaskLabel(self.label, self._provenance)

    @property
    def lasting_stores(self) -> tuple[str, ...]:
        """The persistent stores from which this task read untrusted or private data.

        The journal is one such store. The data outlives this task, so it also taints any other task
        that reads these stores.
        """
        return tuple(sorted(self._lasting))

    @property
    def _rules(self) -> LabelRules:
        return self._spec().labels or _NO_RULES

    def grow(self, read: Label, what: str) -> None:
        """Add the sources in `read` to the task's data flow label, in memory only.

        `what` describes the cause, for the label's history.
        """
        old = self._label
        new = self._label | read
        if new == old:
            return
        added = (tuple(sorted(new.outside - old.outside)), tuple(sorted(new.private - old.private)))
        self._label = new
        if any(added):
            self._provenance = (*self._provenance, LabelStep(what, *added))
        if self._process is not None:
            self._process.grow(new)

    def save(self) -> None:
        """Store the task's data flow label if it has gained sources.

        Call this outside a transaction, because a rollback must not undo it.
        """
        label = self.label
        if self._workspace is not None and label != self._workspace.label:
            self._workspace.keep_label(label)
        if label != self._stored:
            self._port.keep(self._task.id, self.state)
            self._stored = label

    def join_process(self, process: ProcessLabel) -> None:
        """Merge the task's data flow label with that of its process, which other tasks share."""
        self._process = process
        process.grow(self._label)

    def join_workspace(self, workspace: OpenWorkspace) -> None:
        """Taint the task with its workspace's repository and with what earlier tasks there read.

        From now on, the workspace's data flow label is updated along with the task's.
        """
        source = Label.unknown(f"files:/{self._spec().repository_name}")
        self.grow(self._rules.vouched(source), "its workspace")
        earlier = workspace.label or Label.unknown("tasks from before its labels")
        self.grow(earlier, "earlier tasks in its workspace")
        self._workspace = workspace
        self.save()

    def user_text_for(self, exit: Egress, number: int) -> str:
        """Return the user's own text, against which the destination of a host call is checked.

        `exit` describes where call `number` sends data. A read-only call needs no approval if the
        only value that it sends, such as a URL, was typed by the user. Each such value exempts one
        call, and at most LOOKS_MAX values do, because repeated calls could encode data. If this
        call would exceed either limit, return "" so that it is not exempt.
        """
        word = exit.sole_value
        typed = self.typed
        if word and not exit.is_tool:  # a schedule's URLs exempt only a GET
            typed += self._scheduled_urls
        if not destinations.is_typed(word, typed):
            return self.typed
        if len(self._exempted_calls) < LOOKS_MAX:
            self._exempted_calls.setdefault(word, number)
        return typed if self._exempted_calls.get(word) == number else ""

    def objects_to(self, exit: Egress) -> bool:
        """Return whether the label would make a new call to `exit` need approval."""
        is_spent = exit.sole_value in self._exempted_calls or len(self._exempted_calls) >= LOOKS_MAX
        typed = "" if is_spent else self.typed
        return objection(self._rules, self.label, exit, typed) is not None

    def note_question(self, call: HostCall, exit: Egress) -> None:
        """Record in the task's data flow history that `call` needed approval.

        The cause is untrusted or private data that the task had read.
        """
        step = LabelStep(_what(call), place=exit.place[:WHAT_CHARS_MAX])
        if step not in self._provenance and len(self._provenance) < STEPS_MAX:
            self._provenance = (*self._provenance, step)
            self._port.keep(self._task.id, self.state)

    def before(self, flow: Flow) -> None:
        """Propagate the task's data flow label to the store that a host call is about to write."""
        # The call may create the store. Initialize its label first, or it would look like data
        # from before the agent had labels.
        if flow.reads:
            self._port.of_store(self._task.agent, flow.reads)
        if flow.writes:
            self._port.mark(self._task.agent, flow.writes, self.label)
        if flow.carrier is Carrier.REPLY:  # the sender reads the question with the stored label
            self.save()
            if self._stored == CLEAN:  # notifications treat a missing label as private
                self._port.keep(self._task.id, self.state)

    def pass_on(self, subtask: bytes, *, is_declassified: bool = False) -> None:
        """Copy the task's data flow label to a local subtask.

        Call this in the transaction that sends the subtask a message. If `is_declassified`, the
        gate has allowed that message to reach any website, so the subtask gets no private sources.
        """
        label = Label(self.label.outside) if is_declassified else self.label
        self._port.keep(subtask, TaskLabel(label))

    def after(self, call: HostCall, flow: Flow, number: int, answer: str) -> None:
        """Add the sources of a host call's result to the task's data flow label.

        Call this before the guest receives the result. `answer` is empty if the call failed.
        """
        # Replayed calls skip the gate's check, so count them here.
        self.user_text_for(flow.exit, number)
        source = flow.source if answer or flow.on_failure is None else flow.on_failure
        read = self._rules.vouched(source) | self._carried(flow.carrier, number, answer)
        if flow.reads:
            kept = self._port.of_store(self._task.agent, flow.reads)
            # Only name an MCP server's stored state as a cause if it adds a source beyond the
            # response itself.
            known = CLEAN if flow.reads.startswith((JOURNAL, DATABASE)) else self._label | read
            if known | kept != known:
                self._lasting.add(flow.reads)
            read |= kept
        if read != CLEAN:
            self.grow(read, _what(call))
            self.save()

    def _carried(self, carrier: Carrier | None, number: int, answer: str) -> Label:
        if carrier is None or answer in ("", "null", "true", "[]"):
            return CLEAN
        if carrier is Carrier.EVENT:  # the event is gone, but taking it has stored its label here
            stored = self._port.of_task(self._task.id)
            return CLEAN if stored is None else stored.label
        if carrier is Carrier.HISTORY:
            return self._port.of_history(self._task.id, self._rules)
        if carrier is Carrier.SUBTASK:
            return self._port.of_subtask(answer, self._rules)
        return self._of_message(json.loads(answer), number)

    def _of_message(self, message: dict[str, Any], reply: int | None) -> Label:
        """Return the data flow label of an incoming message, and save any text the user typed.

        If `message` answers a question from the task, `reply` is the number of the host call that
        asked it. `reply` is None for the message that started the task.
        """
        if self._sender.startswith("agent:"):
            return self._port.of_message(self._task, self._rules, reply=reply)
        label = self._rules.vouched(Label.from_outside(self._sender)) if self._sender else CLEAN
        if label == CLEAN and len(self.typed) < TYPED_CHARS_MAX:
            self.typed += typed_in(message["parts"])
        for part in filter(is_attached, message["parts"]):
            label |= self._of_attached(part)
        return label

    def _of_attached(self, part: dict[str, Any]) -> Label:
        """Return the label of a part's origin, or else that of an attachment."""
        origin = "" if self._sender else origin_of(part)
        known = self._port.of_origin(self._task, origin, self._rules) if origin else None
        return self._rules.vouched(Label.unknown(ATTACHMENT)) if known is None else known


def _what(call: HostCall) -> str:
    """Describe a call for display, omitting any URL query, which could contain private data."""
    return f"{call.name} {call.target.partition('?')[0]}".rstrip()[:WHAT_CHARS_MAX]
