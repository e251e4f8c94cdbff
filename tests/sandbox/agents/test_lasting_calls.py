"""A Python agent in tier 2 must repeat its calls only up to the last lasting one."""

import json
import math
import random
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.features.agents.running.call_log import CallLog
from akshi_mesh.features.agents.running.journal_adapter import JournalAdapter
from identity.trust import Capability
from sandbox.agents.attempt import Attempt
from sandbox.agents.lasting_calls import is_lasting
from sandbox.agents.worker_lease import WorkerLease
from sandbox.capabilities import FUNCTIONS
from sandbox.errors import Nondeterministic, PortRefused, ProtocolBroken
from sandbox.gate import Request, whole
from sandbox.hostcall import Answer, Call
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native.loopback.task_calls import TaskCalls
from sync.tasks import running
from tests.faults.engine_node import ALICE, NOW, Node
from tests.sandbox.fakes import PARTS, FakeNode, asked, spec, task

RUNNER = spec(
    tier=2, wasm_path="", source="a.py", endpoints=(EndpointRule.parse("POST shop.example"),)
)
COMMAND = replace(RUNNER, source="/opt/a", command=("a",))
SEND = ("a2a.send", "friend/reader", PARTS)
MARK = ("mark",)
TASK_ID = task().id


def post(path=""):
    return "http-fetch.fetch", json.dumps({"url": f"https://shop.example/{path}", "method": "POST"})


def append(text):
    return "journal.append", "tag", text


class RetriedTask:
    """The attempts at one task, with a real call log and real staged entries."""

    def __init__(self, path):
        self.node = Node(path, ALICE)
        self.running = running.RunningTasks(self.node.database)
        self.others = FakeNode()
        self.posts = []
        self.questions = []

    async def fetch(self, request):
        self.posts.append(request.url.path)
        await trio.sleep(1)
        return "{}"

    async def ask(self, question):
        self.questions.append(question.number)
        await trio.sleep_forever()

    @property
    def staged(self):
        rows = self.node.database.rows("SELECT text FROM journal_staged ORDER BY number")
        return [text for (text,) in rows]

    def _new_attempt(self, agent):
        approvals = SimpleNamespace(ask=self.ask, has_asked=lambda _, call: call in self.questions)
        host = self.others.host_context(http=self, approvals=approvals)
        host.ports = replace(
            host.ports,
            memory=CallLog(self.node.mesh, self.running),
            journals=JournalAdapter(self.node.mesh, None, {"writer": ALICE}, lambda: NOW),
        )
        self.others._act = lambda: None  # the real database has the transactions
        return Attempt(host.agent_context(agent), task())

    async def attempt(self, *threads, agent=RUNNER, crash_s=600):
        """Run `threads`, which are lists of calls and delays. Return the mismatch, if any."""
        attempt = self._new_attempt(agent)
        await attempt.prepare()
        frames, received = trio.open_memory_channel(math.inf)
        earlier = attempt.context.answers.earlier_calls
        calls = TaskCalls(frames, earlier, delays_new_calls=agent.uses_runner)
        mismatches = []

        async def answer(call):
            try:
                calls.answered(Answer(call.number, await attempt.answer(call)))
            except Nondeterministic as mismatch:
                mismatches.append(mismatch.why)
                nursery.cancel_scope.cancel()

        async def run(steps):
            for step in steps:
                if isinstance(step, float):
                    await trio.sleep(step)
                elif step == MARK:
                    await calls.mark()
                    with attempt.context.storing([]):
                        pass
                else:
                    call = await calls.start(
                        step[0], *Call.of_guest(0, step[0], step[1:]).arguments
                    )
                    await call.ended.wait()

        with trio.move_on_after(crash_s):
            async with trio.open_nursery() as nursery:
                for steps in threads:
                    nursery.start_soon(run, steps)
                async for call in received:
                    nursery.start_soon(answer, call)
        return "".join(mismatches)


@pytest.fixture
def retried(tmp_path):
    found = RetriedTask(tmp_path / "node.db")
    yield found
    found.node.database.close()


def test_only_local_reads_staged_changes_and_progress_do_not_last():
    lasting = {name for name, kind in FUNCTIONS.items() if is_lasting(Request(0, kind, None, b""))}
    assert lasting == {
        *("a2a.send", "a2a.wait", "a2a.cancel", "mcp.list-tools", "mcp.call-tool"),
        *("http-fetch.fetch", "inference.prompt", "spend.charge", "task.ask", "task.wait"),
    }


async def test_entries_after_the_last_lasting_call_are_replaced(retried, autojump_clock):
    for time in "123":
        assert not await retried.attempt([append("first"), post(), SEND, append(time)])
        assert retried.staged == ["first", time]
    assert len(retried.posts) == len(retried.others.state.sent) == 1
    assert retried.others.events.count("done:journal.append") == 4


async def test_attempt_without_calls_keeps_no_earlier_entry(retried, autojump_clock, monkeypatch):
    monkeypatch.setattr(running, "DELETED_AT_ONCE", 2)
    await retried.attempt([append(text) for text in "12345"])
    await retried.attempt()
    assert (retried.staged, retried.running.last_call(TASK_ID)) == ([], -1)


@pytest.mark.parametrize("lasting", [post(), SEND, ("task.wait", 10)])
async def test_changed_call_before_a_lasting_one_fails_with_the_remedy(
    retried, autojump_clock, lasting
):
    await retried.attempt([append("1"), lasting, append("last")])
    assert "akshi.task.now()" in await retried.attempt([append("2"), lasting, post("new")])
    assert retried.staged == ["1"]
    assert "/new" not in retried.posts


