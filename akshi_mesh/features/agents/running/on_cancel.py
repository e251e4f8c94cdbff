"""Notify a `url` agent's A2A server when a task is cancelled or times out on this node.

The guest registers the cancel request as soon as it knows the server's task ID. The request is
stored, so it survives the guest's process and a restart. It is only resent if the node stops while
sending it.
"""

import json
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final, NoReturn

import trio

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents.tables import REQUESTS
from akshi_mesh.process.containment import contained
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.audit import AuditEvent
from sandbox.capabilities.http_fetch import HttpPort, OutboundRequest, read_fetch
from sandbox.errors import PortRefused
from sandbox.ports import TaskRun
from sandbox.rules.approvals import RULE_DEFAULT
from sync.errors import UnknownTask
from sync.storage.database import Database
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

AT_ONCE: Final = 8  # concurrent requests; removing trust in a peer cancels all of its tasks at once


@dataclass(eq=False, repr=False)
class CancelRequests:
    """Sends the registered cancel requests. Start it with ``await nursery.start(requests.run)``.

    Attributes:
        view: returns a task that this node received.
        wait_changed: waits until any of the given tasks changes.
        wait_confirmed: waits while the node's hold covers the given agent.
        note: writes an audit record of the cancel request.
    """

    database: Database
    agents: Mapping[str, AgentSpec]
    http: HttpPort
    _: KW_ONLY
    view: Callable[[bytes], TaskView]
    wait_changed: Callable[[Iterable[bytes]], Awaitable[None]]
    wait_confirmed: Callable[[AgentSpec | None], Awaitable[None]]
    is_stopped: Callable[[str], bool]
    note: Callable[[str, str], None]

    def __post_init__(self) -> None:
        self.database.create((REQUESTS,))
        self._nursery: trio.Nursery | None = None
        self._sending = trio.CapacityLimiter(AT_ONCE)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Watch every task that has registered a cancel request. Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for (task_id,) in self.database.rows("SELECT task_id FROM task_cancel_requests"):
                nursery.start_soon(self._follow, task_id)
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    @refuse_without_storage()
    def keep(self, task: TaskRun, request_json: str) -> None:
        sql = "INSERT INTO task_cancel_requests VALUES (?, ?) ON CONFLICT DO NOTHING"
        self.database.execute(sql, (task.id, request_json))
        if self.database.changes() and self._nursery is not None:
            self._nursery.start_soon(self._follow, task.id)

    def is_kept(self, task_id: bytes) -> bool:
        sql = "SELECT 1 FROM task_cancel_requests WHERE task_id = ?"
        return bool(self.database.value(sql, (task_id,)))

    async def _follow(self, task_id: bytes) -> None:
        with contained("agent.not_cancelled", id=task_id.hex()):
            with suppress(UnknownTask):
                while not (view := self.view(task_id)).is_ended:
                    await self.wait_changed([task_id])
                if _was_given_up(view):
                    await self.wait_confirmed(self.agents.get(view.agent))
                    async with self._sending:
                        await self._send(view)
            with self.database.transaction():
                self.database.execute(
                    "DELETE FROM task_cancel_requests WHERE task_id = ?", (task_id,)
                )

    async def _send(self, task: TaskView) -> None:
        """Send the HTTP request that an agent registered for cancelling `task` on a remote server.

        Do nothing if the agent's current permissions no longer allow that request.
        """
        sql = "SELECT request FROM task_cancel_requests WHERE task_id = ?"
        stored = self.database.value(sql, (task.id,))
        spec = self.agents.get(task.agent)
        if stored is None or spec is None or not self._may_ask(spec):
            return
        request = read_fetch(json.loads(stored))
        if not any(rule.covers(request.url, request.method) for rule in spec.endpoints):
            return
        self.note(spec.name, f"task {task.id.hex()[:8]} at {request.url.origin}")
        outbound = OutboundRequest(
            spec.name,
            request.url,
            request.method,
            request.headers,
            request.body,
            rules=spec.endpoints,
            timeout_s=request.timeout_ms / 1_000,
            stop_reason=lambda: None if self.agents.get(spec.name) is spec else "changed",
        )
        with suppress(PortRefused):  # best effort; the server may keep running the task
            await self.http.fetch(outbound)

    def _may_ask(self, spec: AgentSpec) -> bool:
        """Return whether the node may send an HTTP cancel request on this agent's behalf.

        The agent must be a proxy for a remote server (it has a `url`), and must not be stopped. Its
        approval rule for HTTP requests must be "high" (only high-risk ones need approval) or
        "never".
        """
        when = spec.approval.get(Capability.HTTP_FETCH, RULE_DEFAULT).when
        return bool(spec.url) and when in {"high", "never"} and not self.is_stopped(spec.name)


def _was_given_up(task: TaskView) -> bool:
    """Return whether a finished task was cancelled or timed out."""
    if task.state is not TaskState.FAILED:
        return task.state is not TaskState.COMPLETED
    return json.loads(task.result or "{}").get("metadata", {}).get("code") in {"timeout", "expired"}


def attach(node: NodeContext) -> None:
    """Register the service that forwards task cancellations to remote servers with `node`."""

    def is_stopped(agent: str) -> bool:
        states = {info["name"]: info["state"] for info in node.status()["agents"]}
        return states.get(agent, "stopped") == "stopped"

    def note(agent: str, what: str) -> None:
        node.audit.note(AuditEvent.AGENT, subject=agent, code="cancel", detail=what, agent=agent)

    node.ports.on_cancel = requests = CancelRequests(
        node.database,
        node.agents,
        node.http,
        view=lambda task_id: node.mesh.tasks.views.get(task_id, "received"),
        wait_changed=node.router.wait_changed,
        wait_confirmed=node.hold.wait_for_agent,
        is_stopped=is_stopped,
        note=note,
    )
    node.runs.append(requests.run)
