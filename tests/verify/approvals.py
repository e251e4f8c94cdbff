"""Approvals.tla with the real task engine, supervisor, gate, parking, approvals and wallet.

They share one real database. Only the guest and the payment service are played by the walk.
"""

import json
import math
import random
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import trio
from trio.testing import wait_all_tasks_blocked

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.agents.running.call_log import CallLog, ParkingAdapter
from akshi_mesh.features.approvals import local, quotas, store
from akshi_mesh.features.spend import service as spend
from akshi_mesh.features.spend.kill_switch import KillSwitch
from akshi_mesh.storage import audit_log
from identity.envelope import Kind
from identity.trust import Capability
from sandbox import gate
from sandbox.agent_spec import AgentSpec
from sandbox.agents import worker_lease
from sandbox.agents.agent_context import HostContext
from sandbox.agents.databases import Databases
from sandbox.agents.supervisor import Supervisor
from sandbox.errors import ApprovalRefused, FaultCode, PortRefused, WorkerLost
from sandbox.hostcall import Call, GuestReturned, Run
from sandbox.ports import Ports
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.budget import Money, SpendPolicy
from sandbox.runtimes.base import Exit
from sync.clock import Moment, SteadyClock
from sync.messages import ENVELOPE
from sync.tasks import running
from sync.tasks.events import AgentReady
from sync.tasks.messages import CANCEL_BODY
from tests.sandbox.fakes import FakeNode
from tests.sync.engine_node import Everything
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import START_MS, Node, key_of, sealed_by, task_body

COIN_MICROS = 1_000_000
TIMEOUT_S = 3_600
PAUSE_MS = 5_000  # the backoff after a denial must be shorter than this
TABLES = (*audit_log.SCHEMA, *store.SCHEMA, *spend.TABLES)
NO_FILES = Path(__file__).parent  # it contains no agent database
MONEY = {"committed": "spent", "aborted_unknown": "unknown"}


class Guest:
    """A worker whose guest makes one call when the walk says so, and then ends."""

    pid = 0

    def __init__(self, ready, calls, answers):
        self._ready, self._calls, self._answers, self._task = ready, calls, answers, None
        self.frames, self._inbox = trio.open_memory_channel(math.inf)

    async def send(self, frame):
        if isinstance(frame, Run):
            self._task = bytes.fromhex(json.loads(frame.task)["id"])
            if self._task in self._calls:  # the attempt continues in a new process
                self.frames.send_nowait(self._calls[self._task])
            else:
                self._ready[self._task] = self
        else:
            self._answers[self._task] = frame.result
            self.frames.send_nowait(GuestReturned(True, '[{"text":"done"}]', 0))

    async def receive(self):
        if (frame := await self._inbox.receive()) is None:
            raise WorkerLost(why="killed")
        return frame

    def kill(self):
        if self._ready.get(self._task) is self:
            del self._ready[self._task]
        self.frames.send_nowait(None)

    async def wait(self):
        return Exit(signal=9)

    def close(self): ...


class Outside:
    """The runtime, the thread that kills workers at their deadline, and the payment service."""

    def __init__(self):
        self.ready, self.calls, self.paying, self.watched = {}, {}, {}, set()
        self.answers = {}

    async def cid(self, _agent):
        return "cid"

    async def prepare(self, _agent):
        return SimpleNamespace(cid="cid", contents="a guest", close=lambda: None)

    async def start(self, _image, _limits):
        return Guest(self.ready, self.calls, self.answers)

    def kill_all(self): ...

    async def wait_killed(self): ...

    def moved(self, _deadline_s): ...

    def add(self, _alarm): ...

    @contextmanager
    def running(self):
        yield

    @contextmanager
    def watch(self, session):
        self.watched.add(session)
        try:
            yield
        finally:
            self.watched.remove(session)
            self.calls.pop(session.attempt.task.id, None)

    async def pay(self, payable, *, stop_reason):
        orders, inbox = trio.open_memory_channel(1)
        payment = self.paying[payable.memo] = SimpleNamespace(orders=orders, state="reserved")
        try:
            if await inbox.receive() != "send" or stop_reason():
                raise PortRefused(FaultCode.UNAVAILABLE, "nothing was sent")
            payment.state = "sent"
            self.on_paid(payable.memo)
            await inbox.receive()
            return ""
        finally:
            del self.paying[payable.memo]


class TwoSlots(Everything):
    def slots(self, _agent):
        return 2