async def test_sleep_is_replayed_and_progress_may_differ(retried, autojump_clock):
    await retried.attempt([("task.progress", "1"), ("task.wait", 500), post()])
    steps = [("task.progress", "2"), ("task.wait", 500), post(), append("end")]
    await retried.attempt(steps, crash_s=0.4)
    assert (retried.staged, retried.posts) == (["end"], ["/"])


async def test_call_that_waits_for_approval_keeps_its_number(retried, autojump_clock):
    agent = replace(RUNNER, approval={Capability.JOURNAL: ApprovalRule("always")})
    for _ in range(2):
        assert not await retried.attempt([("task.now",), append("1")], agent=agent, crash_s=20)
    assert retried.questions == [1, 1]


@pytest.mark.parametrize("seed", range(10))
async def test_concurrent_threads_survive_crashes_in_any_order(retried, autojump_clock, seed):
    dice = random.Random(seed)

    def thread(name):
        calls = [("task.now",), append(name), post(name), ("task.wait", 300), append(name.upper())]
        return [step for call in calls for step in (dice.random(), call)]

    for crash_s in (dice.uniform(0, 4), dice.uniform(0, 4), 600):
        assert not await retried.attempt(*map(thread, "abc"), crash_s=crash_s)
    assert sorted(retried.posts) == ["/a", "/b", "/c"]
    assert sorted(retried.staged) == list("ABCabc")


async def test_command_agent_forgets_nothing(retried, autojump_clock):
    await retried.attempt([append("1")], agent=COMMAND)
    assert await retried.attempt([append("2")], agent=COMMAND)


@pytest.mark.parametrize("before", [[], [append("1")]])
async def test_calls_of_another_kind_of_agent_last(retried, autojump_clock, before):
    await retried.attempt(before)
    await retried.attempt([append("1"), post()], agent=COMMAND)
    for time in "23":
        assert not await retried.attempt([append("1"), post(), append(time)])
    assert (retried.staged, retried.posts) == (["1", "3"], ["/"])


@pytest.mark.parametrize("write", [1, 2, 3])
async def test_failed_write_forgets_a_call_only_with_its_entry(retried, autojump_clock, write):
    await retried.attempt([append("1")])
    retried.node.database.writes_left = write
    with pytest.raises(PortRefused):
        await retried.attempt()
    assert (retried.staged, retried.running.last_call(TASK_ID)) == (["1"], 0)


async def test_position_is_deleted_with_the_task(retried, autojump_clock):
    await retried.attempt([append("1")])
    await retried.attempt()
    with retried.node.database.transaction():
        retried.running.forget(TASK_ID)
    assert not retried.node.database.rows("SELECT * FROM task_lasting_calls")


@pytest.mark.parametrize("agent", [RUNNER, COMMAND])
@pytest.mark.parametrize("call", [("task.random", 1), MARK])
@pytest.mark.parametrize("is_of_0_9", [False, True])
async def test_no_call_consumes_the_retry_marker(retried, autojump_clock, agent, call, is_of_0_9):
    if is_of_0_9:
        with retried.node.database.transaction():
            retried.running.remember(TASK_ID, 0, asked(0, "task.random", [1]).hash, whole("07"))
    else:
        await retried.attempt([MARK], agent=agent)
    assert await retried.attempt([call, post()], agent=agent)
    assert not retried.posts


async def test_one_random_byte_is_replayed(retried, autojump_clock):
    for _ in range(2):
        assert not await retried.attempt([("task.random", 1), post()])
    assert retried.posts == ["/"]


async def test_withdrawal_of_a_question_need_not_be_repeated(retried, autojump_clock):
    await retried.attempt([("task.ask", '{"withdraw": true}'), post()])
    assert not await retried.attempt([post(), append("end")])


async def test_webassembly_task_must_call_in_order_after_a_move_to_tier_2():
    attempt = Attempt(FakeNode().host_context().agent_context(RUNNER), task())
    lease = SimpleNamespace(worker=object(), image=object())  # not a native program
    WorkerLease(
        attempt, lease, Mock(), slots=Mock(), turn=Mock(), lease_again=Mock(), on_overlap=Mock()
    )
    attempt.accept(Call.of_guest(0, "task.now", ()))
    with pytest.raises(ProtocolBroken, match="expected call 1"):
        attempt.accept(Call.of_guest(0, "task.now", ()))


def test_call_that_is_recorded_late_does_not_undo_a_later_lasting_one(retried):
    with retried.node.database.transaction():
        for number, lasts in [(0, False), (2, True), (1, True), (3, False)]:
            retried.running.remember(TASK_ID, number, bytes(32), whole(""), lasts=lasts)
        retried.running.rewind(TASK_ID)
    assert retried.running.last_call(TASK_ID) == 2


async def test_task_whose_calls_were_all_forgotten_leaves_no_position(retried, autojump_clock):
    await retried.attempt([append("a")])
    assert retried.node.database.rows("SELECT * FROM task_lasting_calls")
    await retried.attempt([])
    with retried.node.database.transaction():
        retried.running.forget(TASK_ID)
    assert not retried.node.database.rows("SELECT * FROM task_lasting_calls")


def defaults(body):
    url = f"http://task.akshi.internal/defaults/{'ab' * 32}"
    return "http-fetch.fetch", json.dumps({"url": url, "method": "POST", "body": body})


async def test_generated_defaults_may_be_new_in_a_replay_and_then_keep_their_first_body(
    retried, autojump_clock
):
    assert not await retried.attempt([post()])
    assert not await retried.attempt([defaults("first"), post(), SEND])
    assert not await retried.attempt([defaults("the second"), post(), SEND])
    log = CallLog(retried.node.mesh, retried.running)
    assert log.recall(TASK_ID, 1).answer == whole('"first"')
    assert (retried.running.last_call(TASK_ID), len(retried.posts)) == (2, 1)
