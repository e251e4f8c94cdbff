"""Merge a task's audit records, approval requests, events and subtasks into its timeline.

Everything comes from this node's own records, so the node that sent a task learns nothing here
about what the agent's node did.
"""

import json
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, Literal

from akshi_mesh.api.errors import NotFound
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.audit import operations as audit
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.features.task.operations import TimelineEntry
from akshi_mesh.features.task.outcome import outcome_of
from identity.errors import IdentityError
from identity.keys import Did
from sandbox.agents.answers import WaitMark
from sandbox.agents.cleanup import NOTICE
from sandbox.agents.supervisor import Supervisor
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.base import Effect
from sandbox.capabilities.durable_steps import BeginStep, EndStep
from sandbox.capabilities.events import AwaitEvent, Notify
from sandbox.rules.approvals import DECISION
from sandbox.rules.postgres_admission import USE_FUNCTION
from sync.errors import UnknownTask
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

_Kind = Literal["step", "approval", "call", "subtask", "event", "gap"]
RECORDS_MAX: Final = 5_000  # room for the 1,000 steps that tier 1 reports, and their calls
SUBTASKS_MAX: Final = 1_000
LATE_MS: Final = 60_000  # an interrupted call may get its last record after its task has ended
_OF_APPROVALS: Final = {
    "asked": "waiting",
    "approved": "approved",
    "denied": "denied",
    "expired": "expired",
    "withdrawn": "withdrawn",
}
_OF_STEPS: Final = {"returned": "done", "raised": "failed", "cancelled": "unfinished"}
_OF_CALLS: Final = frozenset({"allowed", "done", "failed", "unknown", "refused"})
# These only concern the task itself, or are shown as its events and subtasks.
_UNSHOWN: Final = ("task.", "event.", "step.", "a2a.send", "a2a.wait")


@dataclass(eq=False, repr=False)
class TaskTimelines:
    """Builds the timelines of this node's tasks."""

    node: NodeContext
    supervisor: Supervisor

    async def of(self, task_id: bytes) -> list[TimelineEntry]:
        """Return what the task has done on this node, oldest first."""
        views = self.node.mesh.tasks.views
        try:
            view = views.get(task_id, "received")
        except UnknownTask:
            view = views.get(task_id)
            if view.peer != self.node.me:
                return []
        lines = await self.node.call(
            audit.of_tasks,
            [task_id.hex()],
            since_ms=view.created_ms,
            until_ms=None if view.ended_ms is None else view.ended_ms + LATE_MS,
            limit=RECORDS_MAX,
        )
        # The records of a parent and of a subtask may mention each other.
        own = [line for line in lines if line["task_id"] == task_id.hex()]
        entries = entries_of(own, is_ended=view.is_ended)
        entries += self._events(task_id, own)
        for entry in entries:
            if entry["kind"] in ("decision", "approval"):
                await self._describe_request(entry)
        subtasks = views.made_by(task_id, limit=SUBTASKS_MAX)
        awaited = self._awaited(view)
        entries += [self._subtask(subtask, awaited) for subtask in subtasks]
        entries.sort(key=lambda entry: entry["at_ms"])
        if len(lines) == RECORDS_MAX or len(subtasks) == SUBTASKS_MAX:
            last_ms = max((entry["at_ms"] for entry in entries), default=view.created_ms)
            entries.append(_entry(last_ms, "gap", "later events are left out", ""))
        return entries

    async def _describe_request(self, entry: TimelineEntry) -> None:
        """Add a decision's text, which the audit log omits so that it can be erased, and voters."""
        if entry["detail"]:
            entry["detail"] = f"by {self.node.name_of(Did.parse(entry['detail']).public_key)}"
        with suppress(NotFound):  # it was pruned or erased
            request = await self.node.call(approvals.show, entry["id"])
            entry["name"] = request["summary"]
            if entry["kind"] == "decision" and not request["is_cut"]:
                _function, entry["name"], *_ = json.loads(request["request"])
            if request["state"] == "pending":  # it may need more votes
                entry["status"] = "waiting"
            if votes := request["votes"]:
                said = (
                    f"{vote['name']}: {vote['note']}" if vote["note"] else vote["name"]
                    for vote in votes
                )
                entry["detail"] = f"by {', '.join(said)}"

    def _events(self, task_id: bytes, lines: Iterable[AuditLine]) -> list[TimelineEntry]:
        """Return an entry for each event that the task has sent, and for each wait for one."""
        entries: dict[int, TimelineEntry] = {}  # each attempt audits an open wait again
        for line in lines:
            number = line["number"]
            if line["function"] == Notify.name and line["event"] == "done":
                entries[number] = _entry(line["at_ms"], "event", "", "sent")
            elif line["function"] == AwaitEvent.name and line["event"] == "allowed":
                stored = self.node.tasks.running.recall(task_id, number)
                status = "awaited" if stored and WaitMark.is_in(stored.answer) else "ended"
                entry = _entry(line["at_ms"], "event", self._name_of(line["detail"]), status)
                entries.setdefault(number, entry)
        return list(entries.values())

    def _name_of(self, party: str) -> str:
        did, slash, client = party.partition("/")
        with suppress(IdentityError):  # the agent wrote it
            return self.node.name_of(Did.parse(did).public_key) + slash + client
        return party

    def _awaited(self, view: TaskView) -> Collection[bytes]:
        """Return the keys of the events that a task waits for, whether parked or in memory."""
        keys = set(self.node.mesh.tasks.views.awaited_keys(view.id))
        if view.agent in self.supervisor.conditions():
            session = self.supervisor.agent(view.agent).sessions.get(view.id)
            for call in session.attempt.context.calls.values() if session else ():
                keys.update(call.waiting.keys if call.waiting else ())
        return keys

    def _subtask(self, view: TaskView, awaited: Collection[bytes]) -> TimelineEntry:
        status = "awaited" if view.id in awaited else "running"
        if view.is_ended:
            status = outcome_of(view, json.loads(view.result or "null"))
            if status == "completed":
                status = "done"
            elif status == "failed" and view.state is TaskState.CANCELED:
                status = "cancelled"
        entry = _entry(view.created_ms, "subtask", view.agent, status, view.title)
        entry["id"] = view.id.hex()
        entry["node"] = "self" if view.peer == self.node.me else self.node.name_of(view.peer)
        return entry


