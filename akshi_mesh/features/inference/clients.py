"""Let API clients and peers call models, each as an agent with only the inference capability.

    prompt ─▶ Attempt ─▶ gate: model permission, rate, risk, budget, approval; audit
                          └─▶ Router

Requests pass the same gate and router, so a client cannot do more than an agent. Its daily budget
covers both its tasks and its prompts. Requests are never replayed, so responses are not stored.
"""

import json
import math
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from typing import Any, Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.inference.operations import ModelPart, ModelReply
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.trust import Capability, Scope
from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_context import AgentContext, HostContext
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.base import CLIENT_LEFT
from sandbox.capabilities.inference.ask_model import AskModel, on_text
from sandbox.errors import AuditUnavailable, Fault, FaultCode, MalformedInput, PortRefused
from sandbox.gate import Answer
from sandbox.hostcall import Call
from sandbox.models.programs import ProgramPrompt
from sandbox.models.protocol import NO_MODEL, argument_of
from sandbox.pacing.rate import Rate
from sandbox.pacing.signal import Signal
from sandbox.ports import Ports, RememberedAnswer, TaskRun
from sandbox.rules.approvals import ApprovalRule, RiskTable
from sandbox.rules.budget import MICRO_MAX, Money, SpendPolicy
from sandbox.rules.names import CLIENT
from sandbox.rules.permissions import Permissions, permissions_of_client
from sync.storage.database import Database

TASK_ID_BYTES: Final = 32
WAIT_MS: Final = 3_600_000  # the longest wait for an approval
APPROVAL_S: Final = 300  # less than for an agent, since the client holds a connection open
CONTEXTS_MAX: Final = 512  # there are at most 256 clients; their names may change
FLUSH_S: Final = 1.1  # audit records of refusals are coalesced for one second
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class _NoMemory:
    """A `CallMemory` that only provides transactions, since these requests are never replayed."""

    database: Database
    wait_flushed: Callable[[], Awaitable[None]]
    has_crash_suspects = False

    @contextmanager
    def transaction(self, *, durable: bool = False) -> Iterator[None]:
        with refuse_without_storage(), self.database.transaction():
            if durable:
                self.database.defer_flush()
            yield

    async def flushed(self) -> None:
        await self.wait_flushed()

    def recall(self, task_id: bytes, number: int) -> RememberedAnswer | None:  # noqa: ARG002
        return None  # nothing is ever replayed

    def remember(
        self, task_id: bytes, number: int, request_hash: bytes, answer: bytes, *, lasts: bool = True
    ) -> None:
        """Discard the result."""

    async def rewind(self, task_id: bytes) -> int:  # noqa: ARG002
        return -1

    def empty(
        self, task_id: bytes, numbers: Iterable[int], request_hash: bytes, answer: bytes
    ) -> None:
        """Change nothing."""

    def set_in_doubt(self, task_id: bytes, number: int, *, is_in_doubt: bool) -> None:
        """Record nothing."""

    def has_doubt(self, task_id: bytes, number: int) -> bool:  # noqa: ARG002 - protocol
        return False

    def drop_staged(self, task_id: bytes, numbers: Iterable[int]) -> None:
        """Change nothing."""

    def may_have_run(self, task_id: bytes) -> bool:  # noqa: ARG002 - protocol
        return False

    must_ask_again = may_have_run

    def allow_changes(self, task_id: bytes) -> None:
        """Record nothing."""

    def conclude(self, task_id: bytes, number: int, answer: bytes) -> None:
        """Discard the result."""

    def began(self, task_id: bytes) -> None:
        """Record nothing."""


@dataclass(frozen=True, slots=True)
class PeerAccount:
    """A peer that calls one of this node's models.

    Attributes:
        name: the client name under which the peer's prompts are audited and rate-limited.
        rate: the peer's rate limit, or None to use the limit for API clients.
        permissions: returns the peer's current permissions, followed by the permissions of any
            nodes that share their budget with the peer.
    """

    name: str
    did: str
    rate: Rate | None
    permissions: Callable[[], tuple[Permissions, ...]]

    @property
    def currency(self) -> str | None:
        """The currency of the peer's budget, or None if it has no budget."""
        daily = self.permissions()[0].spend_per_day
        return daily.currency if daily else None


class _OwnPermissions:
    """Looks up the permissions that apply to a model request from an API client or a peer."""

    def __init__(self) -> None:
        self.peers: dict[bytes, PeerAccount] = {}  # by the task ID of each prompt in progress

    def permissions(self, run: TaskRun) -> tuple[Permissions, ...]:
        if run.id in self.peers:
            return self.peers[run.id].permissions()
        assert run.scope is not None, "a client has a scope"
        return (permissions_of_client(run.agent.removeprefix(CLIENT), run.scope),)

    def scope_of(
        self, _agent: str, _originator: str, _chain: tuple[str, ...], scope: Scope | None, /
    ) -> Scope | None:
        return scope

    def is_owner(self, run: TaskRun) -> bool:  # noqa: ARG002 - interface
        return False


