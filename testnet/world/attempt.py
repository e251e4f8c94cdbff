"""Run one attempt of a simulated agent through the real gate, driven by discrete events.

This mirrors `sandbox.agents.attempt` and uses the same `AnswerMemory`, but needs no worker, clock
or event loop. A concurrent call stays in flight until the guest calls `task.next`.
"""

import json
from collections.abc import Coroutine, Sequence
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from akshi_mesh.features.agents.running.attempts import task_run
from akshi_mesh.features.agents.running.call_log import ParkingAdapter
from akshi_mesh.features.agents.running.subtasks import TaskAdapter
from sandbox.agents.answers import AnswerMemory, WaitMark
from sandbox.capabilities import RISKS
from sandbox.capabilities.a2a import ReplyToTask, SendTask, WaitForTasks
from sandbox.capabilities.base import CallContext, NodeState, WaitTerms
from sandbox.capabilities.conversation import AskSender
from sandbox.capabilities.http_fetch import Fetch
from sandbox.capabilities.task import Next
from sandbox.errors import Fault, FaultCode, PortRefused
from sandbox.gate import (
    Answer,
    Audit,
    Begin,
    Commit,
    Conclude,
    Consult,
    Perform,
    Recall,
    Remember,
    Request,
    RollBack,
    Script,
    Settle,
    Step,
    WaitForDisk,
    host_call,
    read_request,
)
from sandbox.hostcall import Call
from sandbox.ports import EndedTask
from sync.tasks.events import StartAttempt
from sync.tasks.messages import Failed, Outcome, check_message
from sync.tasks.questions import reply_key
from testnet.world.guest import STARTED, WAIT_MS, guest, text_of

if TYPE_CHECKING:
    from testnet.world.process import Process


class NonblockingTaskAdapter(TaskAdapter):
    """Gives simulated agents access to their subtasks. Its `wait` polls instead of blocking."""

    async def wait(
        self,
        *,
        task_id: bytes,  # noqa: ARG002 - fixed signature
        ids: Sequence[str],
        timeout_s: float,  # noqa: ARG002 - the simulator handles timeouts
    ) -> EndedTask | None:
        first = self.tables.sent.first_ended([bytes.fromhex(text) for text in ids])
        return None if first is None else EndedTask(first.id.hex(), first.report)


