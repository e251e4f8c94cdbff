"""List and count tasks in small batches, to avoid blocking the event loop."""

import heapq
import json
import math
import re
from collections import Counter, deque
from collections.abc import (
    Callable,
)
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.task.operations import (
    AgentDay,
    Outcome,
    TaskInfo,
    TaskPage,
    TaskSpan,
)
from akshi_mesh.features.task.outcome import outcome_of
from sandbox.pacing.rate import LoopShare, settle
from sync.clock import DAY_MS, Moment
from sync.engine import SyncEngine
from sync.errors import UnknownTask
from sync.storage.database import Database
from sync.tasks.lists import (
    MS_MAX,
    OPEN,
    UNSUCCESSFUL,
    OfClient,
    Place,
    TaskLists,
    Wanted,
)
from sync.tasks.states import FINAL_STATES, TaskState
from sync.tasks.views import Role, TaskView

BATCH_ROWS: Final = 8  # tasks per query; each may have a large result
# A listing works this long before it yields. On a busy node, every yield is a long wait.
STRETCH_MS: Final = 5.0
SPANS_MAX: Final = 64
PAGE_MAX: Final = 100
PAGE_CHARS: Final = 1 << 20  # a page ends after this much result text, about 10 ms to serialize
COUNTED_MAX: Final = 1_000  # counting an API client's tasks stops here
PAGE_CURSOR: Final = re.compile(r"[0-9]{1,18}\.[0-9]{1,18}")


