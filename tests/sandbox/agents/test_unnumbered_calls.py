"""In tier 1, logs and progress take no place in a task's replay log."""

import pytest

from sandbox.agents import attempt as attempts
from sandbox.agents.attempt import Attempt
from sandbox.errors import FaultCode, ProtocolBroken
from sandbox.hostcall import UNNUMBERED, Call
from tests.sandbox.fakes import PARTS, FakeNode, spec, task

SEND = Call.of_guest(0, "a2a.send", ("friend/reader", PARTS))


def attempt(node):
    return Attempt(node.host_context().agent_context(spec()), task())


def progress(count, text):
    return Call(UNNUMBERED + count, "task.progress", (text,))


async def test_replay_may_report_more_and_only_what_is_new_is_sent():
    node = FakeNode()
    first = attempt(node)
    answers = [await first.answer(call) for call in (progress(0, "a"), SEND)]
    second = attempt(node)
    calls = (progress(0, "b"), progress(1, "c"), SEND, progress(2, "d"))
    assert [await second.answer(call) for call in calls] == ["", *answers, ""]
    assert (list(node.state.progress), len(node.state.sent)) == (["a", "d"], 1)
    assert [number for _, number in node.state.calls] == [0]


@pytest.mark.parametrize(
    "call",
    [Call(UNNUMBERED, SEND.function, SEND.arguments), progress(1, "a")],
    ids=["another function", "out of sequence"],
)
async def test_no_other_call_can_escape_the_log(call):
    node = FakeNode()
    with pytest.raises(ProtocolBroken):
        await attempt(node).answer(call)
    assert node.state.sent == node.state.progress == []


async def test_progress_cannot_keep_a_task_alive_for_ever(monkeypatch):
    monkeypatch.setattr(attempts, "CALLS_PER_TASK_MAX", 2)
    running = attempt(FakeNode())
    *_, last = [await running.answer(progress(count, "a")) for count in range(3)]
    assert last.code is FaultCode.BUDGET_EXCEEDED
