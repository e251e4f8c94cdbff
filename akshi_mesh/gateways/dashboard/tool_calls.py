"""Collect the steps and tool calls of a conversation's tasks.

Steps are stored with the task. Tool calls come from the audit log of the agent's node, which shares
them only with the owner's own devices.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.features.task.operations import AgentStep, Confirmation, TaskState, Turn
from akshi_mesh.gateways.dashboard.host_calls import ShownCall, host_calls
from akshi_mesh.gateways.dashboard.view import View
from akshi_mesh.process.machine_clock import wall_ms

TASKS_MAX: Final = 20  # latest tasks per conversation; each needs an audit log search
KEPT_MAX: Final = 128  # tasks in `_ended`
SETTLED_MS: Final = 5_000  # this long after a result, all its audit records are written
STEPS_MAX: Final = 50  # latest steps per task; the task page shows the rest
FOLDED_MIN: Final = 4  # this many downloads are collapsed into one row
_NO_TOOLS: Final = ("inference.", "mcp.list-", "a2a.wait", "a2a.cancel")
_BEFORE_EACH_ANSWER: Final = ("memory.recall", "memory.ordinary-facts")  # the model did not ask
_ended: dict[str, list[ShownCall]] = {}  # cache by task ID; open pages poll often


@dataclass(frozen=True, slots=True)
class Downloads:
    """A task's successful GET requests that needed no approval."""

    at_ms: int
    urls: list[str]

    @property
    def count(self) -> int:
        return len(self.urls)

    @property
    def hosts(self) -> list[str]:
        return list(dict.fromkeys(url.partition("://")[2].partition("/")[0] for url in self.urls))


@dataclass(frozen=True, slots=True)
class TaskWork:
    """The steps, tool calls and downloads of one task."""

    steps: list[AgentStep]
    calls: list[ShownCall]
    downloads: Downloads | None


def fold_downloads(calls: Sequence[ShownCall]) -> tuple[list[ShownCall], Downloads | None]:
    """Separate an agent's HTTP downloads from its other calls, to show them as one summary.

    Return (other calls, summary). With fewer than FOLDED_MIN downloads, return all calls and None.
    """
    found = list(filter(_is_download, calls))
    if len(found) < FOLDED_MIN:
        return list(calls), None
    urls = [call.what.removeprefix("GET ") for call in found]
    return [call for call in calls if not _is_download(call)], Downloads(found[0].at_ms, urls)


def _is_download(call: ShownCall) -> bool:
    is_get = call.function == "http-fetch.fetch" and call.what.startswith("GET ")
    return is_get and call.kind == "fine" and not call.by_person


async def tools_of(view: View, turns: Sequence[Turn]) -> dict[str, TaskWork]:
    """Return what the agent did in each recent task of the chat `turns`, keyed by task ID.

    This combines the steps that a coding agent reports with the calls in the audit log.
    """
    calls = await _calls_of(view, turns)
    found = {}
    task_ids = list(dict.fromkeys(turn["task_id"] for turn in turns))[-TASKS_MAX:]
    for task_id in dict.fromkeys((*calls, *task_ids)):
        steps: list[AgentStep] = []
        with suppress(ControlError):  # the conversation outlasts its tasks
            steps = await view.call(task_operations.steps, task_id, limit=STEPS_MAX)
        if any(step.kind == "tool" for step in steps):
            # An assistant's steps name every call. The audit log adds refusals and approvals.
            audited = calls.get(task_id, ())
            decided = [call for call in audited if call.kind != "fine" or call.by_person]
            found[task_id] = TaskWork(steps, decided, None)
        elif steps:  # then the agent is a coding agent
            found[task_id] = TaskWork(steps, *fold_downloads(calls.get(task_id, ())))
        else:
            found[task_id] = TaskWork([], calls.get(task_id, []), None)
    return found


async def confirmations_of(view: View, turns: Sequence[Turn]) -> dict[str, list[Confirmation]]:
    """Return the node's confirmations for each recent task of the chat `turns`, by task ID."""
    found = {}
    conditions: set[str] = set()
    for task_id in list(dict.fromkeys(turn["task_id"] for turn in turns))[-TASKS_MAX:]:
        with suppress(ControlError):  # the conversation outlasts its tasks
            listed = await view.call(task_operations.confirmations, task_id)
            found[task_id] = [item for item in listed if item.condition not in conditions]
            conditions.update(item.condition for item in listed if item.condition)
    return found


async def _calls_of(view: View, turns: Sequence[Turn]) -> dict[str, list[ShownCall]]:
    """Read the tool calls of each recent task in the chat `turns` from the audit log.

    The result is keyed by task ID. The calls of finished tasks are cached.
    """
    began = {turn["task_id"]: turn["at_ms"] for turn in reversed(turns)}
    last = list({turn["task_id"]: turn for turn in turns}.values())
    found = {task_id: _ended[task_id] for task_id in began if task_id in _ended}
    for turn in reversed(last[-TASKS_MAX:]):
        if (task_id := turn["task_id"]) in found:
            continue
        until_ms = turn["at_ms"] + SETTLED_MS if turn["kind"] == "answer" else wall_ms()
        lines = None
        with suppress(ControlError):  # a pool, or a node that is no longer trusted
            lines = await view.call(
                audit_operations.calls_at,
                view.path["node"],
                task_id,
                since_ms=began[task_id],
                until_ms=until_ms,
            )
        if lines is None:
            break
        found[task_id] = [
            replace(call, what=call.what.removeprefix(f"{call.function} "))
            for call in filter(_is_tool, host_calls(lines))
        ]
        has_ended = not turn["state"] or TaskState(turn["state"]).is_final
        if has_ended and wall_ms() > turn["at_ms"] + SETTLED_MS:
            _ended[task_id] = found[task_id]
            if len(_ended) > KEPT_MAX:
                del _ended[next(iter(_ended))]
    return found


def _is_tool(call: ShownCall) -> bool:
    """Return whether an agent's call belongs in the chat's list of tools used.

    Calls awaiting approval are displayed separately.
    """
    if call.function in _BEFORE_EACH_ANSWER and call.kind == "fine":
        return False
    return bool(call.capability) and call.kind != "you" and not call.function.startswith(_NO_TOOLS)
