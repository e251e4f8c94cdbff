"""The task pages: the list, the form for sending a task, and a task's timeline."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

import trio
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.agents import operations as agents_operations
from akshi_mesh.features.approvals import operations as approvals_operations
from akshi_mesh.features.audit import operations as audit_operations
from akshi_mesh.features.audit.operations import AuditLine
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo, TaskSpan, TaskState, TimelineEntry
from akshi_mesh.gateways.dashboard.host_calls import DOES, ShownCall, host_calls
from akshi_mesh.gateways.dashboard.messages import diff_in, file_in, path_of, shown_parts
from akshi_mesh.gateways.dashboard.refusals import offers_of_task
from akshi_mesh.gateways.dashboard.task_status import describe_status
from akshi_mesh.gateways.dashboard.tool_calls import fold_downloads
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from akshi_mesh.presentation import human
from sandbox.formats.plain_text import truncate

PAGE: Final = 50
PAUSED_MAX: Final = 10  # on the home page; one bug can pause thousands
ERROR_CHARS: Final = 200
LANES_MAX: Final = 12
RECORDS_MAX: Final = 300
AFTER_MS: Final = 60_000  # the other node signs the result after the task has ended
# The choices of the list's filter, as (label, arguments of `list_`). Except for the first, each
# finds exactly the rows that have its label.
FILTERS: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    "open": ("unfinished", {"state": "open"}),
    "paused": ("paused", {"is_paused": True}),
    TaskState.COMPLETED: (TaskState.COMPLETED.label, {"state": TaskState.COMPLETED}),
    **{
        state: (state.label, {"state": state, "outcome": "failed"})
        for state in (TaskState.FAILED, TaskState.CANCELED, TaskState.REJECTED)
    },
    "rejected": ("rejected", {"outcome": "rejected"}),
    "unknown": ("outcome unknown", {"outcome": "unknown"}),
}
# The badge for each status in a timeline, as (style, label). Others are warnings with their name.
_BADGES: Final = {
    "done": ("fine", "done"),
    "approved": ("fine", "approved"),
    "sent": ("fine", "done"),
    "ended": ("fine", "ended"),
    "running": ("fine", "in progress"),
    "awaited": ("fine", "in progress"),
    "waiting": ("you", "waiting for you"),
    "failed": ("bad", "failed"),
    "denied": ("bad", "denied"),
    "expired": ("bad", "no answer"),
    "unknown": ("warn", "outcome unknown"),
}
_BY_OWNER: Final = re.compile(r"\Aby self(?=[:,]|\Z)")
_SHOWN_AS_ENTRIES: Final = ("step.end", "task.decide")  # host functions
_KINDS: Final = {"normal": "fine", "warning": "warn", "error": "bad"}  # badge styles


def title_of(task: TaskInfo | TaskSpan) -> str:
    title = task.title if isinstance(task, TaskSpan) else task["title"]
    return f"{title}…" if len(title) == operations.TITLE_CHARS else title or "without text"


def took(ms: int) -> str:
    """Format a duration for display.

    >>> took(0), took(183), took(2_040), took(90_000)
    ('0 ms', '183 ms', '2.0 s', '1 min 30 s')
    """
    if ms < 1_000:
        return f"{ms} ms"
    if ms < 60_000:
        return f"{ms / 1_000:.1f} s"
    minutes, seconds = divmod(ms // 1_000, 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min {seconds} s"


def row(task: TaskInfo, names: dict[str, str], asking: set[str]) -> dict[str, Any]:
    """Return the template variables for one row of the task list.

    `names` maps DIDs to node names. `asking` has the IDs of the tasks that await approval.
    """
    state = TaskState(task["state"])
    kind = _KINDS[state.severity]
    label = state.label
    icon = "clock" if not state.is_final else "cross" if kind == "warn" else ""
    is_held = task.get("is_held", False)
    if task["id"] in asking or is_held:
        kind = "you"
        label = "paused" if is_held else "waiting for you"
        icon = ""
    elif task.get("is_stopping"):
        kind = "warn"
        label = "cleaning up" if task.get("is_cleaning_up") else "stopping"
        icon = "clock"
    elif not task["final"] and task["why"]:
        kind = "warn"
        label = "waiting"
        icon = "clock"
    elif task.get("outcome") == "unknown":
        kind = "warn"
        label = "outcome unknown"
        icon = ""
    elif task.get("outcome") == "rejected":
        kind = "warn"
        label = "rejected"
        icon = "cross"
    peer = names.get(task["peer"], task["peer"])
    is_sent = task["direction"] == "sent"
    return {
        **task,
        "title": title_of(task),
        "is_held": is_held,
        "is_title_cut": len(task["title"]) == operations.TITLE_CHARS,
        "waits": describe_status(task) if label == "waiting" else "",
        "stage": "" if state is TaskState.COMPLETED else task.get("stage", ""),
        "kind": kind,
        "words": label,
        "icon": icon,
        "where": f"on {peer}" if is_sent else "",
        "by": "" if is_sent or task["direction"] == "local" else f"for {peer}",
        "took": took(max(0, task["updated_ms"] - task["created_ms"])) if task["final"] else "",
    }


async def asking_tasks(view: View) -> dict[str, str]:
    """Map each local task that is waiting for approval to the ID of its request."""
    if not view.node["approvals_waiting"]:
        return {}
    questions = await view.call(approvals_operations.list_)
    own = (
        request for request in questions if request["name"] == "self" and request["answer"] is None
    )
    return {request["task_id"]: request["id"] for request in own}


async def paused(view: View) -> list[dict[str, Any]]:
    """Return table rows for the newest tasks that this node has paused, with their errors."""
    if not view.node["tasks_held"]:
        return []
    found = await view.call(operations.list_, is_brief=True, is_paused=True, limit=PAGE)
    rows = []
    for info in [info for info in found if info["direction"] != "sent"][:PAUSED_MAX]:
        error = (await view.call(operations.get, info["id"])).get("error", "")
        last_line = error.rstrip().rpartition("\n")[2]
        rows.append(row(info, view.past_names, set()) | {"error": truncate(last_line, ERROR_CHARS)})
    return rows


async def tasks(view: View) -> Response:
    wanted = {name: view.query.get(name, "").strip() for name in ("text", "agent", "state")}
    before = view.query.get("before", "")
    _, chosen = FILTERS.get(wanted["state"], ("", {"state": None}))
    found = await view.call(
        operations.list_,
        **chosen,
        agent=wanted["agent"],
        text=wanted["text"],
        before=before if re.fullmatch(r"[0-9]{1,18}\.[0-9]{1,18}", before) else "",
        is_brief=True,
        limit=PAGE,
    )
    names = view.past_names
    asking = set(await asking_tasks(view))
    agents = sorted(agent["name"] for agent in view.node["agents"])
    older = {**wanted, "before": found[-1]["cursor"]} if len(found) == PAGE else None
    return view.page(
        "tasks.j2",
        tasks=[row(task, names, asking) for task in found],
        wanted=wanted,
        is_filtered=any(wanted.values()) or bool(before),
        older=older and urlencode(older),
        states={key: label for key, (label, _) in FILTERS.items()},
        agents=agents,
        targets=agents + [f"{peer['name'] or peer['did']}/" for peer in view.node["peers"]],
    )


async def send(view: View) -> Response:
    target = view.form.get("target", "").strip()
    text = view.form.get("text", "")
    if not text.strip():
        raise BadRequest("enter the text of the task")
    if "/" not in target:
        target = f"self/{target}"
    task = await view.call(operations.send, target, text, is_lasting=True)
    return view.go(f"/tasks/{task['id']}")


async def cancel(view: View) -> Response:
    info = await view.call(operations.cancel, view.path["id"])
    return view.go(_page_after(view), flash=_after_cancel(info))


def _page_after(view: View) -> str:
    return "/" if view.form.get("from") == "home" else f"/tasks/{view.path['id']}"


def _after_cancel(info: TaskInfo) -> str:
    """Describe what a request to cancel the task has achieved."""
    state = TaskState(info["state"])
    if info["final"] and state is not TaskState.CANCELED:
        return f"Nothing was stopped, because the task had already ended ({state.label})."
    done = "Cancelled." if info["final"] else "The task was told to stop, but may still finish."
    return f"{done} What it has already done is not undone."


async def resume(view: View) -> Response:
    await view.call(operations.resume, view.path["id"])
    return view.go(_page_after(view), flash="Resumed the task.")


async def resume_all(view: View) -> Response:
    resumed = await view.call(operations.resume_all)
    return view.go("/", flash=f"Resumed {human.plural(len(resumed), 'task')}.")


# --- one task -------------------------------------------------------------------------------------


async def task(view: View) -> Response:
    info = await view.call(operations.get, view.path["id"], with_input=True)
    spans = await view.call(operations.spans, info["id"])
    lines = await records_of(view, spans)
    entries = await view.call(operations.timeline, info["id"])
    asking = await asking_tasks(view)
    steps = await view.call(operations.steps, info["id"]) if info.get("step_count") else []
    parts, text = _question_or_result(info)
    files = f"/tasks/{info['id']}/file?"
    page = partial(
        view.page,
        "task.j2",
        steps=steps,
        task=row(info, view.past_names, set(asking)),
        answer=(parts or text) and {"text": text, "is_own": False, **shown_parts(parts, files)},
        diff=await diff_in(view, info["id"], parts),
        chat=await _chat_of(view, info["id"]),
        why=info["why"],
        reason=describe_status(info, entries),
        question=asking.get(info["id"], ""),
        is_signed=any(line["event"] == "receipt" for line in lines),
        offers=await offers_of_task(view, info, lines),
        labelled=await view.call(agents_operations.task_label, bytes.fromhex(info["id"])),
        line=Timeline.of(spans, host_calls(lines), entries, has_steps=bool(steps)),
    )
    return await trio.to_thread.run_sync(page)  # a long result takes time to escape


def _question_or_result(info: TaskInfo) -> tuple[list[dict[str, Any]], str]:
    """Return the parts and text of a task's open question or, if there is none, its result."""
    if question := info.get("question"):
        return question["message"]["parts"], question["text"]
    artifacts = (info.get("result") or {}).get("artifacts", ())
    return [part for artifact in artifacts for part in artifact["parts"]], info["text"]


