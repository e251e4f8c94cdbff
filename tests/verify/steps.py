"""Steps.tla with the node of `approvals.py`, and the real steps, retry mark and database pipes.

Cleanups, pauses and lifetimes are real too. The walk plays the agent's process with its SDK, the
relay's admission loop and the PostgreSQL server.
"""

import json
import math
import random
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import trio
from trio.testing import memory_stream_pair

from akshi_mesh.features.agents.running.call_log import CleanupAdapter
from akshi_mesh.features.agents.running.pauses import PauseAdapter
from identity.envelope import Kind
from sandbox.agent_spec import AgentSpec
from sandbox.agents import data_guard, task_steps
from sandbox.agents.agent_tasks import AgentTasks
from sandbox.agents.cleanup import NOTICE, Cleanup, CleanupVerdict
from sandbox.agents.pausing import Pausing
from sandbox.agents.postgres_access import TaskPostgres
from sandbox.agents.task_steps import TaskSteps
from sandbox.capabilities.cleanup import URL as CLEAN_UP_URL
from sandbox.capabilities.cleanup import CallPlace
from sandbox.capabilities.durable_steps import BEGIN_URL, END_URL
from sandbox.errors import REJECTED_CODE, REJECTED_PREFIX, ActFailed, FaultCode, WorkerLost
from sandbox.formats import json_cbor
from sandbox.hostcall import GuestReturned, Run
from sandbox.postgres.address import DatabaseAddress
from sandbox.rules.postgres_grants import PostgresGrant
from sandbox.runtimes.base import DATABASE_MARK, STEP_HASH_PREFIX, Exit
from sandbox.runtimes.native.loopback.postgres.pipe import DatabasePipe
from sandbox.runtimes.native.loopback.task_calls import TaskCalls
from sync.clock import DAY_MS, Moment
from sync.messages import ENVELOPE
from sync.tasks import lifetime, running
from sync.tasks.cleanups import Cleanups
from sync.tasks.events import AgentReady, AgentStopped, TaskResumed
from sync.tasks.messages import TaskBody, text_parts, user_message
from sync.tasks.receiver import BY_OWNER, TaskReceiver
from sync.tasks.states import TaskState
from tests.verify.approvals import TABLES, PayingNode, TwoSlots
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import START_MS, Node, key_of, sealed_by

GRANT = PostgresGrant("stock", DatabaseAddress.parse("postgresql://q@db.example/shop"), "password")
READY = {"idle": b"Z\0\0\0\5I", "open": b"Z\0\0\0\5T"}
REPORTS = {
    "completed": GuestReturned(True, '[{"text":"done"}]', 0),
    "failed": GuestReturned(False, "out of ink", 0),
    "rejected": GuestReturned(False, f"{REJECTED_PREFIX}too late", 0),
    "exit": GuestReturned(False, "the process has exited", 0),
    "bug": GuestReturned(False, "KeyError: 'iban'", 0, is_bug=True),
}
DOUBTS = {-1: "unsettled", running.FINISHED_SQL: "finished", -30: "cleanup"}
SIGNED_EXPIRY_MS = START_MS + DAY_MS


