"""Ends.tla with the node of `approvals.py`, and the real `NodeShutdown`.

The walk plays the guests, the model and the web server.
"""

import math
import random
from unittest.mock import patch

import trio
from trio.testing import wait_all_tasks_blocked

from akshi_mesh.features.node.shutdown import NodeShutdown
from akshi_mesh.features.spend import service as spend
from identity.envelope import Kind
from identity.trust import Capability
from sandbox import gate
from sandbox.agent_spec import AgentSpec
from sandbox.agents.answers import AnswerMemory
from sandbox.agents.open_call import OpenHostCall
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, Fault, FaultCode
from sandbox.hostcall import Call
from sandbox.pacing import alarm, drain
from sandbox.rules.budget import Money, SpendPolicy
from sandbox.rules.endpoint import EndpointRule
from sync.clock import Moment
from sync.tasks import running
from tests.verify.approvals import TABLES, PayingNode, TwoSlots
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import START_MS, Node, sealed_by, task_body

CALLS = {
    "prompt": ("inference.prompt", '{"prompt":"hi"}'),
    "post": ("http-fetch.fetch", '{"url":"https://shop.example/","method":"POST"}'),
}
ROUTE = Route("m", "m", "https://model.example", False, 10, Money(1_000, "EUR"))


class Servers:
    """The model and the web server, which answer when the walk says so."""

    def __init__(self, sent):
        self.sent, self.open = sent, {}

    def route(self, _agent, _prompt):
        return ROUTE

    async def prompt(self, _agent, _route, _prompt, *, stop_reason):
        await self._answer("prompt", stop_reason)
        return ModelAnswer("{}", None)

    async def fetch(self, order):
        await self._answer("post", order.stop_reason)
        return "{}"

    async def _answer(self, name, stop_reason):
        self.sent[name] += 1
        arrived = self.open[name] = trio.Event()
        try:
            while not arrived.is_set():
                await alarm.wait()
                if why := stop_reason():
                    raise ActFailed(FaultCode.UNKNOWN, why)
        finally:
            del self.open[name]


class EndingNode(PayingNode):
    def __init__(self, nursery, first, _instance):
        self._nursery, self._now_ms = nursery, START_MS
        self._operators, self._random, self._is_up = set(), random.Random(0), False
        self._servers, self._ends, self._cuts = Servers(dict(first["sent"])), {}, 0
        self._patches = [
            patch.object(running, "DEATHS_MAX", math.inf),  # else the owner must resume the task
            patch.object(drain, "LINGER_S", 0),
        ]
        for patcher in self._patches:
            patcher.start()
        self._agent = AgentSpec(
            "echo",
            "echo.wasm",
            frozenset({Capability.INFERENCE, Capability.HTTP_FETCH}),
            workers=2,
            endpoints=(EndpointRule.parse("POST shop.example"),),
            spend=SpendPolicy(Money(1_000_000, "EUR")),
        )
        expires_ms = START_MS + 86_400_000
        self._tasks = {
            name: sealed_by("ann", Kind.TASK, task_body(name), expires_ms=expires_ms)
            for name in CALLS
        }
        Node.__init__(self, "me", TwoSlots(), lambda: Moment(0.0, self._now_ms), tables=TABLES)

    def _compose(self, forced):
        super()._compose(forced)
        self.ports.models = self.ports.http = self._servers
        self._outside.answers, self._has_ended = self._ends, False
        self._ending = NodeShutdown(
            self._supervisor,
            interrupt_tasks=lambda by_owner: self.store.running.interrupt(by_owner=by_owner),
            stopping=lambda _: None,
            stopped_s=1.0,
        )

    async def _settle(self):
        await super()._settle()
        if self._has_ended and self._is_up:
            await self.down("crash")

    async def _end_in_order(self):
        ending = self._ending
        await ending.stop_gracefully()
        self._has_ended = ending is self._ending

    # --- the actions ------------------------------------------------------------------------------

    async def start_node(self, forced=False):
        await super().start_node(forced)

    async def call(self, name):
        task_id, outside = self._tasks[name][0], self._outside
        function, argument = CALLS[name]
        outside.calls[task_id] = Call.of_guest(0, function, (argument,))
        outside.ready.pop(task_id).frames.send_nowait(outside.calls[task_id])
        await self._settle()

    async def arrive(self, name):
        self._servers.open[name].set()
        alarm.ring()
        await self._settle()

    async def drain(self):
        self._services.start_soon(self._end_in_order)
        await self._settle()

    async def cut_off(self, how):
        self._cuts += 1
        if how == "late":
            self._ending.cut_short()
            await wait_all_tasks_blocked()
        await self.down("crash")

    # --- the variables ----------------------------------------------------------------------------

    def state(self):
        is_draining = self._ending.has_begun
        return {
            "task": {name: self._standing(name) for name in self._tasks},
            "sent": self._servers.sent,
            "booked": sum(
                payment.reservation.state.value != "released"
                for payment in self._wallet.store.newest(100, before=None)
            ),
            "node": "down" if not self._is_up else "draining" if is_draining else "up",
            "cuts": self._cuts,
        }

    def _standing(self, name):
        task_id = self._tasks[name][0]
        if self.store.received.get(task_id).finished_ms is not None:
            if (answer := self._ends.get(task_id)) is None:
                return "failed"
            return answer.code.value if isinstance(answer, Fault) else "answered"
        if name in self._servers.open:
            return "open"
        return "ready" if task_id in self._outside.ready or not self._is_up else "queued"


MODEL = Model(
    "Ends",
    EndingNode,
    walked=[{"Cuts": "2"}],
    model_faults=[
        ModelFault(
            "a drain does not wait",
            "OrderLosesNothing",
            ' /\\ \\A t \\in Tasks : tasks[t] # "open"',
            "",
        ),
        ModelFault(
            "a drain admits calls",
            "NothingBeginsInADrain",
            'IF node = "draining" THEN',
            "IF FALSE THEN",
        ),
        ModelFault("a lost POST is repeated", "PostAtMostOnce", '/\\ t = "post"', "/\\ FALSE"),
        ModelFault("a lost prompt fails", "PromptIsNeverLost", ' /\\ t = "post"', ""),
        ModelFault("only one prompt is booked", "EachPromptIsBooked", "booked + 1", "1"),
    ],
    code_faults=[
        CodeFault(
            "a drain does not wait", NodeShutdown.stop_gracefully, "await self._drain()", "pass"
        ),
        CodeFault(
            "a drain admits calls", OpenHostCall.wait_admitted, "while is_act", "while 0 and is_act"
        ),
        CodeFault(
            "a lost POST is repeated", gate._replay, "if request.function.is_repeatable", "if True"
        ),
        CodeFault("a prompt that is cut off fails", AnswerMemory.conclude, "= AGAIN", "= answer"),
        CodeFault(
            "only one prompt is booked", spend._may_repeat, "return is_settled", "return False"
        ),
    ],
)