@dataclass(eq=False, repr=False)
class ModelClients:
    """Handles prompts from API clients and peers.

    Attributes:
        ports: the interfaces to the rest of the node. They are not read until the first prompt, by
            which time every feature has registered its own.
        me: this node's DID.
        route_names: returns the names of all routes.
        serving: wraps an API client's request, and cancels its scope if the token ends.
        risks: the risk levels that determine which calls need approval.
    """

    ports: Ports
    database: Database
    _: KW_ONLY
    me: str
    route_names: Callable[[], list[str]]
    serving: Callable[[str, trio.CancelScope], AbstractContextManager[None]]
    risks: RiskTable

    def __post_init__(self) -> None:
        self._rate: Rate | None = None  # the prompt rate limit per client
        self._host_context: HostContext | None = None
        self._contexts: dict[str, AgentContext] = {}
        self._permissions = _OwnPermissions()
        self._asked = Signal()
        self._streams: trio.Nursery | None = None

    def change(self, *, risks: RiskTable, rate: Rate | None) -> None:
        """Apply a reloaded configuration's risk table and rate limit."""
        self.risks = risks
        self._rate = rate
        if self._host_context is not None:
            self._host_context.risks = risks

    def models(self, caller: Caller) -> list[str]:
        """Return the models that `caller` may use. The owner sees all of them."""
        return [name for name in self.route_names() if caller.client is None or _may(caller, name)]

    async def prompt(self, caller: Caller, request: dict[str, Any]) -> ModelReply:
        """Call the model specified in `request`, and return its response or the error.

        A forbidden model gets the same reply as a nonexistent one. Cancellation aborts the provider
        request, unless it is a paid one that was already sent.

        Raises:
            Denied: `caller` is not an API client.
        """
        if caller.client is None:
            hint = "akshi-node client add NAME --allow inference:MODEL"
            raise Denied("only API clients with a token can call models directly", hint=hint)
        model = request.get("model")
        if not isinstance(model, str):
            return ModelReply(None, FaultCode.INVALID, "model: expected the name of a route")
        try:
            call = await _host_call(request)
        except MalformedInput as malformed:
            return ModelReply(None, FaultCode.INVALID, malformed.why)
        spend = caller.work.spend if caller.work else None
        task = self._task(caller.name, self.me, Scope.of(caller.models, spend))
        policy = SpendPolicy(Money(spend.micro, spend.currency)) if spend else None
        attempt = Attempt(self._context(task.agent, self._rate, policy), task)
        answer = await self._answer_client(caller.name, attempt, call)
        if not isinstance(answer, Fault):
            return ModelReply(json.loads(answer))
        if model not in self.models(caller):
            return ModelReply(None, NO_MODEL, f"no model {model[:80]!r}")
        if (refusal := answer.provider) is None:
            return ModelReply(None, answer.code, answer.why)
        facts = (refusal.status, refusal.code, refusal.param, refusal.retry_after_s, refusal.words)
        return ModelReply(None, answer.code, answer.why, *facts)

    async def prompt_for_peer(self, peer: PeerAccount, request: dict[str, Any]) -> Answer:
        """Call a model on behalf of `peer`, subject to its permissions and budget.

        Return the model's response, or a `Fault`. Raises MalformedInput.
        """
        call = await _host_call(request)
        task = self._task(peer.name, peer.did, None)
        self._permissions.peers[task.id] = peer
        try:
            context = self._context(
                task.agent, peer.rate or self._rate, self.budget_of_peer(task.agent)
            )
            return await self._answer(Attempt(context, task), call)
        finally:
            del self._permissions.peers[task.id]

    def budget_of_peer(self, agent: str) -> SpendPolicy | None:
        """Return the spending policy for a peer that is calling one of this node's models.

        `agent` is the pseudo-agent name under which the peer's prompts run. Return None unless that
        peer has a budget and a prompt in progress. The policy only sets the currency and has no
        limit, because the peer's budget is enforced through its permissions.
        """
        for peer in self._permissions.peers.values():
            if agent == f"{CLIENT}{peer.name}" and (currency := peer.currency):
                return SpendPolicy(Money(MICRO_MAX, currency))
        return None

    async def stream(self, caller: Caller, request: dict[str, Any]) -> AsyncGenerator[ModelPart]:
        """Like `prompt`, but yield the response text as it arrives.

        Raises:
            Denied: `caller` is not an API client.
        """
        assert self._streams is not None, "the node runs"
        # The channel is unbounded because responses have a size limit, and a slow reader must not
        # keep the provider connection open.
        send, receive = trio.open_memory_channel[ModelPart | Exception](math.inf)
        scope = trio.CancelScope()

        def send_text(text: str) -> None:
            with suppress(trio.ClosedResourceError):  # a paid response outlasts its reader
                send.send_nowait(ModelPart(text))

        async def ask() -> None:
            on_text.set(send_text)
            with scope, send:
                try:
                    send.send_nowait(ModelPart(reply=await self.prompt(caller, request)))
                except Exception as failure:  # re-raised in the reader, so that the node survives
                    send.send_nowait(failure)

        self._streams.start_soon(ask)
        try:
            async for part in receive:
                if isinstance(part, Exception):
                    raise part
                yield part
        finally:
            scope.cancel()

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Host clients' requests and flush coalesced audit records, until cancelled."""
        async with trio.open_nursery() as self._streams:
            task_status.started()
            await self._keep_records()
        raise AssertionError("unreachable: the service runs until it is cancelled")

    async def _keep_records(self) -> NoReturn:
        try:
            while True:
                await self._asked.wait()
                await trio.sleep(FLUSH_S)
                now_ms = wall_ms()
                for context in self._contexts.values():
                    self._write(partial(context.audit_writer.flush, now_ms))
        finally:
            for context in self._contexts.values():
                self._write(context.audit_writer.close)

    async def _answer_client(self, client: str, attempt: Attempt, call: Call) -> Answer:
        """Run an API client's model call in a task of this service, and wait for its result.

        That task outlives a disconnect, so that a paid response is charged its real usage. The end
        of the client's token, the kill switch and the node's shutdown still abort it.
        """
        assert self._streams is not None, "the node runs"
        result: Answer | Exception = Fault(FaultCode.CANCELLED, "the request was aborted")
        ended = trio.Event()

        async def ask() -> None:
            nonlocal result
            try:
                with trio.CancelScope() as valid, self.serving(client, valid):
                    result = await self._answer(attempt, call)
            except Exception as failure:  # re-raised in the waiter, so that the node survives
                result = failure
            finally:
                ended.set()

        self._streams.start_soon(ask)
        try:
            await ended.wait()
        finally:
            if not ended.is_set():
                attempt.context.abandon(why_left=CLIENT_LEFT)
        if isinstance(result, Exception):
            raise result
        return result

    async def _answer(self, attempt: Attempt, call: Call) -> Answer:
        """Run a model call for an API client or peer, with the same checks as a call from an agent.

        If this is cancelled, the call is aborted, but its cost is still accounted for.
        """
        answer: Answer | None = None

        async def stop_if_cancelled() -> None:
            try:
                await trio.sleep_forever()
            finally:
                if answer is None:  # `abandon` wakes all open calls
                    attempt.abandon()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(stop_if_cancelled)
                with trio.CancelScope(shield=True):
                    answer = await attempt.answer(call)
                nursery.cancel_scope.cancel()
        finally:
            self._asked.notify()
            approvals = self.ports.approvals
            if attempt.approval_requests.has_asked and approvals is not None:
                self._write(partial(approvals.withdraw, attempt.task.id, CLIENT_LEFT))
        assert answer is not None, "only a cancellation skips it"
        return answer

    def _task(self, name: str, originator: str, scope: Scope | None) -> TaskRun:
        return TaskRun(
            id=secrets.token_bytes(TASK_ID_BYTES),
            agent=f"{CLIENT}{name}",
            sender=originator,
            originator=originator,
            chain=(),
            message_json="{}",
            expires_ms=wall_ms() + WAIT_MS,
            scope=scope,
        )

    def _context(self, agent: str, rate: Rate | None, policy: SpendPolicy | None) -> AgentContext:
        """Return the state shared by all of a client's requests, such as its rate limiter."""
        rates = {Capability.INFERENCE: rate} if rate else {}
        approval = {Capability.INFERENCE: ApprovalRule(timeout_s=APPROVAL_S)}
        spec = AgentSpec(
            agent, "", frozenset(approval), approval=approval, rates=rates, spend=policy
        )
        context = self._contexts.get(spec.name)
        if context is None:
            if len(self._contexts) >= CONTEXTS_MAX:
                oldest = self._contexts.pop(next(iter(self._contexts)))
                self._write(oldest.audit_writer.close)
            context = self._contexts[spec.name] = self._make_host_context().agent_context(spec)
        elif context.spec != spec:
            context.change(spec)
        return context

    def _make_host_context(self) -> HostContext:
        if self._host_context is None:
            memory = _NoMemory(self.database, self.ports.memory.flushed)
            self._host_context = HostContext(
                replace(self.ports, memory=memory, permissions=self._permissions),
                me=self.me,
                resolve=lambda _: None,
                wall_ms=wall_ms,
                random_bytes=secrets.token_bytes,
                did_of=lambda _: self.me,
                risks=self.risks,
            )
        return self._host_context

    def _write(self, record: Callable[[], None]) -> None:
        try:
            record()
        except (PortRefused, AuditUnavailable) as error:
            log.warning("audit.unavailable", why=str(error), hint=error.hint)


async def _host_call(request: dict[str, Any]) -> Call:
    """Return the `inference.prompt` call for `request`. Raises MalformedInput."""
    argument = await argument_of(request)
    await trio.lowlevel.checkpoint()  # each pass over a long prompt takes milliseconds
    original = request.original if isinstance(request, ProgramPrompt) else None
    return Call(0, AskModel.name, (argument,), original=original)


def _may(caller: Caller, model: str) -> bool:
    return any(right.covers_target(model) for right in caller.models)
