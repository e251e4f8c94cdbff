"""Steps.tla with the node of `approvals.py`, and the real steps, retry mark and database pipes.

The walk plays the agent's process, the relay's admission loop and the PostgreSQL server.
"""

import json
import math
import random
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import trio
from trio.testing import memory_stream_pair

from identity.envelope import Kind
from sandbox.agent_spec import AgentSpec
from sandbox.agents import data_guard, task_steps
from sandbox.agents.postgres_access import TaskPostgres
from sandbox.agents.task_steps import TaskSteps
from sandbox.capabilities.durable_steps import BEGIN_URL, END_URL
from sandbox.errors import REJECTED_CODE, REJECTED_PREFIX, ActFailed, FaultCode, WorkerLost
from sandbox.formats import json_cbor
from sandbox.hostcall import GuestReturned, Run
from sandbox.postgres.address import DatabaseAddress
from sandbox.rules.postgres_grants import PostgresGrant
from sandbox.runtimes.base import DATABASE_MARK, STEP_HASH_PREFIX, Exit
from sandbox.runtimes.native.loopback.postgres.pipe import DatabasePipe
from sandbox.runtimes.native.loopback.task_calls import TaskCalls
from sync.clock import Moment
from sync.tasks import running
from tests.verify.approvals import TABLES, PayingNode, TwoSlots
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import START_MS, Node, sealed_by, task_body

GRANT = PostgresGrant("stock", DatabaseAddress.parse("postgresql://q@db.example/shop"), "password")
READY = {"idle": b"Z\0\0\0\5I", "open": b"Z\0\0\0\5T"}
REPORTS = {
    "completed": GuestReturned(True, '[{"text":"done"}]', 0),
    "failed": GuestReturned(False, "out of ink", 0),
    "rejected": GuestReturned(False, f"{REJECTED_PREFIX}too late", 0),
    "exit": GuestReturned(False, "the process has exited", 0),
}


class Process:
    """A runner's process with one task, whose calls the real `TaskCalls` numbers and matches."""

    pid, is_pinned = 0, False

    def __init__(self):
        self.frames, self._inbox = trio.open_memory_channel(math.inf)
        self.postgres = self.steps = self.calls = None

    def assign(self, assignment):
        self.postgres, self.steps = assignment.postgres, assignment.steps
        self.calls = TaskCalls(
            self.frames, assignment.earlier_calls, delays_new_calls=True, steps=self.steps
        )

    async def post(self, url, body):
        request = json_cbor.dumps({"url": url.decode(), "method": "POST", "body": body})
        return json.loads(await self.calls.call("http-fetch.fetch", request))

    async def admit(self, is_sending):
        await self.postgres.admit(GRANT.name)
        if is_sending:
            await self.postgres.store_mark(GRANT.name, partial(self.calls.mark, DATABASE_MARK))
            self.postgres.note_statement(GRANT.name)
        return [self.postgres.admitted[GRANT.name]]

    async def send(self, frame):
        if not isinstance(frame, Run):
            self.calls.answered(frame)

    async def receive(self):
        if (frame := await self._inbox.receive()) is None:
            raise WorkerLost(why="killed")
        return frame

    def kill(self):
        self.frames.send_nowait(None)

    async def wait(self):
        return Exit(signal=9)

    async def reserve(self, _request):
        return True

    def tenants(self):
        return [self]

    def stop_sharing(self): ...

    def waits(self, *, is_long): ...

    def cancel(self): ...

    def close(self): ...


