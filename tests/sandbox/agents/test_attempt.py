"""Task attempts against an in-memory node: each effect happens once and is audited."""

import itertools
import json
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from sandbox import gate
from sandbox.agent_spec import AgentSpec
from sandbox.agents import attempt as attempts
from sandbox.agents.agent_context import LOG_CHARS_BURST, LOOP_BURST_MS, LOOP_SHARE
from sandbox.agents.answers import STORED_AT_ONCE
from sandbox.agents.attempt import Attempt
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.base import Effect
from sandbox.errors import (
    Fault,
    FaultCode,
    MalformedInput,
    Nondeterministic,
    PortRefused,
    ProtocolBroken,
    first_of,
)
from sandbox.hostcall import Call
from sandbox.pacing.rate import LoopShare
from sandbox.ports import TaskRun
from sandbox.rules.endpoint import EndpointRule
from tests.sandbox.agents.scripted_guest import Guest
from tests.sandbox.fakes import FRIEND, ME, NOW_MS, PARTS, FakeNode, spec, task

APPEND = ("journal.append", "tag", "text")
SEND = ("a2a.send", "friend/reader", PARTS)
NOW = ("task.now",)
RECORDED = {name for name, call in FUNCTIONS.items() if call.effect is not Effect.NONE}
ENDED = '{"id":"…","status":{"state":"TASK_STATE_COMPLETED"}}'


def attempt(node: FakeNode, agent: AgentSpec | None = None, run: TaskRun | None = None) -> Attempt:
    return Attempt(
        node.host_context(random_bytes=lambda n: bytes([7]) * n).agent_context(agent or spec()),
        run or task(),
    )


def guest(node: FakeNode, agent: AgentSpec | None = None, run: TaskRun | None = None) -> Guest:
    return Guest(attempt(node, agent, run))


