"""The `CallContext` that a capability receives while a host call is in progress.

A task's calls can overlap, so each has its own request, cost and wait state. Everything else is
shared through the `TaskContext`.
"""

import math
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import trio

from sandbox.agents.answers import WaitMark
from sandbox.agents.cleanup import FINISH_S, Cleanup, Leeway
from sandbox.agents.machine_zone import machine_zone
from sandbox.agents.mounts import Mount
from sandbox.capabilities.base import (
    LONG_WAIT_MS,
    Deny,
    Effect,
    HostCall,
    NeedApproval,
    NodeState,
    WaitTerms,
)
from sandbox.capabilities.confirmations import IS_CALL_APPROVED
from sandbox.capabilities.records import UpdateRecords
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.gate import Request, decide, holds
from sandbox.hostcall import WaitingClient, answer_bytes_max
from sandbox.pacing.race import result_unless
from sandbox.ports import Grants
from sandbox.rules import destinations
from sandbox.rules.budget import KILL_SWITCH, Money
from sandbox.rules.labels import NO_EXIT, Egress, Flow, Reach
from sandbox.rules.permissions import Use, refusal
from sandbox.rules.secrets import OVERLAP_BYTES, SEARCHED_BYTES

if TYPE_CHECKING:
    from sandbox.agents.task_context import TaskContext

# During replay, these codes are treated as refusals by the gate. Their text comes from the node or
# a user, so it does not taint the task.
_OWN_REFUSALS = frozenset(
    {
        FaultCode.CAPABILITY_DENIED,
        FaultCode.NOT_ALLOWED,
        FaultCode.APPROVAL_DENIED,
        FaultCode.APPROVAL_TIMEOUT,
    }
)


