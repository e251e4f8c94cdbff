"""Find the steps and the tools that ran for the tasks of a conversation.

Steps are kept with a task. The calls of tools come from the audit log of the agent's node;
another node tells them only to an own device.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from akshi_mesh.api.errors import ControlError
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.features.task.operations import AgentStep, TaskState, Turn
from akshi_mesh.gateways.dashboard.host_calls import ShownCall, host_calls
from akshi_mesh.gateways.dashboard.view import View
from akshi_mesh.process.machine_clock import wall_ms

TASKS_MAX: Final = 20  # the latest of a conversation; each is one search in the log
KEPT_MAX: Final = 128  # tasks in `_ended`
SETTLED_MS: Final = 5_000  # after an answer, all records of its task are in the log
STEPS_MAX: Final = 50  # the latest of each task; its own page has all
FOLDED_MIN: Final = 4  # downloads of one task
_NO_TOOLS: Final = ("inference.", "mcp.list-", "a2a.wait", "a2a.cancel")
_ended: dict[str, list[ShownCall]] = {}  # by task; an open page asks every few seconds


@dataclass(frozen=True, slots=True)
class Downloads:
    """The GET requests of one task that went well, and asked nobody."""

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
    """What ran for one task."""

    steps: list[AgentStep]
    calls: list[ShownCall]
    downloads: Downloads | None


def fold_downloads(calls: Sequence[ShownCall]) -> tuple[list[ShownCall], Downloads | None]:
    """Return the other calls of a task, and its downloads if they are many."""
    found = list(filter(_is_download, calls))
    if len(found) < FOLDED_MIN:
        return list(calls), None
    urls = [call.what.removeprefix("GET ") for call in found]
    return [call for call in calls if not _is_download(call)], Downloads(found[0].at_ms, urls)


def _is_download(call: ShownCall) -> bool:
    is_get = call.function == "http-fetch.fetch" and call.what.startswith("GET ")
    return is_get and call.kind == "fine" and not call.by_person


async def tools_of(view: View, turns: Sequence[Turn]) -> dict[str, TaskWork]:
    """Return what ran for the latest tasks, by task."""
    calls = await _calls_of(view, turns)
    found = {}
    task_ids = list(dict.fromkeys(turn["task_id"] for turn in turns))[-TASKS_MAX:]
    for task_id in dict.fromkeys((*calls, *task_ids)):
        steps: list[AgentStep] = []
        with suppress(ControlError):  # the conversation outlasts its tasks
            steps = await view.call(task_operations.steps, task_id, limit=STEPS_MAX)
        if steps:  # then the agent is a coding agent
            found[task_id] = TaskWork(steps, *fold_downloads(calls.get(task_id, ())))
        else:
            found[task_id] = TaskWork([], calls.get(task_id, []), None)
    return found


async def _calls_of(view: View, turns: Sequence[Turn]) -> dict[str, list[ShownCall]]:
    """Return the calls of the latest tasks, by task."""
    began = {turn["task_id"]: turn["at_ms"] for turn in reversed(turns)}
    last = list({turn["task_id"]: turn for turn in turns}.values())
    found = {task_id: _ended[task_id] for task_id in began if task_id in _ended}
    for turn in reversed(last[-TASKS_MAX:]):
        if (task_id := turn["task_id"]) in found:
            continue
        until_ms = turn["at_ms"] + SETTLED_MS if turn["kind"] == "answer" else wall_ms()
        lines = None
        with suppress(ControlError):  # a pool, or a node that is not trusted any more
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
    """Return False also for a call that waits for its approval, which the page shows in full."""
    return bool(call.capability) and call.kind != "you" and not call.function.startswith(_NO_TOOLS)