class PayingNode(Node):
    def __init__(self, nursery, first, instance):
        self._nursery, self._now_ms = nursery, START_MS
        self._operators, self._paid = set(first["operators"]), dict(first["paid"])
        self._random, self._is_up = random.Random(0), False
        self._patches = [
            patch.object(quotas, "PENDING_PER_AGENT_MAX", instance.constant("Room")),
            patch.object(running, "DEATHS_MAX", math.inf),  # else the owner must resume the task
            patch.object(worker_lease, "LINGER_S", 0),  # a task that waits is parked at once
            patch.object(AgentSpec, "keeps_slots", False),  # although both tasks have a worker
        ]
        for patcher in self._patches:
            patcher.start()
        daily = Money(instance.constant("Budget") * COIN_MICROS, "EUR")
        rule = ApprovalRule("always", TIMEOUT_S, instance.constant("Quorum"))
        self._agent = AgentSpec(
            "echo",
            "echo.wasm",
            frozenset({Capability.SPEND}),
            workers=2,
            approval={Capability.SPEND: rule},
            spend=SpendPolicy(daily, None, ("card",)),
        )
        expires_ms = START_MS + 86_400_000
        self._tasks = {
            name: sealed_by("ann", Kind.TASK, task_body(name), expires_ms=expires_ms)
            for name in first["task"]
        }
        super().__init__("me", TwoSlots(), lambda: Moment(0.0, self._now_ms), tables=TABLES)

    def close(self):
        for patcher in self._patches:
            patcher.stop()

    async def begin(self):
        await self.start_node(False)
        for _, data in self._tasks.values():
            self.engine.message(key_of("ann").public_key, ENVELOPE, data)
        await self._settle()

    # --- one process of the node, composed as `AgentHost` does ------------------------------------

    def start(self, attempt):
        self._attempts.start(attempt)

    def cancel(self, task_id):
        self._attempts.cancel(task_id)

    def _compose(self, forced):
        database, outside, others = self.database, Outside(), FakeNode()
        clocks = {"wall_ms": lambda: self._now_ms}
        audit = audit_log.AuditLog(database, draw=bytes, **clocks)
        self._approvals = local.LocalApprovals(
            database,
            audit,
            me="me",
            clock=SteadyClock(self._clock, stored_ms=0),
            entitled=self._operators.__contains__,
            draw=self._random.randbytes,
            wake=self.store.parked.wake,
        )
        self._wallet = spend.SpendService(
            database,
            audit,
            settled_ms=clocks["wall_ms"],
            budgets={"echo": self._agent.spend},
            rails={"card": outside},
            forced=forced,
            **clocks,
        )
        self.ports = ports = Ports(
            *(CallLog(self.engine, self.store.running), others, others, audit, others, others),
            approvals=self._approvals,
            spend=self._wallet,
            parking=ParkingAdapter(self.store),
        )
        host = HostContext(ports, me="me", resolve=str, random_bytes=bytes, did_of=str, **clocks)
        host.deadlines, self.store.parked.on_wake = outside, host.wake
        self._supervisor = Supervisor([self._agent], host_context=host, runtime=outside)
        self._attempts = Attempts(
            self.engine,
            self._supervisor,
            Databases(NO_FILES, None),
            running.Recordings(database, are_kept=False),
            self.store.running,
            clock=self._clock,
            secrets=SimpleNamespace(cleaned=str, cleaned_for_others=str),
            commit=self._commit,
            approvals=self._approvals,
        )
        self._outside, outside.on_paid = outside, self._note_paid

    async def _commit(self, make):
        with self.engine.transaction():
            return make()

    def _note_paid(self, name):
        self._paid[name] += 1

    async def _run(self, task_status):
        async with trio.open_nursery() as process:
            self._services = process
            for service in (self._supervisor, self._attempts, self._approvals):
                await process.start(service.run)
            task_status.started(process.cancel_scope)

    async def _settle(self):
        await wait_all_tasks_blocked()
        while self._is_up and self.engine.deadline <= 0:
            self.engine.wake()
            await wait_all_tasks_blocked()

    # --- the actions ------------------------------------------------------------------------------

    async def start_node(self, forced):
        self.boot()
        self._compose(forced)
        self._wallet.start()
        self._process, self._is_up = await self._nursery.start(self._run), True
        self.engine.handle_task_event(AgentReady("echo"))
        await self._settle()

    async def down(self, how):
        if how == "stop":
            self._supervisor.stop_now()
            # Too late, although in the same event loop step.
            for payment in self._outside.paying.values():
                with suppress(trio.WouldBlock):
                    payment.orders.send_nowait("send")
            self.store.running.interrupt(by_owner=False)
            await wait_all_tasks_blocked()
        image, self._is_up = self.database.image(), False
        self._process.cancel()
        await wait_all_tasks_blocked()
        self.database.restore(image)  # a dead process writes nothing more

    async def run(self, name, call):
        payee = "shop" if call == "same" else "thief"
        charge = {"amount_micros": COIN_MICROS, "currency": "EUR", "rail": "card", "payee": payee}
        arguments = (json.dumps({**charge, "memo": name}),)
        task_id, outside = self._tasks[name][0], self._outside
        outside.calls[task_id] = Call.of_guest(0, "spend.charge", arguments)
        outside.ready.pop(task_id).frames.send_nowait(outside.calls[task_id])
        await self._settle()

    async def send_money(self, name):
        self._outside.paying[name].orders.send_nowait("send")
        await self._settle()

    async def settle(self, name):
        self._outside.paying[name].orders.send_nowait("end")
        await self._settle()

    async def vote(self, name, who, approves):
        with suppress(Denied, ApprovalRefused):
            self._approvals.vote(self._question(name).id, who, approves=approves, subject=None)
        self._now_ms += 0 if approves else PAUSE_MS
        await self._settle()

    def dismiss(self):
        self._operators.discard("bob")

    async def timeout(self):
        self._now_ms += TIMEOUT_S * 1_000
        self._approvals.expire()
        await self._settle()

    async def cancel_task(self, name):
        _, data = sealed_by("ann", Kind.CANCEL, CANCEL_BODY, in_reply_to=self._tasks[name][0])
        self.engine.message(key_of("ann").public_key, ENVELOPE, data)
        await self._settle()
        for session in [
            session for session in self._outside.watched if session.attempt.is_cancelled
        ]:
            session.expire()  # its grace is over
            session.abandon()
        await self._settle()

    async def kill(self):
        self._wallet.switch.kill()
        await self._settle()

    def resume(self):
        self._wallet.switch.resume()

    # --- the variables ----------------------------------------------------------------------------

    def state(self):
        questions = {name: self._question(name) for name in self._tasks}
        return {
            "task": {name: self._standing(name) for name in self._tasks},
            "question": {name: self._state_of(name, one) for name, one in questions.items()},
            "votes": {
                name: {vote.operator for vote in one.votes} if one and one.is_open else set()
                for name, one in questions.items()
            },
            "money": {name: self._money(task_id) for name, (task_id, _) in self._tasks.items()},
            "paid": self._paid,
            "operators": self._operators,
            "node": {
                "up": self._is_up,
                "killed": self._wallet.store.switched_on_ms() is not None,
                "forced": self._is_up and self._wallet.switch.forced,
            },
        }

    def _question(self, name):
        return self._approvals.table.last_of_call(self._tasks[name][0], 0)

    def _state_of(self, name, question):
        if self._approvals.queue.has_task(self._tasks[name][0]):
            return "queued"
        return question.state.value if question else "none"

    def _standing(self, name):
        task_id = self._tasks[name][0]
        if self.store.received.get(task_id).finished_ms is not None:
            return "ended"
        if name in self._outside.paying:
            return self._outside.paying[name].state
        if self.store.parked.find(task_id) is not None:
            return "parked"
        return "ready" if task_id in self._outside.ready or not self._is_up else "stuck"

    def _money(self, task_id):
        payment = self._wallet.store.payment(spend.payment_id(task_id, 0))
        state = payment.reservation.state.value if payment else "none"
        return MONEY.get(state, state)