def entries_of(lines: Iterable[AuditLine], *, is_ended: bool) -> list[TimelineEntry]:
    """Merge one task's audit records into an entry for each step, approval request and call.

    An approval request has the DID of its last voter as its `detail`.
    """
    entries: list[TimelineEntry] = []
    latest: dict[tuple[str, ...], TimelineEntry] = {}
    for key, entry in _keyed_entries(lines):
        earlier = latest.get(key)
        if earlier is None and _is_notice(key, entry):
            continue  # nothing was sent, and a cleanup makes the same call again at once
        is_new_try = entry["status"] == "running" and earlier and earlier["status"] != "running"
        if earlier is None or (is_new_try and entry["kind"] == "call"):
            latest[key] = entry
            entries.append(entry)
        elif not is_new_try:  # a replay may run the body of a finished step again
            earlier["status"] = entry["status"]
            if entry["kind"] != "call":  # the last record of a call has its error, not its target
                earlier["detail"] = entry["detail"]
    for entry in entries:
        if is_ended and entry["status"] == "running":
            entry["status"] = "unfinished" if entry["kind"] == "step" else "unknown"
    return entries


def _keyed_entries(lines: Iterable[AuditLine]) -> Iterator[tuple[tuple[str, ...], TimelineEntry]]:
    """Convert each record to an entry, with a key that the records of one event share."""
    for line in lines:
        event = line["event"]
        function = line["function"]
        facts = line["facts"]
        at_ms = line["at_ms"]
        if function in (BeginStep.name, EndStep.name) and "step" in facts:
            status = _OF_STEPS.get(facts.get("ended", ""), "running")
            yield (
                ("step", facts["step"], line["detail"]),
                _entry(at_ms, "step", line["detail"], status),
            )
        elif event in _OF_APPROVALS:
            status = _OF_APPROVALS[event]
            entry = _entry(at_ms, "approval", line["detail"], status, facts.get("by", ""))
            if function == DECISION:
                entry["kind"] = "decision"
                entry["name"] = ""
            entry["id"] = facts["subject"]
            yield ("request", entry["id"]), entry
        elif event in _OF_CALLS and function and not _is_unshown(line):
            if event == "allowed":
                event = "running" if _has_later_record(function) else "done"
            place = str(line["number"]) if line["number"] >= 0 else line["detail"]
            yield ("call", function, place), _entry(at_ms, "call", function, event, line["detail"])


def _is_notice(key: tuple[str, ...], entry: TimelineEntry) -> bool:
    """Return whether a fault only told the SDK of a cancellation. `key` ends with its number."""
    return entry["detail"] == NOTICE.format(key[-1])


def _is_unshown(line: AuditLine) -> bool:
    if line["code"].startswith("approval-"):
        return True  # this refusal only repeats the answer to a request
    return line["function"].startswith(_UNSHOWN) and line["event"] in ("allowed", "done")


def _has_later_record(function: str) -> bool:
    """Return whether a call that is allowed gets another record when it ends."""
    call = FUNCTIONS.get(function)
    return function == USE_FUNCTION or (call is not None and call.effect is Effect.OUTSIDE)


def _entry(at_ms: int, kind: _Kind, name: str, status: str, detail: str = "") -> TimelineEntry:
    return {"at_ms": at_ms, "kind": kind, "name": name, "status": status, "detail": detail}