async def test_every_host_function_has_its_effect(tmp_path: Path) -> None:
    node = FakeNode()
    (tmp_path / "note").write_text("hello")
    call = guest(node, spec(filesystem_allowed=(str(tmp_path),)))
    directory = tmp_path.name
    assert await call(*APPEND) == '{"id": 0}'
    assert await call("journal.read", "", 5) == '{"entries": ["text"]}'
    assert await call("journal.search", "te", 5) == '{"hits": ["text"]}'
    id = await call(*SEND)
    assert isinstance(id, str)
    assert node.state.sent == [(f"{FRIEND}/reader", PARTS)]
    node.ended[id] = ENDED
    assert await call("a2a.wait", json.dumps([id]), 1_000) == ENDED
    assert await call("a2a.wait", "[]", 1_000) == "null"
    assert await call("a2a.cancel", id) == ""
    assert node.state.cancelled == [id]
    assert await call("filesystem.read-file", f"/{directory}/note") == '{"text":"hello"}'
    listed = await call("filesystem.list-files", f"/{directory}", "", 5)
    note = {"bytes": 5, "modified_ms": (tmp_path / "note").stat().st_mtime_ns // 10**6}
    assert json.loads(str(listed))["files"] == [{"name": "note", "kind": "file", **note}]
    piece = await call("filesystem.read-piece", f"/{directory}/note", "1", 3)
    assert json.loads(str(piece)) == {"base64": "ZWxs", **note}
    directories = await call("filesystem.list-files", "/", "", 5)
    assert json.loads(str(directories))["files"] == [
        {"name": directory, "kind": "directory", "bytes": 0}
    ]
    assert await call("task.progress", "half") == ""
    assert node.state.progress == ["half"]
    assert await call("task.log", "info", "line\nforged") == ""
    assert node.said == ["info: line\nforged"]
    assert await call(*NOW) == str(NOW_MS)
    assert await call("task.random", 4) == "07070707"
    assert await call("task.is-cancelled") == "false"
    call.attempt.cancel(grace_s=1)
    assert await call("task.is-cancelled") == "true"


@pytest.mark.parametrize(("size_bytes", "is_on_loop"), [(48_000, True), (1_000_000, False)])
async def test_only_small_calls_are_hashed_on_the_event_loop(monkeypatch, size_bytes, is_on_loop):
    on_loop = []

    def read_request(call, **options):
        on_loop.append(trio.lowlevel.in_trio_run())
        return gate.read_request(call, **options)

    monkeypatch.setattr(attempts, "read_request", read_request)
    assert await guest(FakeNode())("task.log", "info", "x" * size_bytes) == ""
    assert on_loop == [is_on_loop]


async def test_effect_audit_record_and_result_commit_in_one_transaction() -> None:
    node = FakeNode()
    call = guest(node)
    await call(*APPEND)
    assert node.commits == 1
    assert node.events == ["done:journal.append"]
    assert len(node.state.calls) == 1
    node.commit_fails = True
    assert await call(*APPEND) == Fault(FaultCode.UNAVAILABLE, "disk full")
    assert node.state.staged == ["text"]
    assert node.events == ["done:journal.append", "failed:journal.append"]
    assert len(node.state.calls) == 1
    node.commit_fails = False
    await call(*APPEND)
    kept = [node.state.calls[call.attempt.task.id, number].answer for number in range(3)]
    assert kept == [b'o{"id": 0}', b"funavailable disk full", b'o{"id": 2}']


async def test_port_refusal_reaches_the_guest_as_a_fault() -> None:
    node = FakeNode()
    node.refuse = PortRefused(FaultCode.UNAVAILABLE, "queue-full")
    call = guest(node)
    for function in (APPEND, SEND, ("task.progress", "x")):
        assert await call(*function) == node.refuse.fault
    assert not node.state.staged + node.state.sent + node.state.progress
    assert set(node.events) == {
        "failed:journal.append",
        "failed:a2a.send",
        "failed:task.progress",
    }


@pytest.mark.parametrize(
    "failure",
    [
        MalformedInput("a token"),
        RecursionError("a token"),
        ExceptionGroup("of a nursery", [ExceptionGroup("within", [KeyError("a token")])]),
        AssertionError("a token"),
    ],
    ids=["a value", "a recursion", "in groups", "an assert"],
)
async def test_unexpected_port_error_fails_only_the_call(
    failure: Exception,
) -> None:
    node = FakeNode()
    node.refuse = failure  # type: ignore[assignment]
    name = type(first_of(failure)).__name__
    fault = Fault(FaultCode.UNKNOWN, f"the call failed with an unexpected error ({name})")
    assert await guest(node)(*SEND) == fault
    assert not node.state.sent


async def test_calls_are_refused_without_an_audit_log() -> None:
    node = FakeNode()
    node.audit_full = True
    call = guest(node)
    for name in RECORDED:
        arguments = {"text": "x", "json": "{}", "u32": 1}
        fault = await call(name, *(arguments[kind] for kind in FUNCTIONS[name].parameters))
        assert isinstance(fault, Fault)
        assert fault.code is FaultCode.UNAVAILABLE
    assert node.state == type(node.state)()


async def test_every_call_and_every_refusal_is_in_the_audit_log() -> None:
    node = FakeNode()
    call = guest(node, spec(capabilities=frozenset()))
    for name in FUNCTIONS:
        arguments = {"text": "x", "json": "{}", "u32": 1}
        await call(name, *(arguments[kind] for kind in FUNCTIONS[name].parameters))
    assert {event.partition(":")[2] for event in node.events} == {*RECORDED, "task.log", "task.ask"}
    for record in node.state.audit:
        allowed = FUNCTIONS[record.function].capability is None
        assert (record.event == "refused") == (
            not allowed or record.function in {"task.log", "task.ask"}
        )


async def test_repeated_refusals_are_coalesced_in_audit_log_with_correct_count(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = FakeNode()
    call = guest(node, spec(capabilities=frozenset()))
    for _ in range(1_000):
        await call(*APPEND)
    call.attempt.agent_context.audit_writer.close()
    assert [record.count for record in node.state.audit] == [1, 999]


# Attempts.


async def test_second_attempt_gets_the_same_answers_without_effects() -> None:
    node = FakeNode()
    calls = [NOW, APPEND, ("task.random", 8), SEND, ("task.progress", "x")]
    first = guest(node)
    answers = [await first(*call) for call in calls]
    node.now_ms += 60_000
    second = guest(node)
    assert [await second(*call) for call in calls] == answers
    assert len(node.state.staged) == len(node.state.sent) == len(node.state.progress) == 1
    sent = first.attempt.context.sent
    assert second.attempt.context.sent == sent == {answers[3]: f"{FRIEND}/reader"}


async def test_answers_are_not_stored_until_an_effect_depends_on_them() -> None:
    node = FakeNode()
    first = guest(node)
    await first(*NOW)
    assert not node.state.calls
    node.now_ms += 1
    assert await guest(node)(*NOW) == str(node.now_ms)


async def test_second_attempt_with_another_call_is_nondeterministic() -> None:
    node = FakeNode()
    await guest(node)(*APPEND)
    with pytest.raises(Nondeterministic):
        await guest(node)("journal.append", "tag", "another")
    assert node.state.staged == ["text"]


steps = st.lists(st.sampled_from([NOW, APPEND, SEND, ("task.progress", "x"), ("a2a.cancel", "x")]))


@given(steps, st.data())
def test_effects_happen_once_wherever_an_attempt_is_interrupted(
    calls: list[tuple[str, ...]], data: st.DataObject
) -> None:
    async def main() -> None:
        node = FakeNode()
        for _ in range(3):
            cut = data.draw(st.integers(0, len(calls)))
            node.commit_fails = False
            call = guest(node)
            for function in calls[:cut]:
                await call(*function)
        last = guest(node)
        for function in calls:
            await last(*function)
        assert len(node.state.staged) == calls.count(APPEND)
        assert len(node.state.sent) == calls.count(SEND)
        numbers = sorted(number for _, number in node.state.calls)
        assert numbers == list(range(len(numbers)))

    trio.run(main)


async def test_out_of_order_or_malformed_call_breaks_the_protocol() -> None:
    for call in (Call(1, "task.now", ()), Call(0, "task.no", ()), Call(0, "task.now", ("x",))):
        with pytest.raises(ProtocolBroken):
            await attempt(FakeNode()).answer(call)


# Waiting.


async def test_task_can_only_wait_for_or_cancel_its_own_subtasks() -> None:
    call = guest(FakeNode())
    id = "ab" * 32
    for function in (("a2a.wait", f'["{id}"]', 1), ("a2a.cancel", id)):
        fault = await call(*function)
        assert fault == Fault(FaultCode.INVALID, f"{id} was not sent by this task")


@pytest.mark.parametrize(
    ("target", "chain"),
    [
        ("friend/reader", (f"{FRIEND}/reader",)),
        ("friend/reader", (f"{FRIEND}/x", f"{FRIEND}/reader", f"{ME}/y")),
        ("self/writer", ()),
    ],
)
async def test_circular_wait_is_refused(target: str, chain: tuple[str, ...]) -> None:
    agent = spec(peers_allowed=("friend/*", "self/*"))
    call = guest(FakeNode(), agent, task(chain=chain))
    id = await call("a2a.send", target, PARTS)
    fault = await call("a2a.wait", f'["{id}"]', 1_000)
    assert isinstance(fault, Fault)
    assert fault.code is FaultCode.NOT_ALLOWED


async def test_task_can_only_query_the_status_of_its_own_subtasks() -> None:
    call = guest(FakeNode())
    id = await call(*SEND)
    assert await call("a2a.wait", json.dumps({"at_work": [id]}), 0) == "true"
    assert isinstance(await call("a2a.wait", json.dumps({"at_work": ["f" * 64]}), 0), Fault)


async def test_task_can_only_wait_for_all_of_its_own_subtasks() -> None:
    call = guest(FakeNode())
    id = await call(*SEND)
    assert await call("a2a.wait", json.dumps({"all": []}), 0) == "true"
    fault = await call("a2a.wait", json.dumps({"all": ["f" * 64, id]}), 0)
    assert fault == Fault(FaultCode.INVALID, f"{'f' * 64} was not sent by this task")


async def test_wait_for_all_subtasks_ends_with_the_last_one(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = FakeNode()
    call = guest(node)
    first, second = await call(*SEND), await call(*SEND)
    both = json.dumps({"all": [first, second]})
    node.ended[first] = ENDED
    assert await call("a2a.wait", both, 2_000) == "null"
    assert trio.current_time() == 2
    node.ended[second] = ENDED
    assert await call("a2a.wait", both, 2_000) == "true"


async def test_time_limit_pauses_while_waiting_for_another_agent(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = FakeNode()
    call = guest(node)
    await trio.sleep(10)
    id = await call(*SEND)
    assert isinstance(id, str)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, "a2a.wait", f'["{id}"]', 600_000)
        await trio.sleep(25)
        assert call.attempt.deadline_s > 1_000
        node.ended[id] = ENDED
    assert call.attempt.deadline_s - trio.current_time() == pytest.approx(20, abs=0.1)


async def test_wait_ends_at_its_timeout_or_at_task_expiry(
    autojump_clock: trio.testing.MockClock,
) -> None:
    call = guest(FakeNode(), run=task(expires_ms=NOW_MS + 5_000))
    id = await call(*SEND)
    assert await call("a2a.wait", f'["{id}"]', 2_000) == "null"
    assert trio.current_time() == 2
    assert await call("a2a.wait", f'["{id}"]', 600_000) == "null"
    assert trio.current_time() == 7


async def test_cancelled_task_stops_waiting_and_has_one_second_left(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = FakeNode()
    call = guest(node)
    id = await call(*SEND)

    async def cancel() -> None:
        await trio.sleep(3)
        call.attempt.cancel(grace_s=1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel)
        fault = await call("a2a.wait", f'["{id}"]', 600_000)
    assert fault == Fault(FaultCode.CANCELLED, "the task is being cancelled")
    assert call.attempt.deadline_s == 4
    assert await call("journal.search", "x", 1) == fault


async def test_progress_resets_the_time_limit_up_to_the_expiry_of_the_task(
    autojump_clock: trio.testing.MockClock,
) -> None:
    node = FakeNode()
    call = guest(node, run=task(expires_ms=NOW_MS + 45_000))
    assert call.attempt.deadline_s == 30
    await trio.sleep(10)
    node.now_ms += 10_000
    await call("task.progress", "x")
    assert call.attempt.deadline_s == 40
    await trio.sleep(20)
    node.now_ms += 20_000
    await call("task.progress", "x")
    assert call.attempt.deadline_s == 45


# Floods.


def with_cpu_cost(call: Guest, ms: float) -> Guest:
    """Return the guest with a CPU clock that advances by `ms` on each read."""
    spent_s = itertools.count(0.0, ms / 1_000)
    call.attempt.agent_context.share = LoopShare(
        share=LOOP_SHARE, burst_ms=LOOP_BURST_MS, clock_s=lambda: next(spent_s)
    )
    return call


async def test_flood_of_calls_is_slowed_down(
    autojump_clock: trio.testing.MockClock,
) -> None:
    call = with_cpu_cost(guest(FakeNode()), 1.0)
    for _ in range(1_000):
        assert await call("task.is-cancelled") == "false"
    used_s = (1_000 * 4 - LOOP_BURST_MS) / 1_000  # read, decided, done, remembered: 1 ms each
    assert trio.current_time() == pytest.approx(used_s / LOOP_SHARE, rel=0.05)


async def test_large_arguments_slow_a_guest_down(autojump_clock: trio.testing.MockClock) -> None:
    call = with_cpu_cost(guest(FakeNode()), 0.0)
    for _ in range(100):
        await call("journal.append", "tag", "x" * ((1 << 20) - 8))
    assert trio.current_time() > 0.2


async def test_log_lines_of_an_agent_are_limited(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Dropped lines are counted, and the count is reported once logging is allowed again."""
    node = FakeNode()
    call = with_cpu_cost(guest(node), 0.0)
    for _ in range(2_000):
        assert await call("task.log", "info", "x" * 2_048) == ""
    assert LOG_CHARS_BURST // 2_248 <= len(node.said) <= LOG_CHARS_BURST // 2_248 + 1
    assert call.attempt.agent_context.usage.unlogged == 2_000 - len(node.said)
    await trio.sleep(1)
    await call("task.log", "info", "again")
    assert node.notes[-1] == ("agent.cut", {"agent": "writer", "lines": 2_000 - len(node.said) + 1})


async def test_calls_and_bytes_of_a_task_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    too_much = attempts._CALL_LIMIT
    assert too_much.code is FaultCode.BUDGET_EXCEEDED
    monkeypatch.setattr(attempts, "CALLS_PER_TASK_MAX", 2)
    call = guest(node)
    assert [await call(*APPEND) for _ in range(3)][2] == too_much
    assert len(node.state.staged) == 2
    assert "refused:journal.append" in node.events
    monkeypatch.setattr(attempts, "CALLS_PER_TASK_MAX", 100)
    monkeypatch.setattr(attempts, "KEPT_BYTES_MAX", 100)
    call = guest(node, run=task(2))
    assert [await call("task.random", 64) for _ in range(3)][1:] == [too_much, too_much]
    call = guest(node, run=task(3))
    await call("task.random", 64)
    node.audit_full = True
    assert await call("task.random", 64) == too_much


async def test_journal_result_larger_than_a_frame_is_an_invalid_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = FakeNode()
    node.state.staged = ["x" * (1 << 20)]
    fault = await guest(node)("journal.read", "", 1)
    assert isinstance(fault, Fault)
    assert fault.code is FaultCode.INVALID


async def test_calls_have_no_effect_while_the_node_stops() -> None:
    node = FakeNode()
    host_context = node.host_context()
    call = Guest(Attempt(host_context.agent_context(spec()), task()))
    host_context.stop("the node is stopping")
    for function in (APPEND, SEND, NOW):
        assert await call(*function) == Fault(FaultCode.CANCELLED, "the node is stopping")
    assert not node.state.staged


@pytest.mark.parametrize("name", [name for name, f in FUNCTIONS.items() if f.capability])
async def test_missing_capability_is_denied_before_arguments_are_parsed(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guest is denied regardless of what it sent, and of how slow that is to parse."""

    def read(*_arguments: object) -> None:
        raise AssertionError("read for an agent that may not call this")

    monkeypatch.setattr(gate, "_read", read)
    kinds = {"text": "x" * 1_000, "json": "[" * 1_000, "u32": 7}
    arguments = tuple(kinds[kind] for kind in FUNCTIONS[name].parameters)
    playing = attempt(FakeNode(), spec(capabilities=frozenset()))
    answer = await playing.answer(Call.of_guest(0, name, arguments))
    assert isinstance(answer, Fault)
    assert answer.code is FaultCode.CAPABILITY_DENIED


async def test_pending_answers_are_stored_in_batches_before_a_side_effect() -> None:
    """Storing all pending answers in one transaction would block the event loop."""
    node = FakeNode()
    call = guest(node)
    for _ in range(3 * STORED_AT_ONCE):
        await call("task.now")
    assert not node.state.calls
    assert await call("task.progress", "x") == ""
    assert len(node.state.calls) == 3 * STORED_AT_ONCE + 1
    assert node.commits == 4


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_post_is_sent_after_flush_unless_node_stopped_in_between(
    is_stopped: bool,
) -> None:
    node, is_flushed, sent = FakeNode(), trio.Event(), []

    async def fetch(request: object) -> str:
        sent.append(request)
        return "{}"

    node.flushed = is_flushed.wait
    host_context = node.host_context(http=SimpleNamespace(fetch=fetch))
    agent = spec(endpoints=(EndpointRule.parse("POST shop.example"),))
    call = Guest(Attempt(host_context.agent_context(agent), task()))
    order = json.dumps({"url": "https://shop.example/order", "method": "POST"})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(call, "http-fetch.fetch", order)
        await trio.testing.wait_all_tasks_blocked()
        assert not sent
        if is_stopped:
            host_context.stop("the node is stopping")
        is_flushed.set()
    assert len(sent) == (not is_stopped)
