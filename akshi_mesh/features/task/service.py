"""Send, watch, cancel and explain tasks on a running node.

Text from a peer is untrusted: it could imitate our output, or suggest a command that grants the
peer access. It is therefore quoted, escaped and truncated, and never used as a hint.
"""

import json
import os
from collections import deque
from collections.abc import (
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Any, Final, cast

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.providers import Providers
from akshi_mesh.context.trusted_nodes import TrustedNodes, hint_for_name
from akshi_mesh.features.task.bulk import BulkTasks
from akshi_mesh.features.task.cancelling import cancel_task
from akshi_mesh.features.task.config import TasksConfig
from akshi_mesh.features.task.confirmations import TaskConfirmations
from akshi_mesh.features.task.conversations import OwnConversations, cursor_of, page_start
from akshi_mesh.features.task.correction import plan_correction
from akshi_mesh.features.task.delegation.subtasks import SCHEMA as DELEGATION_SCHEMA
from akshi_mesh.features.task.delegation.subtasks import Delegations
from akshi_mesh.features.task.delegation.watcher import DelegationWatcher
from akshi_mesh.features.task.erasing import TaskEraser
from akshi_mesh.features.task.forgetting import FORGET, ForgetService
from akshi_mesh.features.task.forgetting import SCHEMA as FORGET_SCHEMA
from akshi_mesh.features.task.listing import PAGE_MAX, TaskListing
from akshi_mesh.features.task.operations import (
    AgentStep,
    ConversationInfo,
    TaskInfo,
    TaskPage,
    TaskQuestion,
    TaskReplayed,
    TimelineEntry,
    Turn,
    Why,
)
from akshi_mesh.features.task.outcome import outcome_of
from akshi_mesh.features.task.posts.exchange import attach as attach_posts
from akshi_mesh.features.task.posts.store import SCHEMA as POSTS_SCHEMA
from akshi_mesh.features.task.removal import TaskRemover
from akshi_mesh.features.task.steps import StepAdapter, as_shown
from akshi_mesh.features.task.talk import ConversationAdapter
from akshi_mesh.features.task.timeline import TaskTimelines
from akshi_mesh.features.task.waits import WaitReporter
from akshi_mesh.features.task.watch import TaskWatcher
from akshi_mesh.features.task.why import ID_DIGITS, Explainer
from akshi_mesh.process.machine_clock import now
from akshi_mesh.router import SharedCommit
from identity.blobs import SCHEME, uploader
from identity.envelope import TASK_LIFE_MS_MAX
from identity.keys import Did
from identity.trust import Scope
from sandbox.agents.draft import DRAFT_PREFIX
from sandbox.agents.supervisor import Supervisor
from sandbox.agents.trace import Trace
from sandbox.capabilities.a2a import AgentAddress
from sandbox.capabilities.blobs import BlobPort
from sandbox.errors import MalformedInput, PortRefused
from sandbox.pacing.spans import OFF, SpanKind, Tracer, continuing, current_traceparent
from sandbox.ports import TaskRun
from sandbox.rules.approvals import Approval
from sandbox.rules.names import CLIENT
from sandbox.rules.permissions import read_scope
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.errors import MalformedTask, SubmitRefused, UnknownTask
from sync.storage.database import Database
from sync.tasks.conversations import MESSAGES_MAX, OF_DEVICES, account_of_client, sent_conversation
from sync.tasks.events import TaskResumed
from sync.tasks.lists import (
    OfClient,
    find_tasks,
)
from sync.tasks.messages import MESSAGE_ARTIFACT, artifact_parts, joined_text
from sync.tasks.pools import key_of, node_of, tag_of
from sync.tasks.questions import NewReply
from sync.tasks.running import Recordings, RunningTasks
from sync.tasks.sender import NewTask
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

LONG_WAIT_S = 1.0  # after a wait this long times out, ask the peer whether its agent is running
RESUMED_AT_ONCE = 32  # per event loop step; each task signs a message to its sender
# The tasks themselves are in the engine's tables.
TABLES: Final = (*FORGET_SCHEMA, *POSTS_SCHEMA, *DELEGATION_SCHEMA)
PREFIX_DIGITS_MIN = 8
TRACED_MAX: Final = 1_024  # tasks whose trace context is remembered for later wait spans
REPORTED_MAX: Final = 1_024  # questions remembered as already returned to a caller
REPEAT_S: Final = 1.0  # delay before such a question is returned again
_COMPACT: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


@dataclass(eq=False, repr=False)
class TaskService:
    """Implements the task operations for the owner and for API clients."""

    database: Database
    mesh: SyncEngine
    supervisor: Supervisor
    running: RunningTasks  # tracks running tasks, and those held for `task resume`
    recordings: Recordings  # recorded host calls of finished tasks
    _: KW_ONLY
    trust: TrustedNodes
    did: Did
    agents: Collection[str]  # the names of this node's agents
    explainer: Explainer
    wait_changed: Callable[[Iterable[bytes]], Awaitable[None]]  # until any of these tasks changes
    commit: SharedCommit  # runs a change to the engine in a shared transaction
    name_of: Callable[[bytes], str]  # returns a node's display name
    clock: Callable[[], Moment]
    providers: Providers = field(default_factory=Providers)
    blobs: BlobPort | None = None
    tracer: Tracer = OFF
    flushed: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint_if_cancelled  # `Flusher.wait`
    delegations: Delegations = field(init=False)  # set by `build`
    bulk: BulkTasks = field(init=False)  # set by `build`
    kept: OwnConversations = field(init=False)  # set by `build`
    remover: TaskRemover = field(init=False)  # set by `build`
    timelines: TaskTimelines = field(init=False)  # set by `build`
    confirmations: TaskConfirmations = field(init=False)  # set by `build`

    def __post_init__(self) -> None:
        self._me = self.did.public_key
        self.listing = TaskListing(
            self.database,
            self.mesh,
            me=self._me,
            info=self._info,
            is_held=self.explainer.is_held,
            name_of=self.name_of,
            clock=self.clock,
        )
        self.watcher = TaskWatcher(
            self.mesh,
            wait_changed=self.wait_changed,
            info=self.shown,
            question=self._question,
            placed=self.explainer.placed,
            flushed=self.flushed,
        )
        self._traced: dict[bytes, str] = {}  # trace context by task id, oldest first
        self.seen_failures: deque[bytes] = deque(maxlen=REPORTED_MAX)
        self._reported: dict[bytes, str] = {}  # last returned question id by task id, oldest first

    async def send(
        self,
        caller: Caller,
        target: str,
        parts: Sequence[Mapping[str, Any]],
        *,
        context_id: str | None,
        message_id: str | None,
        expires_s: float | None,
        is_lasting: bool = False,
        scope: Sequence[str] | None,
        metadata: Mapping[str, Any] | None = None,
        history: Sequence[Mapping[str, Any]] = (),
        references: Sequence[str] = (),
        given_id: str | None = None,
        at_least_once: bool = False,
        interrupt: bool = False,
        is_attended: bool = False,
        wait_s: float = 0.0,
    ) -> TaskInfo:
        if is_attended and caller.client is not None:
            raise Denied("only the owner's own chats may set `is_attended`")
        is_draft = caller.client is None and (message_id or "").startswith(DRAFT_PREFIX)
        template = await self.addressed(
            caller, target, scope=scope, expires_s=expires_s, is_draft=is_draft
        )
        peer = template.peer
        agent = template.agent
        if context_id is not None and caller.client is None:
            await self.kept.require_usable(peer, agent, context_id)
        turns = await self._turns_to_correct(caller, target, context_id) if interrupt else ()
        correction = plan_correction(turns, parts, message_id)
        now = self.clock()
        with self.tracer.span(f"send {agent}", SpanKind.PRODUCER, peer=node_of(peer)) as span:
            new_task = template._replace(
                parts=_COMPACT.encode(correction.parts),
                context_id=context_id,
                message_id=message_id,
                is_lasting=is_lasting,
                extends_to_ms=now.wall_ms + TASK_LIFE_MS_MAX if expires_s is None else 0,
                traceparent=current_traceparent(),
                metadata=metadata,
                history=history,
                references=references,
                given_id=given_id,
                at_least_once=at_least_once,
                is_attended=is_attended and (peer == self._me or self.trust.is_own_device(peer)),
            )
            task_id = await self.commit(partial(self.submit, new_task, now))
            if not isinstance(task_id, bytes):
                raise task_id
            if span is not None:
                span.is_kept = task_id not in self._traced  # drop the span of a duplicate send
                self._remember_trace(task_id, str(span.context))
        self._cancel_unfinished(caller, correction.interrupted)  # not if the task was refused
        return await self._wait_ended(self.mesh.tasks.views.get(task_id, "sent"), wait_s)

    async def addressed(
        self,
        caller: Caller,
        target: str,
        *,
        scope: Sequence[str] | None,
        expires_s: float | None,
        is_draft: bool = False,
    ) -> NewTask:
        """Check that `caller` may send to `target`, and return a task without a message."""
        bounds = self._bounds(caller, scope)
        await self._look_up(target)
        peer, agent = self._target(caller, target)
        if not (is_draft and peer == self._me):  # a draft needs no approved code
            self._require_available(peer, agent)
        chain = () if caller.client is None else self._client_chain(caller.client)
        if bounds is not None and bounds.names_peers:
            bounds = self.mesh.support.scope_for(peer, bounds, chain, is_pool=bool(tag_of(peer)))
        return NewTask(
            peer=peer,
            agent=agent,
            parts="",
            chain=chain,
            expires_ms=None if expires_s is None else self.clock().wall_ms + int(expires_s * 1000),
            scope=bounds and bounds.resolve_self(str(self.did)),
            client=caller.client,
        )

    def _bounds(self, caller: Caller, scope: Sequence[str] | None) -> Scope | None:
        """Return what a task may use: the requested `scope`, within the caller's own limit."""
        bounds = (
            None if scope is None else read_scope(scope, None, self.trust.store, is_for_task=True)
        )
        if caller.work is None:
            return bounds
        return caller.work if bounds is None else caller.work.intersection(bounds)

    def _require_available(self, peer: bytes, agent: str) -> None:
        """Raise ControlError if a task for `agent` on `peer` is known to be undeliverable."""
        if tag := tag_of(peer):
            self.providers.pool.require(tag)
        elif peer == self._me:
            self._refuse_changed_agent(agent)
        else:
            self._require_trusted(peer)

    def _remember_trace(self, task_id: bytes, traceparent: str) -> None:
        self._traced.setdefault(task_id, traceparent)
        if len(self._traced) > TRACED_MAX:
            del self._traced[next(iter(self._traced))]

    async def _turns_to_correct(
        self, caller: Caller, target: str, context_id: str | None
    ) -> list[Turn]:
        if not context_id:
            raise BadRequest("to interrupt a turn, name its conversation in `context_id`")
        return await self.turns(caller, target, context_id, limit=MESSAGES_MAX)

    def _cancel_unfinished(self, caller: Caller, task_ids: Sequence[str]) -> None:
        # Newest first, or a queued task would start when the one before it ends.
        for task_id in reversed(task_ids):
            if not self.view(caller, task_id).is_ended:
                self.cancel(caller, task_id)

    def submit(
        self, new_task: NewTask, now: Moment, *, prefetch: bool = False
    ) -> bytes | Exception:
        """Store a new task and return its id, or return the exception if it is refused.

        Raising would roll back the other changes in the shared transaction.
        """
        blobs = self.blobs if SCHEME in new_task.parts else None
        try:
            if blobs is not None:
                blobs.check(uploader(new_task.client), new_task.parts)
            task_id, effects = self.mesh.tasks.submit(new_task, now, prefetch=prefetch)
        except (SubmitRefused, MalformedTask, PortRefused) as refusal:
            return refusal
        if blobs is not None:
            blobs.share(uploader(new_task.client), new_task.parts, task_id=task_id)
        self.mesh.after_commit(effects)
        return task_id

    async def reply(
        self,
        caller: Caller,
        task_id: str,
        parts: Sequence[Mapping[str, Any]],
        *,
        message_id: str | None,
        question_id: str | None,
        metadata: Mapping[str, Any] | None,
        wait_s: float,
    ) -> TaskInfo:
        view = self.view(caller, task_id)
        if view.role == "sent":  # the caller's permission may have been revoked
            self._target(caller, f"{node_of(view.pool or view.peer)}/{view.agent}")
        elif self.mesh.tasks.views.of_own_device(view.id) is None:
            raise BadRequest(f"only its sender, {self.name_of(view.peer)}, can reply to this task")
        message_id = message_id or os.urandom(16).hex()
        new_reply = NewReply(view.id, _COMPACT.encode(parts), message_id, question_id, metadata)
        if refusal := await self.commit(partial(self._reply, new_reply, uploader(caller.client))):
            raise refusal
        return await self._wait_ended(self.mesh.tasks.views.get(view.id, view.role), wait_s)

    def _reply(self, new_reply: NewReply, holder: bytes) -> Exception | None:
        """Store a reply to an agent's question. Return None, or the exception if it is refused."""
        blobs = self.blobs if SCHEME in new_reply.parts else None
        try:
            if blobs is not None:
                blobs.check(holder, new_reply.parts)
            if (task := self.mesh.tasks.views.of_own_device(new_reply.task_id)) is not None:
                effects = self.mesh.tasks.receiver.asking.reply_here(task, new_reply, self.clock())
            else:
                effects = self.mesh.tasks.reply(new_reply, self.clock())
        except (SubmitRefused, MalformedTask, PortRefused, UnknownTask) as refusal:
            return refusal
        if blobs is not None:
            blobs.share(holder, new_reply.parts, task_id=new_reply.task_id)
        self.mesh.after_commit(effects)
        return None

    async def conversations(
        self,
        caller: Caller,
        target: str | None,
        *,
        before_ms: int | None,
        before: str = "",
        limit: int,
        of_devices: bool = False,
    ) -> list[ConversationInfo]:
        to = None if target is None else self._target(caller, target)
        start = page_start(before, before_ms)
        limit = max(1, min(limit, PAGE_MAX))
        table = self.mesh.tasks.views.conversations
        if of_devices and caller.client is None:
            await self.kept.copy_earlier()
            found = self.kept.page(to, of_devices=True, before=start, limit=limit)
        else:
            account = account_of_client(caller.client)
            found = table.of_account(account, to, before=start, limit=limit)
        return [{**self.kept.info(row), "cursor": cursor_of(row)} for row in found]

    async def turns(
        self,
        caller: Caller,
        target: str,
        context_id: str,
        *,
        limit: int,
        task_id: str | None = None,
    ) -> list[Turn]:
        """Return a conversation's messages, or [] if the caller has no such conversation."""
        await self._look_up(target)
        views = self.mesh.tasks.views
        named = sent_conversation(*self._target(caller, target), context_id, caller.client)
        if named.account == OF_DEVICES:
            await self.kept.copy_earlier()
        key = named.key
        found = views.conversations.get(key)
        if found is None or (found.account == OF_DEVICES and not self.kept.is_shown(found)):
            return []
        turns: list[Turn] = []
        for stored in views.conversations.messages(key, max(1, min(limit, MESSAGES_MAX))):
            if task_id not in {None, stored.task_id.hex()}:
                continue
            message = json.loads(stored.message)
            state = ""
            why = ""
            with suppress(UnknownTask):
                view = views.get(stored.task_id, None if caller.client is None else "sent")
                state = view.state.value
                why = self.explainer.briefly(view)[0]
            turns.append(
                {
                    "task_id": stored.task_id.hex(),
                    "kind": cast(Any, stored.kind),
                    "text": joined_text(message["parts"]),
                    "message": message,
                    "at_ms": stored.at_ms,
                    "state": state,
                    "why": why,
                }
            )
            if stored.kind == "post" and (post := self.kept.posts.get(stored.task_id)):
                turns[-1]["reason"] = post.reason
            await trio.lowlevel.checkpoint()
        return turns

    def _client_chain(self, client: str) -> tuple[str, str]:
        """Return the chain of senders for an API client's tasks: this node, then the client.

        The client is listed like a local agent. Without that entry, the receiving agent would
        mistake the client for the node's owner, and could reveal the owner's earlier tasks.
        """
        return str(self.did), f"{self.did}/{CLIENT}{client}"

    def _require_trusted(self, peer: bytes) -> None:
        """Raise Denied if `peer` is not trusted, and is known not to be a fleet member."""
        if not self.trust.is_trusted(peer) and self.providers.fleet.is_known_non_member(peer):
            did = Did(peer)
            hint = f"akshi-node fleet members; or, for another node: akshi-node trust add {did}"
            raise Denied(f"{did} is not a member of the fleet and is not trusted", hint=hint)

    def _refuse_changed_agent(self, name: str) -> None:
        """Raise Denied if the agent's code may not run, for example after an unapproved change."""
        if name not in self.agents:
            return  # the engine reports unknown agents
        problem = self.supervisor.agent(name).module_problem
        if problem is not None:
            raise Denied(f"agent {name} does not run: {problem.why}", hint=problem.hint)

    def get(self, caller: Caller, task_id: str) -> TaskInfo:
        view = self.view(caller, task_id)
        info = self.shown(view)
        # An API client is the task's sender, and `why` also goes to messengers.
        if caller.client is None and (error := self.mesh.tasks.views.pause_error(view.id)):
            info["error"] = error
        return info

    def input_of(self, task_id: bytes) -> str:
        """Return the text and the data of a task's first message, or "" if it is not stored."""
        parts = json.loads(self.mesh.tasks.views.opening(task_id) or "{}").get("parts", ())
        return "\n".join(
            part["text"] if "text" in part else json.dumps(part["data"], ensure_ascii=False)
            for part in parts
            if "text" in part or "data" in part
        )

    def shown(self, view: TaskView) -> TaskInfo:
        """Convert a task to its API form, and record that the caller has seen any failure.

        A failure that was seen does not trigger a notification.
        """
        if view.is_ended and view.state is not TaskState.COMPLETED:
            self.seen_failures.append(view.id)
        return self._info(view)

    def steps(self, caller: Caller, task_id: str, *, after: int, limit: int) -> list[AgentStep]:
        view = self.view(caller, task_id)
        kept = self.mesh.tasks.views.steps.of(view.id, after=after, limit=limit)
        return as_shown(kept, is_ended=view.is_ended)

    async def wait(self, caller: Caller, task_id: str, *, wait_s: float) -> TaskInfo:
        return await self._wait_ended(self.view(caller, task_id), wait_s)

    async def wait_written(
        self, caller: Caller, task_id: str, *, wait_s: float, shown: int
    ) -> TaskInfo:
        view = self.view(caller, task_id)
        piece = partial(self.mesh.tasks.views.preview, view.id, after=shown, role=view.role)
        return {**await self._wait_until(view, wait_s, is_over=piece), "piece": piece()}

    async def _wait_ended(self, view: TaskView, wait_s: float) -> TaskInfo:
        """Wait up to `wait_s` seconds for a task to end or ask a question, and return the task.

        If an earlier call already returned the task's open question, first wait up to REPEAT_S for
        the task to change. This stops a polling client from busy-looping on that question.
        """
        question = self.mesh.tasks.views.question(view) if view.id in self._reported else None
        if question is not None and question.id == self._reported[view.id] and wait_s > 0:
            pause_s = min(wait_s, REPEAT_S)
            with trio.move_on_after(pause_s):
                await self.wait_changed([view.id])
            view = self.mesh.tasks.views.get(view.id)
            wait_s = wait_s - pause_s
        info = await self._wait_until(view, wait_s)
        if info["question"] is not None:
            self._reported[view.id] = info["question"]["id"]
            if len(self._reported) > REPORTED_MAX:
                del self._reported[next(iter(self._reported))]
        return info

    async def _wait_until(
        self, view: TaskView, wait_s: float, is_over: Callable[[], object] = bool
    ) -> TaskInfo:
        """Return the task once it ends, asks a question or satisfies `is_over`, or on timeout."""
        if wait_s <= 0:
            return self._info(view)
        if view.is_ended:
            return self.shown(view)
        traceparent = self._traced.get(view.id)
        tracer = self.tracer if traceparent else OFF
        with continuing(traceparent), tracer.span(f"wait {view.agent}"):
            with trio.move_on_after(wait_s) as waited:
                while not (view.is_ended or self.mesh.tasks.views.question(view) or is_over()):
                    await self.wait_changed([view.id])
                    view = self.mesh.tasks.views.get(view.id)
        if waited.cancelled_caught and wait_s >= LONG_WAIT_S:
            await self.explainer.renew(view)
        return self.shown(view)

    async def own(
        self,
        caller: Caller,
        target: str,
        *,
        context_id: str | None,
        state: str,
        since_ms: int,
        after: str,
        limit: int,
    ) -> TaskPage:
        """Return one page of the tasks that the API client `caller` sent to the agent `target`.

        Raises:
            BadRequest: the caller is the owner, or `state` or `after` is malformed.
        """
        if state and state not in set(TaskState):
            raise BadRequest("status: expected a state such as TASK_STATE_COMPLETED")
        if caller.client is None:
            raise BadRequest("this operation is only for API clients", hint="akshi-node task list")
        peer, agent = self._target(caller, target)
        wanted = OfClient(
            caller.client, peer, agent, context_id=context_id, state=state, since_ms=since_ms
        )
        return await self.listing.of_client(wanted, after=after, limit=limit)

    def release(self, client: str) -> None:
        """Cancel a removed API client's tasks, and transfer its finished tasks to the owner."""
        with self.mesh.transaction():
            self.mesh.after_commit(self.mesh.tasks.release(client, self.clock()))

    def find(self, name: str) -> str | None:
        """Resolve ``bob/reader`` to ``did:key:…/reader``; return None if invalid or unknown."""
        try:
            address = AgentAddress.parse(name)
        except MalformedInput:
            return None
        did = address.did(me=str(self.did), resolve=self._resolve)
        return None if did is None else f"{did}/{address.agent}"

    def cancel(self, caller: Caller, task_id: str, *, skips_cleanup: bool = False) -> TaskInfo:
        view = self.view(caller, task_id)
        cancel_task(self.mesh, view, self.clock(), caller=caller, skips_cleanup=skips_cleanup)
        return self._info(self.mesh.tasks.views.get(view.id))

    def resume(self, task_id: str, *, repeats: bool = False) -> TaskInfo:
        view = self._view(task_id)
        if not self.running.why_held(view.id) or view.is_ended:
            raise BadRequest(f"task {view.id.hex()[:8]} is not waiting to be resumed")
        self._resume([view.id], repeats=repeats)
        return self._info(self.mesh.tasks.views.get(view.id))

    async def resume_all(self, agent: str | None, *, repeats: bool = False) -> list[str]:
        """Resume paused tasks, oldest first, and return their ids. Raises UnknownAgent."""
        held = self.running.waiting(agent)
        resumed = []
        if agent is not None and not held:
            self.supervisor.agent(agent)
        for start in range(0, len(held), RESUMED_AT_ONCE):
            # A task may have ended or been resumed since the last checkpoint.
            batch = list(filter(self.running.why_held, held[start : start + RESUMED_AT_ONCE]))
            self._resume(batch, repeats=repeats)
            resumed += [task_id.hex() for task_id in batch]
            await trio.lowlevel.checkpoint()
        return resumed

    def _resume(self, task_ids: list[bytes], *, repeats: bool) -> None:
        with self.mesh.transaction():
            for task_id in task_ids:
                self.running.release(task_id)
                if repeats:
                    self.running.set_may_have_run(task_id, may_have_run=False)
                self.mesh.after_commit(self.mesh.tasks.handle(TaskResumed(task_id), self.clock()))

    async def replay(self, task_id: str) -> TaskReplayed:
        view = self._view(task_id)
        recorded = self.recordings.find(view.id)
        if recorded is None:
            why = "it has not ended" if not view.is_ended else "this node has no recording of it"
            raise NotFound(f"task {view.id.hex()[:8]} cannot be replayed: {why}")
        trace = Trace.decode(recorded)
        replayed = await self.supervisor.agent(trace.agent).replay(trace)
        return {
            "id": view.id.hex(),
            "agent": trace.agent,
            "same": not replayed.differs,
            "differs": replayed.differs,
            "calls": replayed.calls,
            "calls_then": len(trace.calls),
            "module": self.supervisor.agent(trace.agent).status.cid,
            "module_then": trace.module_cid,
        }

    def _target(self, caller: Caller, text: str) -> tuple[bytes, str]:
        """Resolve the address `text` to a node's public key and an agent name.

        Raises:
            BadRequest: the address is malformed, or the node name is unknown.
            Denied: the node is not trusted, so a task could never be delivered.
            NotFound: `caller` may not use this target. The error does not reveal if it exists.
        """
        if caller.agents is not None and not caller.may_send_to(self.find(text) or ""):
            raise NotFound(f"{caller.name} is not allowed to send tasks to {text[:200]!r}")
        try:
            address = AgentAddress.parse(text)
        except MalformedInput as malformed:
            raise BadRequest(str(malformed)) from malformed
        did = address.did(me=str(self.did), resolve=self._resolve)
        if did is None:
            self.providers.fleet.require_registrar(text.partition("/")[0])
            why = f"no trusted node is named {address.node!r}"
            raise BadRequest(why, hint=hint_for_name(self.trust, address.node))
        key = key_of(did)
        if key != self._me and not tag_of(key) and not self.trust.may_dial(key):
            if self.trust.store.fleets and self.trust.members.is_revoked(key):
                raise Denied(f"{self.name_of(key)} was revoked", hint="akshi-node fleet members")
            raise Denied(f"not trusted: {did}", hint=f"akshi-node trust add {did}")
        return key, address.agent

    def _resolve(self, petname: str) -> str | None:
        trusted = self.trust.store.by_petname(petname)
        key = trusted.public_key if trusted else self.providers.fleet.member_named(petname)
        return None if key is None else str(Did(key))

    async def _look_up(self, target: str) -> None:
        """Look up the node in `target` at the fleet's registrar, unless it is a known petname."""
        node = target.partition("/")[0]
        if node != "self" and self.trust.store.by_petname(node) is None:
            await self.providers.fleet.find_member(node)

    def view(self, caller: Caller, text: str) -> TaskView:
        """Return the task with the id `text`. An API client can only see its own tasks.

        Raises:
            BadRequest, NotFound: see `task_id`.
        """
        if caller.client is None:
            return self._view(text)
        if len(text) == ID_DIGITS:
            with suppress(ValueError, UnknownTask):
                view = self.mesh.tasks.views.get(bytes.fromhex(text), "sent")
                if view.client == caller.client:
                    return view
        raise NotFound(f"task {text[:ID_DIGITS]!r} not found among the tasks of {caller.name}")

    def _view(self, text: str) -> TaskView:
        return self.mesh.tasks.views.get(self.task_id(text))

    def task_id(self, text: str) -> bytes:
        """Return the unique task id that starts with `text`.

        Raises:
            BadRequest: `text` is not hexadecimal, has the wrong length, or is ambiguous.
            NotFound: no task matches.
        """
        if not PREFIX_DIGITS_MIN <= len(text) <= ID_DIGITS:
            raise BadRequest(f"a task id must have {PREFIX_DIGITS_MIN} to {ID_DIGITS} hex digits")
        try:
            found = find_tasks(self.database, text)
        except ValueError as malformed:
            raise BadRequest(f"invalid task id {text!r}: expected hex digits") from malformed
        if not found:
            raise NotFound(f"task {text} not found", hint="akshi-node task list")
        if len(found) > 1:
            raise BadRequest(f"several task ids start with {text}; give more digits")
        return found[0]

    def _info(self, view: TaskView) -> TaskInfo:
        result: dict[str, Any] | None = json.loads(view.result) if view.result else None
        why, hint = self.explainer.briefly(view)
        wait = self.explainer.wait_reason(view, why)
        artifacts = (result or {}).get("artifacts", ())
        info: TaskInfo = {
            "id": view.id.hex(),
            "direction": "local" if view.peer == self._me else view.role,
            "peer": node_of(view.peer),
            "pool": "" if view.pool is None else node_of(view.pool),
            "agent": view.agent,
            "title": view.title,
            "message_id": view.message_id or "",
            "context_id": view.context_id,
            "client": view.client or "",
            "delivery": self.mesh.tasks.views.delivery_status_text(view),
            "state": view.state.value,
            "final": view.is_ended,
            "why": why,
            "hint": hint,
            "is_held": self.explainer.is_held(view),
            "wait_reason": wait.name.lower() if wait else "",
            "text": joined_text(artifact_parts(result)),
            "created_ms": view.created_ms,
            "updated_ms": view.updated_ms,
            "expires_ms": view.expires_ms,
            "result": result,
            "question": self._question(view),
            "is_message": [artifact["artifactId"] for artifact in artifacts] == [MESSAGE_ARTIFACT],
        }
        if sender := self.explainer.refused_sender(view):
            info["refused_sender"] = sender
        if count := self.mesh.tasks.views.steps.count(view.id):
            info["step_count"] = count
        if view.stage:
            info["stage"] = view.stage
        if view.never_ran:
            info["never_ran"] = True
        if view.is_ended:
            info["outcome"] = outcome_of(view, result)
            return info
        views = self.mesh.tasks.views
        if view.id in self.mesh.tasks.cleanups.due() or views.is_stopping(view):
            info["is_stopping"] = True
            info["is_cleaning_up"] = views.is_cleaning_up(view.id)
        return info

    def _question(self, view: TaskView) -> TaskQuestion | None:
        is_asking = view.state is TaskState.INPUT_REQUIRED
        question = self.mesh.tasks.views.question(view) if is_asking else None
        if question is None:
            return None
        message = json.loads(question.message)
        return {"id": question.id, "text": joined_text(message["parts"]), "message": message}

    def is_failure_seen(self, task_id: bytes) -> bool:
        return task_id in self.seen_failures

    def is_detached(self, subtask: bytes) -> bool:
        return self.delegations.is_detached(subtask)

    def confirm(self, task: TaskRun, sentence: str, quote: str) -> None:
        self.confirmations.confirm(task, sentence, quote)

    async def why(self, any_id: str) -> Why:
        if other := await self.explainer.of_other(any_id):
            return other
        task_id = self.task_id(any_id)
        with suppress(UnknownTask):  # `of_task` also explains tasks that were rejected
            await self.explainer.renew(self.mesh.tasks.views.get(task_id))
        timeline: list[TimelineEntry] = []
        with suppress(UnknownTask):
            timeline = await self.timelines.of(task_id)
        return self.explainer.of_task(task_id, timeline)


def report_waits(
    node: NodeContext, supervisor: Supervisor, asking: Callable[[], Iterable[bytes]]
) -> None:
    """Register the background service that tells senders why their tasks are waiting.

    `asking` returns the IDs of the tasks that are waiting for approval.
    """
    reporter = WaitReporter(node.mesh, node.tasks, supervisor, asking=asking, clock=now)
    node.runs.append(reporter.run)


def build(
    node: NodeContext,
    supervisor: Supervisor,
    recordings: Recordings,
    *,
    questions: Callable[[bytes], Sequence[Approval]],
    is_queued: Callable[[bytes], bool],
    operators: Callable[[], Sequence[bytes]],
    entries: Callable[[bytes], Awaitable[Sequence[Mapping[str, object]]]],
) -> TaskService:
    """Create the task service for a running node.

    Call this after the other features are built, because it reads the services that they install
    in `node.ports`, such as the blob store.
    """
    explainer = Explainer(
        node.database,
        node.mesh,
        supervisor,
        node.tasks.running,
        trust=node.trust,
        did=node.did,
        agents=node.agents,
        operators=operators,
        questions=questions,
        is_on_hold=lambda agent: node.hold.delays(node.agents.get(agent)),
        is_queued=is_queued,
        links=node.links.links,
        entries=entries,
        name_of=node.name_of,
        clock=now,
        providers=node,
    )
    service = TaskService(
        node.database,
        node.mesh,
        supervisor,
        node.tasks.running,
        recordings,
        trust=node.trust,
        did=node.did,
        agents=node.agents,
        explainer=explainer,
        providers=node,
        blobs=node.ports.blobs,
        wait_changed=node.router.wait_changed,
        commit=node.router.commit,
        name_of=node.name_of,
        clock=now,
        tracer=node.ports.tracer,
        flushed=node.flusher.wait,
    )
    node.mesh.tasks.receiver.devices.is_own.fill(node.trust.is_own_device)
    node.mesh.tasks.receiver.devices.former.fill(node.trust.former_devices)
    service.bulk = BulkTasks(node, submit=service.submit, info=service.shown, approvals=questions)
    service.kept = _own_conversations(node, service.find)
    service.remover = TaskRemover(service.kept, service.task_id, node.receipts.find)
    service.timelines = TaskTimelines(node, supervisor)
    service.confirmations = _confirmations(node)
    _set_ports(node, service)
    node.client_removed.insert(0, service.release)
    return service


def _own_conversations(node: NodeContext, find: Callable[[str], str | None]) -> OwnConversations:
    kept = OwnConversations(_forgetting(node), attach_posts(node), find=find, name_of=node.name_of)
    kept.set_retention(node.config.section(TasksConfig))
    node.warnings.append(kept.warnings)
    return kept


def _confirmations(node: NodeContext) -> TaskConfirmations:
    assert node.ports.permissions is not None, "a running node has permissions"
    confirmations = TaskConfirmations(
        node.mesh,
        is_owner=node.ports.permissions.is_owner,
        is_own_device=node.trust.is_own_device,
        own_devices=lambda: filter(node.trust.is_own_device, node.trust.store.own_devices()),
        name_of=node.name_of,
        redact=node.cleaned,
        require_flush=node.database.require_flush,
        clock=now,
        on_attended=node.hooks.on_confirmation,
    )
    node.ports.confirmations = confirmations
    return confirmations


def _set_ports(node: NodeContext, service: TaskService) -> None:
    forgetting = service.kept.forgetting
    node.ports.conversations = ConversationAdapter(
        node.mesh, node.secrets.redactor, now, node.labels.bits_of
    )
    node.ports.steps = StepAdapter(
        node.mesh,
        node.tasks,
        cleaned=node.cleaned,
        cleaned_for_others=node.cleaned_for_others,
        clock=now,
    )
    delegations = Delegations(node, node.ports.conversations)
    node.ports.delegations = service.delegations = delegations
    node.task_erased.append(delegations.erase)
    forgetting.eraser.erase_delegated = partial(delegations.forget_continued_by, forgetting)
    watcher = DelegationWatcher(node, delegations)
    node.observers.append(watcher)
    node.runs.append(watcher.run)


def _forgetting(node: NodeContext) -> ForgetService:
    eraser = TaskEraser(
        node.database,
        node.tasks,
        node.me,
        node.task_erased,
        node.receipts.has_served,
        node.workspace.forget,
        lambda: [
            *filter(node.trust.is_own_device, node.trust.store.own_devices()),
            *node.trust.former_devices(),
        ],
        on_history_erased=node.conversation_erased,
    )
    node.erasure.steps.insert(0, eraser.erase_dropped)  # the other steps follow from this one
    node.tasks.conversations.dropped.on_due.fill(node.erasure.finish_soon)
    if node.tasks.conversations.dropped.due():
        node.erasure.finish_soon()
    service = ForgetService(
        eraser,
        node.mesh,
        erasure=node.erasure,
        send=lambda peer, body: node.links.send(peer, FORGET, body),
        clock=now,
    )
    eraser.abort = service.abort
    node.router.on_message[FORGET] = service.take
    node.observers.append(service)
    node.runs.append(service.run)
    return service