class Process:
    """A runner's process with one task, whose calls the real `TaskCalls` numbers and matches."""

    pid, is_pinned = 0, False

    def __init__(self, on_assigned):
        self._on_assigned = on_assigned
        self.frames, self._inbox = trio.open_memory_channel(math.inf)
        self.postgres = self.steps = self.calls = None

    def assign(self, assignment):
        self.postgres, self.steps = assignment.postgres, assignment.steps
        self.calls = TaskCalls(
            self.frames, assignment.earlier_calls, delays_new_calls=True, steps=self.steps
        )
        self._on_assigned(self)

    async def post(self, url, body):
        request = json_cbor.dumps({"url": url.decode(), "method": "POST", "body": body})
        return await self.calls.start("http-fetch.fetch", request)

    async def begin_step(self, name, place):
        """Return the number of the step's last begin, and its answer or None for `Cancelled`."""
        while True:
            call = await self.post(BEGIN_URL, f"{name} {'ab' * 32} 0")
            try:
                return call.number, json.loads(await call.answer())
            except ActFailed as refused:
                if refused.why != NOTICE.format(call.number):
                    raise
            verdict = await self.post(CLEAN_UP_URL, f"{call.number} {place}")
            if await verdict.answer() != CleanupVerdict.CLEANUP:
                return call.number, None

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
    def __init__(self, nursery, first, instance):
        self._nursery, self._now_ms = nursery, START_MS
        self._operators, self._random, self._is_up = set(), random.Random(0), False
        self._sent = dict(first["sent"])
        self._cleanup_steps = instance.constant("Cleanups")
        self._has_waited = "bug" in instance.constant("Endings")
        self._is_queued = first["task"] == "queued"
        self._guest = None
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
        message = user_message(text_parts("hello"), "order")
        body = TaskBody("echo", "order", (), lifetime.with_mark(message, START_MS + 30 * DAY_MS))
        order = sealed_by("ann", Kind.TASK, body.encode(), expires_ms=SIGNED_EXPIRY_MS)
        self._id, self._tasks = order[0], {"order": order}
        Node.__init__(self, "me", TwoSlots(), lambda: Moment(0.0, self._now_ms), tables=TABLES)

    async def begin(self):
        await self.start_node(False)
        if self._is_queued:
            self.engine.handle_task_event(AgentStopped("echo"))
        self.engine.message(key_of("ann").public_key, ENVELOPE, self._tasks["order"][1])
        if self._has_waited:
            self.ports.pauses.qualify(self._id)
        await self._settle()

    def _forget_attempt(self):
        self._step = dict.fromkeys(self._sent, "new")
        self._sql = dict.fromkeys(self._sent, "none")
        self._servers = {}
        self._numbers = {
            name: number for name, number in self._numbers.items() if self._logged(name) != "none"
        }

    def _compose(self, forced):
        super()._compose(forced)
        cleanups = self.engine.tasks.cleanups
        cleanups.can_clean_up.fill(lambda _agent: True)
        self._attempts.is_cleaning_up = lambda task_id: task_id in cleanups.due()
        self.ports.cleanups = CleanupAdapter(self.engine)
        self.ports.pauses = self._attempts.pauses = PauseAdapter(
            self.engine,
            self.store,
            self.ports.memory,
            secrets=self._attempts.secrets,
            unpin=lambda _task_id: None,
            add_post=lambda _post: None,
            wall_ms=lambda: self._now_ms,
        )

        async def prepare(_agent):
            return SimpleNamespace(
                cid="cid", contents="a guest", close=lambda: None, databases=(GRANT.name,)
            )

        async def start(_image, _limits):
            return Process(partial(setattr, self, "_guest"))

        self._outside.prepare, self._outside.start = prepare, start

    def _note_closed(self, name):
        self._sql[name] = {"sent": "cut", "open": "idle"}[self._sql[name]]

    async def _kill(self):
        for session in list(self._outside.watched):
            session.expire()
            session.abandon()
        await self._settle()

    async def _rerun(self, repeats):
        if self._standing() != "running":
            return
        if not repeats:
            await self.finish("rejected")
            return
        for name in list(self._numbers):
            await self.begin_step(name)

    async def _tell_receiver(self, act):
        with self.engine.transaction():
            self.engine.after_commit(act(self.engine.tasks.receiver, self._clock()))
        await self._settle()

    # --- the actions ------------------------------------------------------------------------------

    async def begin_step(self, name):
        place = CallPlace.FINALLY if name in self._cleanup_steps else CallPlace.OTHER
        self._numbers[name], answer = await self._guest.begin_step(name, place)
        if answer is None:
            self._step[name] = "refused"
        else:
            self._step[name] = "ended" if "outcome" in answer else "open"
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
            call = await self._guest.post(END_URL, f"{self._numbers[name]} null")
            await call.answer()
            self._step[name] = "ended"
        except ActFailed as failed:
            self._step[name] = {FaultCode.INVALID: "invalid", FaultCode.UNKNOWN: "spoiled"}[
                failed.code
            ]
        await self._settle()

    async def finish(self, how):
        if how == "timeout":
            await self._kill()
        else:
            if how == "exit":
                self._has_exited = True
                self._guest.steps.note_exit()
            self._guest.frames.send_nowait(REPORTS[how])
            await self._settle()
        if self._standing() == "paused":
            self._forget_attempt()

    async def crash(self):
        await self.down("crash")
        self._forget_attempt()

    async def reboot(self):
        await self.crash()
        await self.start_node(False)

    async def dispatch(self):
        self.engine.handle_task_event(AgentReady("echo"))
        await self._settle()

    async def replay(self, repeats):
        await self.start_node(False)
        await self._rerun(repeats)

    async def resume(self, repeats):
        with self.engine.transaction():
            self.store.running.release(self._id)
            self.engine.after_commit(self.engine.tasks.handle(TaskResumed(self._id), self._clock()))
        await self._settle()
        await self._rerun(repeats)

    async def cancel_task(self):
        await super().cancel_task("order")

    async def cancel_now(self):
        await self._tell_receiver(lambda receiver, now: receiver.abort(self._row(), BY_OWNER, now))
        await self._kill()  # its grace is over

    async def pass_signed_expiry(self):
        self._now_ms = SIGNED_EXPIRY_MS
        if self._standing() in ("running", "paused"):  # otherwise, its start must notice the expiry
            await self._tell_receiver(TaskReceiver.sweep)

    async def expire(self):
        self._now_ms = self._row().expires_ms
        await self._tell_receiver(TaskReceiver.sweep)
        if self._row().expires_ms <= self._now_ms:
            await self._kill()

    # --- the variables ----------------------------------------------------------------------------

    def state(self):
        guest = self._guest
        for name, standing in self._step.items():
            step = guest.steps._open.get(self._numbers[name]) if standing == "open" else None
            if step is not None and guest.postgres.cuts > step.cuts_before:
                self._step[name] = "spoiled"
        hashes = self.database.rows("SELECT request_hash FROM task_calls")
        doubts = self.database.rows("SELECT number FROM task_calls_in_doubt")
        return {
            "step": self._step,
            "sql": self._sql,
            "sent": self._sent,
            "log": {name: self._logged(name) for name in self._step},
            "mark": any(digest.startswith(DATABASE_MARK) for (digest,) in hashes),
            "doubt": {DOUBTS.get(number, number) for (number,) in doubts},
            "error": self._error(),
            "life": self._life(),
            "task": self._standing(),
        }

    def _row(self):
        return self.store.received.get(self._id)

    def _error(self):
        if (error := self.store.pauses.error(self._id)) is None:
            return "none"
        return "own" if error.failure.code == "guest-error" else "node"

    def _life(self):
        expires_ms = self._row().expires_ms
        if self._now_ms < SIGNED_EXPIRY_MS:
            return "signed"
        if expires_ms == SIGNED_EXPIRY_MS:
            return "overdue"
        return "extended" if self._now_ms < expires_ms else "over"

    def _standing(self):
        if result := self._result():
            return result
        if not self._is_up:
            return "down"
        if self._outside.watched:
            return "running"
        return "paused" if self.store.running.why_held(self._id) else "queued"

    def _logged(self, name):
        number = self._numbers.get(name, -1)
        call = self.store.running.recall(self._id, number)
        if call is None or not call.request_hash.startswith(STEP_HASH_PREFIX):
            return "none"
        # A pause stores further calls, which the next attempt deletes first.
        if self.database.value("SELECT 1 FROM task_lasting_calls WHERE number < ?", (number,)):
            return "none"
        if call.answer.startswith(b"f"):
            return "refused"
        return "outcome" if b"outcome" in call.answer else "begun"

    def _result(self):
        task = self._row()
        if task.finished_ms is None:
            return None
        text = self.database.value("SELECT result FROM tasks_received")
        facts = json.loads(text).get("metadata", {})
        if facts.get("inDoubt"):
            return "unknown"
        has_cleaned_up = task.cancel and facts.get("code") == "timeout"
        if task.final_state is TaskState.CANCELED or has_cleaned_up:
            return "cancelled"
        results = {None: "completed", REJECTED_CODE: "rejected"}
        if not self._has_exited:  # an exit has the same code as the agent's own error
            results["guest-error"] = "failed"
        return results.get(facts.get("code"), "aborted")