async def _chat_of(view: View, task_id: str) -> dict[str, Any] | None:
    """Return the conversation that a task belongs to, with its dashboard URLs.

    Return None if the task cannot be opened as a chat.
    """
    found = await view.call(operations.conversation_of, task_id)
    if found is None:
        return None
    target = view.address_of(found["target"])
    return {**found, "path": path_of(target), "page": path_of(target, found["context_id"])}


async def download(view: View) -> Response:
    info = await view.call(operations.get, view.path["id"])
    return await file_in(view, info["id"], _question_or_result(info)[0])


async def records_of(view: View, spans: Sequence[TaskSpan]) -> list[AuditLine]:
    """Return this node's audit records for the given tasks."""
    ends = [span.ended_ms for span in spans]
    return await view.call(
        audit_operations.of_tasks,
        [span.id for span in spans],
        since_ms=min(span.began_ms for span in spans),
        until_ms=None if None in ends else max(filter(None, ends)) + AFTER_MS,
        limit=RECORDS_MAX,
    )


@dataclass(frozen=True, slots=True)
class Lane:
    """One agent's row in the timeline, with its tasks as bars and its host calls as marks."""

    agent: str
    node: str
    y: int
    bars: list[tuple[float, float]]  # (start, width) in percent
    marks: list[tuple[float, str]]


