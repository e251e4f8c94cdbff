"""Serve an agent's host calls that send subtasks, wait for them and cancel them.

Writes join the host call's transaction, so a subtask reaches a peer only after that commits. A
task's *chain* lists the agents that delegated it, and its *scope* limits its capabilities.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Protocol

import trio

from akshi_mesh.features.agents.running.attempts import originator_of
from akshi_mesh.features.agents.running.deadlocks import DeadlockCheck
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.keys import Did
from identity.trust import Scope
from sandbox.capabilities.a2a import AgentAddress
from sandbox.errors import FaultCode, PortRefused
from sandbox.pacing.spans import OFF, SpanKind, Tracer, current_traceparent
from sandbox.ports import EndedTask
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import MalformedTask, SubmitRefused, UnknownTask
from sync.tasks.events import ProgressMade
from sync.tasks.label_bits import LabelBits, without_bits
from sync.tasks.lifetime import subtask_expiry_ms
from sync.tasks.pools import key_of, tag_of
from sync.tasks.rows import ReceivedTask
from sync.tasks.sender import NewTask, Origin
from sync.tasks.states import TaskState
from sync.tasks.store import TaskStore

# Takes a task's agent, originator, chain and scope, and returns the scope for its subtasks.
ScopeOf = Callable[[str, str, tuple[str, ...], Scope | None], Scope | None]


class TaskChanges(Protocol):
    """A source of events about changed tasks."""

    is_linked: set[bytes]  # the keys of the connected peers

    async def wait_changed(self, task_ids: Iterable[bytes]) -> None:
        """Wait for the next change of any of these tasks."""


@dataclass(eq=False, repr=False)
class TaskAdapter:
    """Lets this node's agents send subtasks to other agents. Implements `TaskPort`."""

    mesh: SyncEngine
    tables: TaskStore
    router: TaskChanges
    clock: Callable[[], Moment]
    waits: DeadlockCheck
    _: KW_ONLY
    scope_of: ScopeOf
    tracer: Tracer = OFF
    # Returns a task's data flow label, which its subtasks carry.
    label_bits: Callable[[bytes], LabelBits | None] = lambda _: None
    # Whether a subtask is *detached*: its node is offline, so its result will be posted to the
    # conversation later instead of being returned.
    is_detached: Callable[[bytes], bool] = lambda _: False
    unconfirmed: Callable[[bytes], Sequence[bytes]] = lambda _: ()  # see `Cleanups.unconfirmed`

    @refuse_without_storage()
    def send(
        self,
        *,
        task_id: bytes,
        number: int,
        from_agent: str,  # noqa: ARG002 - the chain ends with it
        chain: tuple[str, ...],
        target: str,
        parts_json: str,
        expires_ms: int,
        context_id: str | None = None,
        builtin: str = "",
    ) -> str:
        address = AgentAddress.parse(target)
        try:
            peer = key_of(address.node)
            parent = self._received(task_id)
            scope = self._scope_of(parent)
            if scope is not None and scope.names_peers:
                scope = self.mesh.support.scope_for(peer, scope, chain, is_pool=bool(tag_of(peer)))
            with self.tracer.span(f"send {address.agent}", SpanKind.PRODUCER, peer=address.node):
                subtask = NewTask(
                    peer=peer,
                    agent=address.agent,
                    parts=parts_json,
                    chain=chain,
                    origin=Origin(task_id, number),
                    context_id=context_id,
                    expires_ms=subtask_expiry_ms(parent, expires_ms),
                    extends_to_ms=expires_ms if parent.extends_to_ms else 0,
                    scope=scope,
                    traceparent=current_traceparent(),
                    label=self.label_bits(task_id),
                    builtin=builtin,
                )
                subtask_id, effects = self.mesh.tasks.submit(subtask, self.clock())
        except MalformedTask as refusal:
            raise PortRefused(FaultCode.INVALID, str(refusal)) from refusal
        except SubmitRefused as refusal:
            raise PortRefused(FaultCode.NOT_ALLOWED, str(refusal)) from refusal
        self.mesh.after_commit(effects)
        return subtask_id.hex()

    def _scope_of(self, task: ReceivedTask) -> Scope | None:
        """Return the current permission limits of a task, which also apply to its subtasks."""
        sender = str(Did(task.peer))
        me = str(Did(self.mesh.me))
        originator = originator_of(sender, me, task.chain)
        # A conversation that continues on this node keeps the limits of the device that began it.
        named = task.named_context
        chain = task.chain if named is None else (str(Did(named.device)),)
        return self.scope_of(task.agent, originator, chain, task.scope)

    async def wait(
        self, *, task_id: bytes, ids: Sequence[str], timeout_s: float
    ) -> EndedTask | None:
        """Return the first of the subtasks `ids` to finish.

        Return None after `timeout_s`, or as soon as all of them are detached. Raises PortRefused if
        the wait would deadlock this node's agents.
        """
        pending = [bytes.fromhex(text) for text in ids]
        agent = self._received(task_id).agent
        targets = self._blocking_agents(pending)
        if self.waits.would_deadlock(task_id, agent, targets):
            why = f"deadlock: {', '.join(sorted(targets))} waits for {agent} itself"
            raise PortRefused(FaultCode.NOT_ALLOWED, why)
        with self.waits.waiting(task_id, agent, targets), trio.move_on_after(timeout_s):
            while True:
                if not targets:  # otherwise all subtasks run here, so none can be detached
                    pending = [subtask for subtask in pending if not self.is_detached(subtask)]
                if not pending:
                    break
                unconfirmed = self.unconfirmed(task_id)
                ended = self.tables.sent.first_ended(
                    [id for id in pending if id not in unconfirmed]
                )
                if ended is not None:
                    return EndedTask(ended.id.hex(), without_bits(ended.report))
                await self.router.wait_changed(pending)
        return None

    def is_at_work(self, id: str) -> bool:
        """Return whether the subtask `id` has started, on a node that is still reachable."""
        task = self.tables.sent.get(bytes.fromhex(id))
        if task is None or task.state is TaskState.SUBMITTED:
            return False
        # A task that just finished also counts, because the next wait returns its result.
        is_reachable = task.peer == self.mesh.me or task.peer in self.router.is_linked
        return is_reachable or task.ended_ms is not None

    def _blocking_agents(self, subtask_ids: Sequence[bytes]) -> frozenset[str]:
        """Return the local agents that a wait for the first of these subtasks depends on."""
        sent = [task for task in map(self.tables.sent.get, subtask_ids) if task is not None]
        if any(task.peer != self.mesh.me or task.ended_ms is not None for task in sent):
            return frozenset()  # a remote or finished subtask can end the wait by itself
        return frozenset(task.agent for task in sent)

    def _received(self, task_id: bytes) -> ReceivedTask:
        task = self.tables.received.get(task_id)
        assert task is not None, "only a task on this node can make host calls"
        return task

    @refuse_without_storage()
    def cancel(self, *, task_id: bytes, id: str) -> None:  # noqa: ARG002 - interface
        try:
            self.mesh.after_commit(self.mesh.tasks.cancel(bytes.fromhex(id), self.clock()))
        except UnknownTask as unknown:
            raise PortRefused(FaultCode.INVALID, str(unknown)) from unknown

    @refuse_without_storage()
    def progress(self, *, task_id: bytes, text: str) -> None:
        self.mesh.after_commit(self.mesh.tasks.handle(ProgressMade(task_id, text), self.clock()))