class SteppingNode(PayingNode):
    def __init__(self, nursery, first, _instance):
        self._nursery, self._now_ms = nursery, START_MS
        self._operators, self._random, self._is_up = set(), random.Random(0), False
        self._sent = dict(first["sent"])
        self._has_exited = False
        self._numbers = {}  # of each step's begin
        self._forget_attempt()
        self._patches = [
            patch.object(running, "DEATHS_MAX", math.inf),  # else the owner must resume the task
            patch.object(task_steps, "SETTLE_S", 0),  # an answer in that time precedes `End`
        ]
        for patcher in self._patches:
            patcher.start()
        self._agent = AgentSpec(
            "echo", "echo.py", frozenset(), tier=2, source="echo.py", postgres=(GRANT,)
        )
        order = sealed_by("ann", Kind.TASK, task_body("order"), expires_ms=START_MS + 86_400_000)
        self._id, self._tasks = order[0], {"order": order}
        Node.__init__(self, "me", TwoSlots(), lambda: Moment(0.0, self._now_ms), tables=TABLES)

    def _forget_attempt(self):
        self._step = dict.fromkeys(self._sent, "new")
        self._sql = dict.fromkeys(self._sent, "none")
        self._servers = {}

    def _compose(self, forced):
        super()._compose(forced)
        self._guest = Process()

        async def prepare(_agent):
            return SimpleNamespace(
                cid="cid", contents="a guest", close=lambda: None, databases=(GRANT.name,)
            )

        async def start(_image, _limits):
            return self._guest

        self._outside.prepare, self._outside.start = prepare, start

    def _note_closed(self, name):
        self._sql[name] = {"sent": "cut", "open": "idle"}[self._sql[name]]

    # --- the actions ------------------------------------------------------------------------------

    async def begin_step(self, name):
        answer = await self._guest.post(BEGIN_URL, f"{name} {'ab' * 32} 0")
        self._step[name] = "ended" if "outcome" in answer else "open"
        self._numbers[name] = answer.get("step", self._numbers.get(name))
        await self._settle()

    async def mark(self):
        guest = self._guest
        await guest.postgres.admit(GRANT.name)
        await guest.postgres.store_mark(GRANT.name, partial(guest.calls.mark, DATABASE_MARK))
        await self._settle()

    async def send(self, name):
        (driver, near), (far, server) = memory_stream_pair(), memory_stream_pair()
        pipe = DatabasePipe(near, far, self._guest.admit, partial(self._note_closed, name))
        self._services.start_soon(pipe.run)
        await driver.send_all(b"Q\0\0\0\x0bINSERT\0")
        await server.receive_some()
        self._servers[name], self._sql[name] = server, "sent"
        self._sent[name] += 1

    async def answer(self, name, status):
        await self._servers[name].send_all(READY[status])
        self._sql[name] = status
        await self._settle()

    async def cut(self, name):
        await self._servers[name].aclose()
        self._note_closed(name)
        await self._settle()

    async def end(self, name):
        try:
            await self._guest.post(END_URL, f"{self._numbers[name]} null")
            self._step[name] = "ended"
        except ActFailed as failed:
            self._step[name] = {FaultCode.INVALID: "invalid", FaultCode.UNKNOWN: "spoiled"}[
                failed.code
            ]
        await self._settle()

    async def finish(self, how):
        if how == "timeout":
            for session in self._outside.watched:
                session.expire()
                session.abandon()
        else:
            if how == "exit":
                self._has_exited = True
                self._guest.steps.note_exit()
            self._guest.frames.send_nowait(REPORTS[how])
        await self._settle()

    async def crash(self):
        await self.down("crash")
        self._forget_attempt()
        self._numbers = {
            name: number for name, number in self._numbers.items() if self._logged(name) != "none"
        }

    async def replay(self, repeats):
        await self.start_node(False)
        if self._result() is not None:
            return
        if not repeats:
            await self.finish("rejected")
            return
        for name in list(self._numbers):
            await self.begin_step(name)

    # --- the variables ----------------------------------------------------------------------------

    def state(self):
        guest = self._guest
        for name, standing in self._step.items():
            step = guest.steps._open.get(self._numbers[name]) if standing == "open" else None
            if step is not None and guest.postgres.cuts > step.cuts_before:
                self._step[name] = "spoiled"
        hashes = self.database.rows("SELECT request_hash FROM task_calls")
        return {
            "step": self._step,
            "sql": self._sql,
            "sent": self._sent,
            "log": {name: self._logged(name) for name in self._step},
            "mark": any(digest.startswith(DATABASE_MARK) for (digest,) in hashes),
            "doubt": self.store.running.is_in_doubt(self._id),
            "task": self._result() or ("running" if self._is_up else "down"),
        }

    def _logged(self, name):
        call = self.store.running.recall(self._id, self._numbers.get(name, -1))
        if call is None or not call.request_hash.startswith(STEP_HASH_PREFIX):
            return "none"
        return "outcome" if b"outcome" in call.answer else "begun"

    def _result(self):
        task = self.store.received.get(self._id)
        if task.finished_ms is None:
            return None
        text = self.database.value("SELECT result FROM tasks_received")
        facts = json.loads(text).get("metadata", {})
        if facts.get("inDoubt"):
            return "unknown"
        results = {None: "completed", REJECTED_CODE: "rejected"}
        if not self._has_exited:  # an exit has the same code as the agent's own error
            results["guest-error"] = "failed"
        return results.get(facts.get("code"), "aborted")


MODEL = Model(
    "Steps",
    SteppingNode,
    walked=[
        {"Steps": '{"a"}'},
        {"Steps": '{"a", "b"}', "Faults": "{}", "Endings": "{}"},
        {"Steps": '{"a", "b"}', "Endings": '{"rejected"}'},
    ],
    model_faults=[
        ModelFault(
            "mark stored late",
            "AtMostOnce",
            ' /\\ sql[s] = "none" /\\ mark',
            ' /\\ sql[s] = "none"',
        ),
        ModelFault("any step removes the mark", "AtMostOnce", "== Open = {s} /\\", "=="),
        ModelFault("a replay ignores the mark", "AtMostOnce", "IF mark THEN", "IF FALSE THEN"),
        ModelFault(
            "an invalid step is forgotten", "MarkedOrRecorded", 'step[t] # "invalid"', "TRUE"
        ),
        ModelFault("doubt goes with the mark", "NoSilentAbort", "(doubt \\/ HasSent)", "mark'"),
        ModelFault("an open step is no doubt", "NoBlindRefusal", "Open # {} /\\ HasSent", "FALSE"),
        ModelFault(
            "an early rejection counts", "NoBlindRefusal", 'IF log = All("none")', "IF TRUE"
        ),
    ],
    code_faults=[
        CodeFault("no mark", TaskPostgres.needs_mark, "return not (", "return False and ("),
        CodeFault(
            "any step removes the mark", TaskSteps.finish, "if self._owns_connections()", "if True"
        ),
        CodeFault("one mark for all steps", TaskSteps.finish, "postgres.forget_marks()", "pass"),
        CodeFault(
            "a replay ignores the mark",
            TaskPostgres.interruption,
            "digest.startswith(DATABASE_MARK)",
            "False",
        ),
        CodeFault("a cut step ends", TaskSteps.settle, "postgres.cuts > step.cuts_before", "False"),
        CodeFault(
            "an open step is no doubt", TaskPostgres.end, "self._steps.open and", "False and"
        ),
        CodeFault(
            "an early rejection counts", data_guard._ended_early, "context.is_cancelled", "True"
        ),
    ],
)