@dataclass(frozen=True, slots=True)
class LineStep:
    """One step, decision, call or subtask, as a row in the table below a task's chart."""

    after: str
    agent: str
    what: str
    detail: str
    kind: str
    verdict: str


@dataclass(frozen=True, slots=True)
class Timeline:
    """The timeline of a task and its subtasks. Horizontal positions are percentages."""

    lanes: list[Lane]
    sends: list[tuple[float, int, int]]  # (x, source lane y, destination lane y)
    ticks: list[tuple[float, str]]
    border_y: int  # the divider between local and remote lanes, or 0
    height: int
    steps: list[LineStep]
    left_out: int

    @classmethod
    def of(
        cls,
        spans: Sequence[TaskSpan],
        calls: Sequence[ShownCall],
        entries: Sequence[TimelineEntry] = (),
        *,
        has_steps: bool = False,
    ) -> Timeline:
        began = min(span.began_ms for span in spans)
        known = [span.ended_ms or span.began_ms for span in spans]
        known += (entry["at_ms"] for entry in entries)
        ended = max([*known, *(call.at_ms for call in calls), began + 1])
        scale = 98 / (ended - began)

        def place(at_ms: int) -> float:
            return round(1 + (min(max(at_ms, began), ended) - began) * scale, 2)

        # Local lanes come first, with a divider before the remote ones.
        names = sorted({(span.node != "self", span.node, span.agent) for span in spans})
        first = (spans[0].node != "self", spans[0].node, spans[0].agent)
        names.sort(key=lambda name: (name[0], name != first))
        is_mixed = names[0][0] != names[-1][0]
        shown = names[:LANES_MAX]
        lanes = {}
        for number, (is_other, node, agent) in enumerate(shown):
            y = 42 + 50 * number + (20 if is_other and is_mixed else 0)
            lanes[node, agent] = Lane(agent, node, y, [], [])
        lane_of = {span.id: lanes.get((span.node, span.agent)) for span in spans}
        sends = []
        for span in spans:
            lane = lane_of[span.id]
            maker = lane_of.get(span.made_by)
            if lane is None:
                continue
            start = place(span.began_ms)
            end = place(span.ended_ms or ended)
            lane.bars.append((start, round(max(end - start, 0.3), 2)))
            if maker is not None and maker is not lane:
                sends.append((start, maker.y, lane.y))
                if span.ended_ms is not None:
                    sends.append((end, lane.y, maker.y))
        for call in calls:
            if (lane := lane_of.get(call.task_id)) is not None:
                lane.marks.append((place(call.at_ms), call.mark))
        others = [lane.y for (node, _), lane in lanes.items() if node != "self"]
        return cls(
            list(lanes.values()),
            sends,
            [(1 + 98 * part / 4, took((ended - began) * part // 4)) for part in range(5)],
            border_y=min(others) - 36 if others and is_mixed else 0,
            height=max(lane.y for lane in lanes.values()) + 34,
            steps=_steps(spans, calls, entries, began, has_steps=has_steps),
            left_out=len(names) - len(shown),
        )


def _steps(
    spans: Sequence[TaskSpan],
    calls: Sequence[ShownCall],
    entries: Sequence[TimelineEntry],
    began: int,
    *,
    has_steps: bool,
) -> list[LineStep]:
    """Return the table rows of a task's timeline, oldest first.

    They are the steps, decisions and events in `entries`, and the `calls` of the task and its
    subtasks.

    Times are relative to `began`. If the agent reported its own progress steps (`has_steps`),
    progress calls are omitted and downloads are collapsed into one row.
    """
    agents = {
        span.id: span.agent if span.node == "self" else f"{span.agent} on {span.node}"
        for span in spans
    }
    steps = [
        (entry["at_ms"], _entry_row(entry, spans[0].agent, began))
        for entry in entries
        if entry["kind"] in ("step", "decision", "event", "gap")
    ]
    if has_steps:
        calls, folded = fold_downloads([call for call in calls if call.function != "task.progress"])
        if folded is not None:
            after = took(max(0, folded.at_ms - began))
            what = f"{folded.count} downloads from"
            line = LineStep(after, spans[0].agent, what, ", ".join(folded.hosts), "fine", "done")
            steps.append((folded.at_ms, line))
    for call in calls:
        if call.function == "a2a.send" and call.kind == "fine":
            continue  # the subtask gets its own row below
        is_entry = call.function in _SHOWN_AS_ENTRIES and call.task_id == spans[0].id
        if is_entry and call.verdict not in ("refused", "failed"):
            continue
        who = agents.get(call.task_id, call.agent)
        does = DOES[call.function] if call.kind == "fine" else f"tried to {call.does}"
        after = took(max(0, call.at_ms - began))
        steps.append((call.at_ms, LineStep(after, who, does, call.what, call.kind, call.verdict)))
    statuses = {entry.get("id"): entry["status"] for entry in entries}
    for span in spans[1:]:
        state = TaskState(span.state)
        kind = _KINDS[state.severity]
        words = state.label
        if statuses.get(span.id) in ("unknown", "rejected"):
            kind, words = _badge(statuses[span.id])
        maker = agents.get(span.made_by, "")
        what = f"asked {agents[span.id]}"
        after = took(max(0, span.began_ms - began))
        steps.append((span.began_ms, LineStep(after, maker, what, title_of(span), kind, words)))
    return [step for _, step in sorted(steps, key=lambda pair: pair[0])]


def _entry_row(entry: TimelineEntry, agent: str, began: int) -> LineStep:
    what = {"step": "ran the step", "decision": "asked for a decision"}.get(entry["kind"], "")
    if entry["kind"] == "event":
        what = "stored an event" if entry["status"] == "sent" else "waited for an event from"
    if entry["detail"]:  # the voters precede the agent's text, which could imitate them
        what += f", answered {_BY_OWNER.sub('by you', entry['detail'])}:"
    after = took(max(0, entry["at_ms"] - began))
    return LineStep(after, agent, what, entry["name"], *_badge(entry["status"] or "incomplete"))


def _badge(status: str) -> tuple[str, str]:
    return _BADGES.get(status, ("warn", status))


ROUTES = (
    Get("/tasks", tasks),
    Post("/tasks", send, again=tasks),
    Post("/tasks/~resume", resume_all),
    Get("/tasks/{id}", task),
    Get("/tasks/{id}/file", download),
    Post("/tasks/{id}/cancel", cancel),
    Post("/tasks/{id}/resume", resume),
)