@dataclass(eq=False, repr=False)
class TaskListing:
    """Lists tasks. `info` converts a task to its API form, and `me` is this node's key."""

    database: Database
    mesh: SyncEngine
    _: KW_ONLY
    me: bytes
    info: Callable[[TaskView], TaskInfo]
    is_held: Callable[[TaskView], bool]
    name_of: Callable[[bytes], str]
    clock: Callable[[], Moment]

    def __post_init__(self) -> None:
        self._lists = TaskLists(self.database)
        self._day_counts_at = (0, 0, 0)
        self._day_counts: list[AgentDay] = []

    async def of_client(self, wanted: OfClient, *, after: str, limit: int) -> TaskPage:
        """Return a page of an API client's tasks. Raises BadRequest if `after` is malformed."""
        limit = max(1, min(limit, PAGE_MAX))
        infos: list[TaskInfo] = []
        cursor = ""
        size = 0
        found = await self._latest(wanted, _parse_cursor(after), limit + 1)
        for number, (task_id, place) in enumerate(found, start=1):
            with suppress(UnknownTask):  # the task was purged after it was listed
                view = self.mesh.tasks.views.get(task_id, "sent")
                infos.append(self.info(view))
                size += len(view.result or "")
            await settle()
            is_more = number < len(found) or len(found) > limit
            if is_more and (len(infos) == limit or size > PAGE_CHARS):
                cursor = "{}.{}".format(*place)
                break
        count = len(infos)
        if after or cursor:
            count = len(await self._latest(wanted, _parse_cursor(""), COUNTED_MAX))
        return TaskPage(tuple(infos), cursor, count)

    async def _latest(
        self, wanted: OfClient, before: Place | None, most: int
    ) -> list[tuple[bytes, Place]]:
        """Return the ids and cursors of an API client's newest tasks, up to `most`."""
        found: list[tuple[bytes, Place]] = []
        while before is not None and len(found) < most:
            page = self.mesh.tasks.views.lists.of_client(wanted, before)
            found += page.tasks
            before = page.below
            await trio.lowlevel.checkpoint()
            await settle()
        return found[:most]

    def _ms_ago(self, waiting_over_s: float) -> int:
        if not 0 <= waiting_over_s < math.inf:
            raise BadRequest(f"waiting_over_s must be 0 or more seconds, not {waiting_over_s}")
        return int(max(0.0, self.clock().wall_ms - waiting_over_s * 1_000))

    async def listed(
        self,
        *,
        state: str | None,
        agent: str = "",
        text: str = "",
        before_ms: int | None = None,
        before: str = "",
        is_brief: bool = False,
        outcome: Outcome | None = None,
        is_paused: bool = False,
        waiting_over_s: float | None = None,
        limit: int,
    ) -> list[TaskInfo]:
        """Return the newest sent and received tasks that match the filters.

        A cursor holds a row number for each of the two tables, so that neither equal times nor new
        and deleted tasks can shift the next page.
        """
        before_ms = MS_MAX if before_ms is None else before_ms
        if waiting_over_s is not None:
            before_ms = min(before_ms, self._ms_ago(waiting_over_s))
        is_open = is_paused or waiting_over_s is not None
        stored_state = _stored_state(state, outcome, is_open=is_open)
        wanted = Wanted(before_ms, agent, text, stored_state, is_brief)

        def matches(view: TaskView) -> bool:
            if state not in {None, OPEN, view.state} or (is_open and view.is_ended):
                return False
            if outcome is not None:
                return view.is_ended and outcome == outcome_of(
                    view, json.loads(view.result or "{}")
                )
            return not is_paused or self.is_held(view)

        sent_below, received_below = _parse_cursor(before)
        below: dict[Role, int] = {
            "sent": min(sent_below, self._lists.start("sent")),
            "received": min(received_below, self._lists.start("received")),
        }
        share = LoopShare(burst_ms=math.inf, stretch_ms=STRETCH_MS)

        async def newest(role: Role, wanted: Wanted) -> list[tuple[TaskView, int]]:
            found: list[tuple[TaskView, int]] = []
            position = below[role]
            while len(found) < limit and position:
                with share:
                    # A local task is both sent and received. List it once, as sent.
                    page = self.mesh.tasks.views.list(
                        role, wanted, limit=BATCH_ROWS, below=position, besides=self.me
                    )
                rows = zip(page.tasks, page.numbers, strict=True)
                found += [row for row in rows if matches(row[0])]
                position = page.below
                await share.settle()
            return found

        sent = await newest("sent", wanted)
        if len(sent) >= limit > 0:  # older received tasks cannot make it into the result
            wanted = replace(wanted, since_ms=sent[limit - 1][0].created_ms)
        received = await newest("received", wanted)
        merged = heapq.merge(sent, received, key=lambda row: -row[0].created_ms)
        infos: list[TaskInfo] = []
        for view, number in list(merged)[: max(0, limit)]:
            below[view.role] = number
            with share:
                infos.append({**self.info(view), "cursor": f"{below['sent']}.{below['received']}"})
            await share.settle()
        return infos

    def spans(self, task_id: bytes) -> list[TaskSpan]:
        """Return the timing of a task and its subtasks, at most SPANS_MAX entries in all."""
        first = self.mesh.tasks.views.get(task_id)
        found = [self._span(first, made_by=b"")]
        pending = deque([first.id])
        while pending:
            parent = pending.popleft()
            for view in self.mesh.tasks.views.made_by(parent, limit=SPANS_MAX - len(found)):
                found.append(self._span(view, made_by=parent))
                pending.append(view.id)
        return found

    def _span(self, view: TaskView, *, made_by: bytes) -> TaskSpan:
        is_here = view.role == "received" or view.peer == self.me
        return TaskSpan(
            view.id.hex(),
            made_by.hex(),
            "self" if is_here else self.name_of(view.peer),
            view.agent,
            view.title,
            view.state.value,
            view.created_ms,
            view.ended_ms,
        )

    async def today(self) -> list[AgentDay]:
        """Count today's finished tasks per agent.

        The result is cached until a task starts or ends.
        """
        now_ms = self.clock().wall_ms
        since_ms = now_ms - now_ms % DAY_MS
        state = (since_ms, *self._lists.progress())
        if state != self._day_counts_at:
            completed = Counter[str]()
            failed = Counter[str]()
            below: int | None = None
            while below != 0:
                page = self._lists.ended_since(since_ms, below)
                for agent, count, others in page.tasks:
                    completed[agent] += count
                    failed[agent] += others
                below = page.below
                await trio.lowlevel.checkpoint()
            self._day_counts = [AgentDay(name, completed[name], failed[name]) for name in completed]
            self._day_counts_at = state
        return self._day_counts


def _stored_state(state: str | None, outcome: Outcome | None, *, is_open: bool) -> str:
    """Return the narrowest `Wanted.state` for these filters, so that SQL skips most other tasks."""
    if state is not None:
        return state if state in FINAL_STATES else OPEN
    if outcome is not None:
        return TaskState.COMPLETED if outcome == "completed" else UNSUCCESSFUL
    return OPEN if is_open else ""


def _parse_cursor(cursor: str) -> Place:
    """Parse a page cursor. An empty cursor means the first page."""
    if not cursor:
        return MS_MAX, MS_MAX
    if not PAGE_CURSOR.fullmatch(cursor):
        raise BadRequest("invalid page cursor; pass the cursor that the previous page returned")
    at_ms, number = map(int, cursor.split("."))
    return at_ms, number