class OpenHostCall:
    """The state of one host call in progress.

    Attributes:
        caller: The agent's client that waits for the result, if it can give up.
        is_approved: A user approved this call.
        is_started: The call is asynchronous, so the guest keeps running.
        is_marked: Whether the start of the call's wait has been stored, as a `WaitMark`.
        is_replayed: An earlier attempt stored the call's complete result.
        needs_flush: Whether the call has committed data that must reach the disk but may not be
            fsynced yet.
        has_rate: Whether the rate limit allows the call, or None until it is counted.
        waiting: What the call is waiting for, while its task can be suspended.
        is_woken: Whether an event that the call is waiting for has occurred since it last checked.
        leeway: How long the call may take in a cleanup, or None if a cleanup does not limit it.
        not_after_ms: In tier 1, the end of the time for repeats of the call's step, or 0.
    """

    def __init__(self, shared: TaskContext, request: Request, *, is_started: bool) -> None:
        self.request = request
        self.number = request.number
        self.is_started = is_started
        self.is_marked = self.is_replayed = self.is_woken = self.needs_flush = False
        self.is_approved = False
        self.leeway: Leeway | None = None
        self.not_after_ms = 0
        self.caller: WaitingClient | None = None
        self._may_carry_private_data = False
        self.has_rate: bool | None = None
        self.waiting: WaitTerms | None = None
        self.spent: Money | None = None
        self.reserved: Money | None = None
        self.task = shared.task
        self.ports = shared.ports
        self.steps = shared.steps
        self.sent = shared.sent
        self.seen_questions = shared.seen_questions
        self.opened_files = shared.opened_files
        self.agent = shared.agent
        self._shared = shared
        self._agent_context = shared.agent_context
        self._node = node = shared.agent_context.host_context
        self.me = node.me
        self.resolve = node.resolve
        self.began_ms = node.wall_ms()
        self._is_performed = self._is_held_back = False
        self._woken: trio.Event | None = None

    async def prepare(self) -> None:
        """Fetch what is still needed to authorize the call, such as an MCP tool's schema.

        Raises PortRefused.
        """
        try:
            await self.request.call.prepare(self)
        except PortRefused:
            self._is_performed = True  # The error may quote the server, so it must be labeled.
            raise
        await self.wait_admitted()

    async def perform(self, target: str, request: Request | None = None) -> str:
        """Perform the host call on its already authorized `target`, and return the result.

        Raises:
            PortRefused: The call had no effect, or, with code `unknown`, may have had one.
        """
        request = request or self.request  # a replay may pass the call's `legacy_read`
        self.spent = None
        with self._counted(target):
            await self._refuse_leak()
            if (tracker := self._shared.tracker) is not None:
                tracker.before(self.flow())
                self._may_carry_private_data = bool(tracker.label.private) and not self.is_approved
            with self._shared.performing(self):
                # A graceful shutdown also waits for this fsync, because the call is already marked
                # as begun.
                await self.wait_flushed()
                if self.leeway and (why := self.cleanup.refusal(self)):
                    raise ActFailed(FaultCode.CANCELLED, why)
                self._is_performed = True
                token = IS_CALL_APPROVED.set(self.is_approved)
                try:
                    answer = await request.call.perform(self, target)
                except PortRefused as refused:
                    if self.leeway:
                        self.cleanup.raise_if_cut(self, refused.fault)
                    raise
                finally:
                    IS_CALL_APPROVED.reset(token)
        # JSON escaping can push a result past the limit that was checked earlier, and an oversized
        # frame must not reach the worker. A character takes at most 4 bytes, so short results need
        # no encoding.
        bytes_max = answer_bytes_max(request.function.name)
        if len(answer) > bytes_max // 4 and len(answer.encode()) > bytes_max:
            is_done = request.function.effect in {Effect.OUTSIDE, Effect.LOCAL}
            code = FaultCode.UNKNOWN if is_done else FaultCode.INVALID
            raise ActFailed(code, f"the result exceeds {bytes_max} bytes")
        return answer

    async def wait_flushed(self) -> None:
        """Wait until the database writes that this host call requires to be durable are fsynced.

        Raises:
            ActFailed: The call was cancelled or is no longer allowed.
        """
        if self.needs_flush:
            await self.waited(self.ports.memory.flushed())
            self.needs_flush = False
            # The kill switch or the rules may have changed during the fsync.
            if self.reserved is not None and self.still_paying():
                raise ActFailed(
                    FaultCode.NOT_ALLOWED, f"{KILL_SWITCH}: all paid actions are halted"
                )
            if why := self.stop_reason():
                raise ActFailed(FaultCode.NOT_ALLOWED, why)

    async def wait_admitted(self) -> None:
        """Delay an external call while its agent or the node is stopping. Raises ActFailed."""
        acts = self.ports.acts
        agent = self.task.agent
        is_act = self.request.function.effect is Effect.OUTSIDE
        while is_act and acts.is_draining(agent) and not self._keeps_job_going:
            self._is_held_back = True
            await self.wait_with_clock_paused(self.waited(acts.wait_admitted(agent)))
        self._is_held_back = False

    @property
    def _keeps_job_going(self) -> bool:
        """Whether this call may start during a graceful shutdown.

        Only a task in a git workspace may start calls then, so that it can finish its work. Even
        that task may not start an irreversible call. If it can resume after the restart, it may not
        start a model call either, because the shutdown could cut that call off.
        """
        if not self.agent.workspace or self.request.call.is_irreversible:
            return False
        return not (self.request.function.is_repeatable and self._shared.may_resume())

    @property
    def is_sent(self) -> bool:
        """Whether the call may have left the node."""
        return self._is_performed and self.request.function.effect is Effect.OUTSIDE

    @property
    def needs_others(self) -> bool:
        """Whether the call is waiting for a user, or is held back by a graceful shutdown."""
        return self._is_held_back or (self.waiting is not None and self.waiting.is_for_person)

    def _counted(self, target: str) -> AbstractContextManager[None]:
        """Return a context manager that makes a graceful shutdown wait for this call.

        It does nothing unless the call has effects outside the node.
        """
        if self.request.function.effect is not Effect.OUTSIDE:
            return nullcontext()
        what = self.request.call.scope(target)
        is_of_job = bool(self.agent.workspace)
        return self.ports.acts.act(self.task.agent, what, is_admitted=is_of_job)

    async def _refuse_leak(self) -> None:
        """Raise ActFailed if the guest's text contains a secret that would be stored or sent.

        Requests to servers, tools and models are checked where they are sent.
        """
        secrets = self.ports.secrets
        if secrets is None or not self.request.function.is_kept:
            return
        texts = [
            argument.encode()
            if isinstance(argument, str)
            else argument  # CBOR embeds strings verbatim
            for argument in (*self.request.arguments, *self.request.call.decoded_texts)
            if not isinstance(argument, int)
        ]
        scans = [texts]
        if self.request.function.effect is Effect.LOCAL and sum(map(len, texts)) > SEARCHED_BYTES:
            # The call's transaction is open, and one long scan would let other tasks run in it.
            scans = [
                [text[start : start + SEARCHED_BYTES]]
                for text in texts
                for start in range(0, len(text), SEARCHED_BYTES - OVERLAP_BYTES)
            ]
        for scan in scans:
            if found := await secrets.leaks(self.task.agent, *scan, are_sent=False):
                raise ActFailed(FaultCode.NOT_ALLOWED, f"the request contains the secret {found}")

    # --- waiting ----------------------------------------------------------------------------------

    def continue_from(self, mark: WaitMark) -> None:
        """Resume a wait that an earlier attempt at the task began and saved as `mark`.

        This restores the wait's start time, and the agent configuration that applied then.

        The call is not counted against the rate limit a second time.
        """
        self.began_ms = mark.began_ms
        self.is_marked = True
        self.has_rate = True
        self._shared.use_rules(mark.rules)
        self.agent = self._shared.agent

    def remaining_s(self, timeout_ms: int) -> float:
        passed_ms = max(0, self.wall_ms() - self.began_ms)
        return max(0.0, min((timeout_ms - passed_ms) / 1_000, self.left_s()))

    @contextmanager
    def parkable(self, waiting: WaitTerms) -> Iterator[None]:
        self.waiting = waiting
        self.is_woken = False  # the caller checks for its result before it blocks
        try:
            with self._node.watch(waiting.keys, self.wake):
                self._shared.waits(self)
                yield
        finally:
            self.waiting = None

    def wake(self) -> None:
        """Wake this call if it is blocked in `wait_until`, so that it checks for its result."""
        self.is_woken = True
        if self._woken is not None:
            self._woken.set()

    async def wait_until(
        self,
        poll: Callable[[], str | None],
        waiting: WaitTerms,
        *,
        begin: Callable[[], None] | None = None,
    ) -> str | None:
        # `begin` commits together with the wait mark, so it runs only once across attempts.
        if begin is not None and not self.is_marked:
            await self._shared.store_earlier_answers()
            with self._shared.storing([self]):
                begin()
        found = self.waited(self._poll_until(poll, waiting))
        return await (found if waiting.uses_clock else self.wait_with_clock_paused(found))

    async def _poll_until(self, poll: Callable[[], str | None], waiting: WaitTerms) -> str | None:
        if (answer := poll()) is not None:
            return answer
        timeout_ms = waiting.timeout_ms
        wait_s = self.left_s() if timeout_ms is None else self.remaining_s(timeout_ms)
        is_expiry = wait_s >= self.left_s()
        if 1_000 * wait_s < LONG_WAIT_MS / 2:  # the remaining wait is too short to justify a replay
            waiting = replace(waiting, is_long=False, is_open_ended=False)
        with self.parkable(waiting), trio.move_on_after(max(0.0, wait_s)):
            while answer is None:
                self.is_woken = False
                self._woken = trio.Event()
                await self._woken.wait()
                answer = poll()
        if answer is None and is_expiry:
            self._shared.end_in(0.0)
            await trio.sleep_forever()  # the guest must not mistake task expiry for its own timeout
        return answer

    @property
    def until_ms(self) -> float:
        """The wall-clock time at which the call's wait times out, or infinity."""
        timeout_ms = self.waiting.timeout_ms if self.waiting else None
        return math.inf if timeout_ms is None else self.began_ms + timeout_ms

    @property
    def ends_soon(self) -> bool:
        """Whether the remaining wait is too short to justify suspending and replaying the task."""
        return self.until_ms - self.wall_ms() < LONG_WAIT_MS / 2

    def give_up(self, number: int) -> None:
        self._shared.given_up[number].set()

    async def unless_given_up(self, wait: Callable[[], Awaitable[str]]) -> str | None:
        if self.caller is None:
            return await wait()
        return await result_unless(wait, self.caller.wait_closed)

    def require_may_leave(self) -> None:
        shared = self._shared
        shared.steps.require_may_decide()
        if shared.worker_lease is None:
            return
        # Keeping the lock would block the task that brings the event. Releasing it would let the
        # replay stage these writes again, although the data that they were based on has changed.
        attempt = shared.worker_lease.attempt
        if attempt.has_staged_sql or (shared.has_turn and UpdateRecords.name in attempt.called):
            why = (
                "the task has written to its database or its records, so it cannot wait for an "
                "event; move the write after the wait"
            )
            raise ActFailed(FaultCode.INVALID, why)

    def next_ended(self) -> str | None:
        return next((str(number) for number in self._shared.ended), None)

    async def waited[AnswerT](
        self, answer: Coroutine[Any, Any, AnswerT], *, leaves: bool = False
    ) -> AnswerT:
        waiting = self._shared.waited(answer, leaves=leaves)
        return await (self.cleanup.cut_short(self, waiting) if self.leeway else waiting)

    async def sleep(self, seconds: float) -> None:
        await self.waited(trio.sleep(seconds))  # noqa: ASYNC105 - `waited` awaits it

    async def wait_with_clock_paused[AnswerT](
        self, answer: Coroutine[Any, Any, AnswerT]
    ) -> AnswerT:
        if self.is_started and not self._shared.is_native:  # the guest may still be computing
            return await answer
        with self._shared.clock_paused():
            return await answer

    async def in_thread[AnswerT](self, function: Callable[[], AnswerT]) -> AnswerT:
        limiter = self._agent_context.threads
        return await self.waited(
            trio.to_thread.run_sync(function, abandon_on_cancel=True, limiter=limiter)
        )

    # --- labels -----------------------------------------------------------------------------------

    def flow(self) -> Flow:
        """Return what the call reads and where it sends data, under the current configuration."""
        return self.request.call.flow(self._agent_context.spec, self)

    def labelled(self, answer: str | Fault) -> str | Fault:
        """Add the sources of `answer` to the task's data flow label, and return `answer`.

        Return a fault instead if the label cannot be stored.
        """
        if (tracker := self._shared.tracker) is None:
            return answer
        if isinstance(answer, Fault) and not self._may_have_external_text(answer):
            return answer
        text = answer if isinstance(answer, str) else ""
        try:
            tracker.after(self.request.call, self.flow(), self.number, text)
        except PortRefused as refused:
            return Fault(
                FaultCode.UNKNOWN, f"could not store the task's label: {refused.fault.why}"
            )
        return answer

    def _may_have_external_text(self, fault: Fault) -> bool:
        """Return whether `fault` may contain text from an external source."""
        return self._is_performed or (self.is_replayed and fault.code not in _OWN_REFUSALS)

    @property
    def typed_text(self) -> str:
        tracker = self._shared.tracker
        return "" if tracker is None else tracker.typed

    def objects_to(self, call: HostCall) -> bool:
        tracker = self._shared.tracker
        return tracker is not None and tracker.objects_to(call.flow(self.agent, self).exit)

    def pass_label(self, subtask: str, *, is_declassified: bool = False) -> None:
        if (tracker := self._shared.tracker) is not None:
            tracker.pass_on(bytes.fromhex(subtask), is_declassified=is_declassified)

    # --- rules ------------------------------------------------------------------------------------

    def refusal(self, call: HostCall) -> str | None:
        state = self._shared.state(self.request)
        if (tracker := self._shared.tracker) is not None:
            flow = call.flow(self._agent_context.spec, self)
            state = replace(state, exit=self._exit_of_redirect(flow.exit, state))
        verdict = decide(self.agent, replace(self.request, call=call), state)
        if isinstance(verdict, NeedApproval):  # the approval was for another call
            return "it needs a separate approval"
        if isinstance(verdict, Deny):
            return verdict.reason
        # The stored result does not list the redirect's hosts, so label it now.
        if tracker is not None:
            try:
                tracker.after(call, Flow(flow.source), self.number, "")
            except PortRefused as refused:
                return refused.fault.why
        return None

    def _exit_of_redirect(self, hop: Egress, state: NodeState) -> Egress:
        """Return the destination by which to judge a redirect of this call.

        The server chose the new URL, so a GET normally reveals nothing new. But if private data was
        only allowed to reach the first host, an open redirect there must not carry it on to a host
        that the owner never named.
        """
        is_typed = destinations.is_typed(state.exit.sole_value, state.typed)
        may_leak = hop.is_unlisted and self._may_carry_private_data and not is_typed
        return hop if hop.reach is not Reach.LOOKS or may_leak else NO_EXIT

    def stop_reason(self) -> str | None:
        return self._node.stopped or self._why_withdrawn()

    def _why_withdrawn(self) -> str | None:
        """Return why a configuration change now forbids the call, or None."""
        newer = self._shared.newer
        request = self.request
        if newer is None:
            return None
        if not holds(newer.agent, request.function):
            return f"agent {self.agent.name} has lost the capability {request.function.capability}"
        found = request.call.decide(newer.agent, self._shared.state(request))
        return found.reason if isinstance(found, Deny) else None

    def still_wanted(self) -> str | None:
        if self._shared.why_left:
            return self.stop_reason() or self._shared.why_left
        if self._shared.is_abandoned:
            return self._shared.why_abandoned
        return self.stop_reason() or self.cleanup.refusal(self)

    def still_paying(self) -> str | None:
        return KILL_SWITCH if self._node.spend_halted else None

    def paying(self) -> AbstractContextManager[None]:
        spend = self.ports.spend
        task_id = self.task.id
        number = self.number
        if spend is None or not spend.holds(task_id=task_id, number=number):
            return nullcontext()
        return spend.paying(task_id=task_id, number=number)

    def late_settlement(self) -> Callable[[Money], None] | None:
        spend = self.ports.spend
        if spend is None or self.reserved is None:
            return None
        return spend.late_settlement(task_id=self.task.id, number=self.number)

    def may_use(self, use: Use) -> bool:
        return refusal(self._shared.permissions(), use) is None

    def grants(self) -> Grants:
        return self._shared.grants()

    # --- task, agent and node state ---

    @property
    def cleanup(self) -> Cleanup:
        return self._shared.cleanup

    @property
    def is_cancelled(self) -> bool:
        return self._shared.is_cancelled or self.cleanup.is_due

    def left_s(self) -> float:
        # A task that cleans up must learn of its expiry as a cancellation, and not as a timeout.
        return self._shared.left_s() + (2 * FINISH_S if self.cleanup.may_have_acted else 0)

    def extend_deadline(self) -> None:
        self._shared.extend_deadline()

    def log(self, level: str, text: str) -> None:
        self._shared.log(level, text)

    def mount(self, root: str) -> Mount:
        return self._agent_context.mounts[root]

    def charge(self, loop_ms: float) -> None:
        self._agent_context.share.charge(loop_ms)

    def wall_ms(self) -> int:
        return self._node.wall_ms()

    def machine_zone(self) -> bytes:
        return machine_zone()

    def random_bytes(self, count: int, /) -> bytes:
        return self._node.random_bytes(count)