# Neither a cancellation, a pause nor an expiry.
PLAIN = {
    "Cleanups": "{}",
    "Faults": '{"crash", "cut", "open"}',
    "Endings": '{"completed", "failed", "rejected", "exit", "timeout"}',
}
ONE_STEP = {"Steps": '{"a"}', "Cleanups": "{}"}
MODEL = Model(
    "Steps",
    SteppingNode,
    checked=[{}, PLAIN | {"Steps": '{"a", "b", "c"}'}],
    walked=[
        PLAIN | ONE_STEP,
        PLAIN | {"Steps": '{"a", "b"}', "Faults": "{}", "Endings": "{}"},
        {"Width": "1", "Faults": '{"cancel"}', "Endings": '{"completed"}'},
        ONE_STEP | {"Faults": '{"cancel", "age"}', "Endings": '{"timeout", "bug"}'},
        PLAIN | {"Steps": '{"a", "b"}', "Endings": '{"rejected"}'},
        ONE_STEP | {"Faults": '{"cancel", "now", "age", "crash"}'},
        {"Width": "1", "Faults": '{"cancel", "crash"}', "Endings": '{"completed", "bug"}'},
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
        ModelFault("doubt goes with the mark", "NoSilentAbort", ' \\cup {"finished"}', ""),
        ModelFault("an open step is no doubt", "NoBlindRefusal", "Open # {} /\\ HasSent", "FALSE"),
        ModelFault(
            "an early rejection counts", "NoBlindRefusal", 'IF log = All("none")', "IF TRUE"
        ),
        ModelFault(
            "a replay runs a finished step",
            "FinishedStaysFinished",
            'log[s] = "outcome" -> "ended"',
            'log[s] = "outcome" -> "open"',
        ),
        ModelFault("any step is a cleanup", "OnlyCleanupsBegin", "IF Due /\\ s", "IF FALSE /\\ s"),
        ModelFault(
            "no cleanup is needed", "CancelledOnlyIfClean", "IF doubt = {} THEN", "IF ~mark THEN"
        ),
        ModelFault(
            "a skipped cleanup is no doubt",
            "CancelledOnlyIfClean",
            'Doubted("cancelled")',
            'Result("cancelled")',
        ),
        ModelFault(
            "a cleanup settles every statement",
            "CancelledOnlyIfClean",
            'IF "unsettled" \\in doubt',
            "IF FALSE",
        ),
        ModelFault(
            "a pause forgets that the task has acted",
            "CancelledOnlyIfClean",
            'doubt \\ {"unsettled"} /\\',
            'doubt \\cap {"cleanup"} /\\',
        ),
        ModelFault("a pause forgets the log", "AtMostOnce", "log' = log", 'log\' = All("none")'),
        ModelFault("a marked task pauses", "PausedIsSettled", "Endings /\\ ~mark", "Endings"),
        ModelFault(
            "a cancellation wakes a paused task",
            "PausedSendsNothing",
            "task' = task",
            'task\' = "running"',
        ),
        ModelFault(
            "a pause hides a time limit",
            "NoSilentAbort",
            'error = "own" THEN Result("failed")',
            'error # "none" THEN Result("aborted")',
        ),
        ModelFault(
            "every task is extended",
            "NoLateBegin",
            'IF life = "overdue" /\\ log = All("none")',
            "IF FALSE",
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
        CodeFault("a replay runs a finished step", TaskSteps._store, '"outcome": outcome,', ""),
        CodeFault("any step is a cleanup", Cleanup.decide, "place == CallPlace.OTHER", "False"),
        CodeFault("no cleanup is needed", Cleanups.is_needed, "or task.cancel", "or True"),
        CodeFault(
            "a skipped cleanup is no doubt", TaskReceiver.abort, "self.cleanups.skip(task)", "pass"
        ),
        CodeFault(
            "a pause forgets that the task has acted",
            AgentTasks._judged,
            " and not outcome.pauses",
            "",
        ),
        CodeFault(
            "a pause hides a time limit",
            TaskReceiver._expire,
            'error.failure.code != "guest-error"',
            "False",
        ),
        CodeFault("a marked task pauses", Pausing._may_replay, "steps.marks or", ""),
        CodeFault(
            "a cancellation wakes a paused task",
            Cleanups.begin,
            "not self._store.running.why_held(task.id)",
            "True",
        ),
        CodeFault("every task is extended", lifetime.received_expiry_ms, "if has_begun", "if True"),
        CodeFault("no task is extended", lifetime.received_expiry_ms, "if has_begun", "if False"),
    ],
)