ONE_TASK = {"Tasks": '{"one"}'}
ONE_VOTE = {"Operators": '{"ann"}', "Quorum": "1"}
MODEL = Model(
    "Approvals",
    PayingNode,
    checked=[{}, ONE_VOTE | {"Room": "1"}],
    walked=[
        ONE_TASK | ONE_VOTE | {"Troubles": '{"kill", "forced", "stop", "crash"}'},
        ONE_TASK | {"Troubles": '{"other", "no", "dismiss", "timeout", "cancel", "crash"}'},
        ONE_VOTE | {"Troubles": '{"cancel"}'},
        ONE_VOTE | {"Room": "1", "Troubles": '{"timeout", "cancel"}'},
    ],
    model_faults=[
        ModelFault("other arguments", "OnlyAsApproved", 'IF call = "other" \\/ money', "IF money"),
        ModelFault(
            "vote of a dismissed operator",
            "OnlyAsApproved",
            " /\\ votes[t] \\subseteq operators",
            "",
        ),
        ModelFault(
            "a payment is sent again after a crash",
            "AtMostOnce",
            "UNCHANGED <<task, question, votes, paid, operators>>",
            "UNCHANGED <<question, votes, paid, operators>> /\\ task' = "
            '[t \\in Tasks |-> IF money[t] = "reserved" THEN "reserved" ELSE task[t]]',
        ),
        ModelFault(
            "reservations do not count", "WithinBudget", '{"reserved", "spent", ', '{"spent", '
        ),
        ModelFault("the switch spares payments", "NothingWhileHalted", 'CutOff("ended")', "task"),
        ModelFault("a stop spares payments", "NothingWhileHalted", 'CutOff("ready")', "task"),
        ModelFault(
            "only a yes wakes",
            "ParkedOnlyWhileWaiting",
            '== q[t] = "pending"',
            '== q[t] # "approved"',
        ),
        ModelFault(
            "an unused yes stays",
            "NoQuestionOutlivesItsTask",
            'IF IsOpen(state) THEN "withdrawn"',
            'IF state = "pending" THEN "withdrawn"',
        ),
    ],
    code_faults=[
        CodeFault("a yes outlives its task", Attempts._store_outcome, "self._withdraw(", "str("),
        CodeFault("the switch spares payments", KillSwitch.kill, "scope.cancel()", "pass"),
        CodeFault(
            "the approval is not used up", gate._perform_once, "yield from Consume(", "Consume("
        ),
        CodeFault(
            "vote of a dismissed operator",
            local.LocalApprovals.consume,
            "if not all(",
            "if False and all(",
        ),
    ],
)