class SimulatedAttempt:
    """One simulated run of an agent on a task.

    Each `step` makes one call from the agent to the node, until `outcome` is set.
    """

    def __init__(self, process: Process, started: StartAttempt) -> None:
        self._process = process
        self.run = task_run(started, process.site.me)
        check_message(started.message)
        text = text_of(started.message)
        self.label: str = json.loads(text)["label"]
        self._guest = guest(text)
        self.outcome: Outcome | None = None
        self.is_cancelled = False
        self.waits_until_s: float | None = None
        self._wait: WaitForTasks | AskSender | None = None
        self._script: Script | None = None
        self._answer: Answer | None = None
        self._next = 0
        self._sent: dict[str, str] = {}
        self._seen_questions: dict[str, str] = {}
        self._answers: list[str] = []
        self._memory = AnswerMemory(process.call_log, self.run.id)
        self._began_ms = 0  # When the current call first started, possibly in an earlier attempt.
        self._open: dict[int, Script] = {}  # Concurrent calls in flight.
        # Concurrent calls whose results the guest has not collected yet.
        self._ended: dict[int, Answer] = {}
        self._is_started = False
        # Whether an earlier attempt recorded that the current call is waiting.
        self._is_marked = False
        self._reply_by_ms = 0

    @property
    def waits_for(self) -> tuple[str, ...]:
        if isinstance(self._wait, AskSender):
            return (self.run.id.hex(),)
        return self._wait.ids if self._wait else ()

    def step(self) -> None:
        """Make the next host call, or end the attempt. Raises `Crashed` if the process dies."""
        try:
            name, arguments = (
                next(self._guest) if self._answer is None else self._guest.send(self._answer)
            )
        except StopIteration as end:
            self.outcome = end.value
        else:
            self._is_started = name.startswith(STARTED)
            name = name.removeprefix(STARTED)
            self._began_ms = self._process.now().wall_ms
            self._request = read_request(Call.of_guest(self._next, name, arguments))
            self._next += 1
            site = self._process.site
            self._script = host_call(self._request, site.specs[self.run.agent])
            if self._is_started:
                self._start(self._script)
            else:
                self._play(None)

    def park(self) -> None:
        """Record what the task is waiting for in the database, so that it can leave memory."""
        wait = self._wait
        tables = self._process.tables
        assert wait is not None, "the attempt must be waiting"
        if isinstance(wait, AskSender):
            terms = WaitTerms("a reply", (reply_key(self.run.id),))
            until_ms = self._reply_by_ms
        else:
            terms = wait.waiting
            until_ms = self._began_ms + wait.timeout_ms
        with self._memory.storing([(self._request, WaitMark(self._began_ms, ""))]):
            self._process.point("parking")
            ParkingAdapter(tables).park(
                self.run.id, keys=terms.keys, until_ms=until_ms, why=terms.why
            )

    def _start(self, script: Script) -> None:
        number = self._request.number
        self._play_started(number, script, None)
        self._answered(str(number))

    def _play_started(self, number: int, script: Script, reply: object) -> None:
        """Run the concurrent host call `number` until it has sent its request or has finished.

        `script` is the generator that implements the call, and `reply` is the value to resume it
        with.
        """
        try:
            while True:
                step = script.send(reply)
                self._process.point("a started call")
                reply = self._take(step)
                if isinstance(step, Perform):
                    self._open[number] = script
                    return
        except StopIteration as end:
            self._ended[number] = end.value
        finally:
            self._memory.roll_back()

    def _next_ended(self) -> str:
        dice = self._process.dice
        while self._open and (not self._ended or dice.random() < 0.5):
            number = dice.choice(sorted(self._open))
            self._play_started(number, self._open.pop(number), json.dumps({"status": 200}))
        return str(next(iter(self._ended)))

    def _answered(self, answer: Answer, *, more: Answer = "") -> None:
        self._answer = answer
        self._answers.append(f"{answer}{more}")
        if self._memory.is_stored:
            self._process.world.oracle.settled(self._process, self.run.id, self._answers)

    def poll(self, *, is_late: bool) -> bool:
        """Check on a waiting simulated agent, and return whether its wait is over.

        The agent is resumed if the awaited event occurred, the task was cancelled, or the wait has
        timed out (`is_late`).
        """
        wait = self._wait
        script = self._script
        assert wait is not None, "the attempt must be waiting"
        assert script is not None, "a host call must be in progress"
        if isinstance(wait, AskSender):
            return self._look_for_reply(wait, is_late=is_late)
        try:
            answer = "null" if is_late else run_to_end(wait.first_ended(self._context()))
            if self.is_cancelled:
                raise PortRefused(FaultCode.CANCELLED, "the task is being cancelled")
        except PortRefused as refused:
            self._wait = self.waits_until_s = None
            self._play(None, refused)
            return True
        if answer == "null" and not is_late and wait.ids:
            return False
        self._wait = self.waits_until_s = None
        self._play(answer)
        return True

    def _ask(self, question: AskSender) -> None:
        """Store the agent's question and earlier call results atomically, as a real node does."""
        process = self._process
        if not self._is_marked:
            with self._memory.storing([(self._request, WaitMark(self._began_ms, ""))]):
                process.conversations.ask(self.run.id, self._request.number, question.parts_json)
        now = process.now()
        plan = process.world.plan
        self._reply_by_ms = self.run.expires_ms
        if plan.loses_data or plan.forked or plan.distrusts:  # the sender may never reply
            self._reply_by_ms = min(self._reply_by_ms, self._began_ms + WAIT_MS)
        wait_s = max(0, self._reply_by_ms - now.wall_ms) / 1000
        self._wait = question
        self.waits_until_s = now.mono_s + wait_s

    def _look_for_reply(self, question: AskSender, *, is_late: bool) -> bool:
        reply = self._process.conversations.reply_to(self.run.id, self._request.number)
        if reply is None and not is_late and not self.is_cancelled:
            return False
        self._wait = self.waits_until_s = None
        if reply is None and self._process.now().wall_ms >= self.run.expires_ms - 1:
            self.outcome = Failed("timeout", "the task expired while it waited for a reply")
        elif reply is None:
            self._play(None, PortRefused(FaultCode.CANCELLED, "no reply came"))
        else:
            asked = json.loads(question.parts_json)[0]["text"]
            self._process.world.oracle.reply_taken(self.run.id, asked, text_of(reply))
            self._play(reply)
        return True

    def stop(self) -> None:
        """Roll back uncommitted call results after the process or the worker has died."""
        self._memory.roll_back()

    def _play(self, reply: object, refused: PortRefused | None = None) -> None:
        script = self._script
        assert script is not None, "a host call must be in progress"
        try:
            while True:
                step = script.throw(refused) if refused else script.send(reply)
                reply = refused = None
                self._process.point("a host call")
                if isinstance(step, Perform) and isinstance(step.request.call, AskSender):
                    self._ask(step.request.call)
                    return
                if isinstance(step, Perform) and isinstance(step.request.call, WaitForTasks):
                    self._wait = step.request.call
                    now_s = self._process.now().mono_s
                    passed_ms = max(0, self._process.now().wall_ms - self._began_ms)
                    self.waits_until_s = now_s + max(0, self._wait.timeout_ms - passed_ms) / 1000
                    return
                try:
                    reply = self._take(step)
                except PortRefused as failure:
                    refused = failure
        except StopIteration as end:
            is_named = isinstance(self._request.call, Next) and isinstance(end.value, str)
            self._answered(end.value, more=self._ended.pop(int(end.value)) if is_named else "")
            if isinstance(end.value, Fault):
                self._process.world.oracle.fault(
                    self._process, self.label, end.value, may_be_late=self._may_be_late()
                )
            elif isinstance(self._request.call, SendTask):
                self._sent[end.value] = self._request.call.target
            elif isinstance(self._request.call, WaitForTasks | ReplyToTask):
                self._request.call.answered(self._context(), end.value)
        finally:
            # This only has an effect if the process crashed during the call.
            self._memory.roll_back()

    def _may_be_late(self) -> bool:
        """Return whether the node may rightly refuse the current host call as too late.

        That applies to a reply to a subtask, and to sending a subtask after this task has expired.
        """
        call = self._request.call
        has_expired = self._process.now().wall_ms >= self.run.expires_ms
        return isinstance(call, ReplyToTask) or (isinstance(call, SendTask) and has_expired)

    def _take(self, step: Step[Any]) -> object:
        memory = self._memory
        match step:
            case Recall():
                found = memory.recall(self._request, is_started=self._is_started)
                self._is_marked = isinstance(found, WaitMark)
                if not isinstance(found, WaitMark):
                    return found
                self._began_ms = found.began_ms
            case Consult():
                me = self._process.site.did
                chain = self.run.chain
                return NodeState(me, lambda _: None, self._refusal(), chain, risks=RISKS)
            case Audit():
                return True
            case Settle():  # nothing costs money in the simulation
                pass
            case Conclude(request, answer):
                memory.conclude(request, answer)
            case Perform(request, target):
                return self._perform(request, target)
            case Remember(request, answer):
                memory.remember(request, answer)
            case Begin(durable):
                memory.begin(durable=durable)
            case Commit():
                if memory.commit():
                    self._process.site.disk.flush()
            case WaitForDisk():  # Simulated flushes complete immediately.
                return False
            case RollBack():
                memory.roll_back()
            case _:
                raise AssertionError(f"unsupported gate step: {step!r}")
        return None

    def _refusal(self) -> str | None:
        """Return why the current call may not begin, or None."""
        return None

    def _perform(self, request: Request, target: str) -> str:
        if isinstance(request.call, Next):
            return self._next_ended()
        if isinstance(request.call, Fetch):
            self._process.world.oracle.fetched(self._process, request.call.request)
            self._process.point("an act outside")
            return json.dumps({"status": 200})
        return run_to_end(request.call.perform(self._context(), target))

    def _context(self) -> CallContext:
        """Return the parts of a `CallContext` that the simulated agents use."""
        process = self._process
        ports = SimpleNamespace(labels=None)
        ports.journals = process.journal_adapter
        ports.tasks = process.jobs
        ports.conversations = process.conversations
        left_s = (self.run.expires_ms - process.now().wall_ms) / 1000
        context = SimpleNamespace(
            task=self.run,
            number=self._request.number,
            ports=ports,
            me=process.site.did,
            sent=self._sent,
            seen_questions=self._seen_questions,
            agent=process.site.specs[self.run.agent],
            resolve=lambda _: None,
            may_use=lambda _: True,
            wall_ms=lambda: process.now().wall_ms,
            random_bytes=process.dice.randbytes,
            left_s=lambda: left_s,
            remaining_s=lambda timeout_ms: min(timeout_ms / 1000, left_s),
            charge=lambda _: None,
            pass_label=lambda _: None,
        )
        return cast(CallContext, context)


def run_to_end[ResultT](coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
    """Run a coroutine that never suspends, and return its result."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        answer: ResultT = end.value
        return answer
    raise AssertionError("the coroutine suspended unexpectedly")
