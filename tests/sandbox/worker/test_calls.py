"""How the worker turns asynchronously started calls into frames."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import Fault, FaultCode, ProtocolBroken
from sandbox.hostcall import (
    STARTED_MAX,
    UNNUMBERED,
    Answer,
    AttemptLimits,
    Call,
    Run,
    decode,
    encode,
)
from sandbox.worker.calls import GuestCalls
from sandbox.worker.channel import Channel

WAIT = ("a2a.wait", json.dumps(["[]", 5]))


class Node(Channel):
    def __init__(self, *answers):
        self.answers, self.sent = list(answers), []

    def send(self, frame):
        self.sent.append(decode(encode(frame)[4:]))

    def receive(self):
        return self.answers.pop(0)


def test_started_call_can_be_taken_once_after_next_returns_it():
    node = Node(Answer(1, "second"), Answer(2, "1"))
    calls = GuestCalls(node, "the task")
    assert [calls.answer("task.start", WAIT) for _ in range(2)] == ["0", "1"]
    assert calls.answer("task.next", (9,)) == "1"
    assert calls.answer("task.take", (0,)).code is FaultCode.INVALID
    assert calls.answer("task.take", (1,)) == "second"
    assert calls.answer("task.take", (1,)).code is FaultCode.INVALID
    assert calls.answer("task.get", ()) == "the task"
    assert [(call.number, call.function, call.is_started) for call in node.sent] == [
        (0, "a2a.wait", True),
        (1, "a2a.wait", True),
        (2, "task.next", False),
    ]


def test_open_calls_are_limited():
    node = Node()
    calls = GuestCalls(node, "")
    answers = [calls.answer("task.start", WAIT) for _ in range(STARTED_MAX + 1)]
    assert answers[-1].code is FaultCode.RATE_LIMITED
    assert len(node.sent) == STARTED_MAX


@pytest.mark.parametrize(
    "wrong",
    [
        ("database.execute", '["DELETE FROM t", ""]'),
        *(("a2a.wait", text) for text in ('["[]"]', '["[]", -1]', '["[]", true]', "[[], 1]")),
        *(("a2a.wait", text) for text in ('["\\ud800", 1]', "[" * 100_000, "")),
    ],
    ids=lambda wrong: wrong[1][:20],
)
def test_invalid_start_returns_a_fault_and_sends_nothing(wrong):
    node = Node()
    assert GuestCalls(node, "").answer("task.start", wrong).code is FaultCode.INVALID
    assert node.sent == []


@given(st.text() | st.lists(st.text() | st.integers() | st.none(), max_size=3).map(json.dumps))
def test_any_arguments_give_a_frame_or_a_fault(listed):
    node = Node()
    answer = GuestCalls(node, "").answer("task.start", ("a2a.wait", listed))
    assert len(node.sent) == (not isinstance(answer, Fault))


def test_node_rejects_async_start_of_unsupported_function():
    with pytest.raises(ProtocolBroken, match="cannot be started"):
        decode(encode(Call(0, "task.now", (), is_started=True))[4:])


@pytest.mark.parametrize(
    ("numbers_logs", "expected"), [(False, [UNNUMBERED, UNNUMBERED + 1, 0]), (True, [0, 1, 2])]
)
def test_logs_and_progress_take_a_number_only_in_a_task_that_began_so(numbers_logs, expected):
    node = Node(*(Answer(number, "") for number in reversed(expected)))  # as a replay sends them
    calls = GuestCalls.of(node, Run(AttemptLimits(1), "", numbers_logs=numbers_logs))
    calls.answer("task.log", ("info", "line"))
    calls.answer("task.progress", ("half",))
    calls.answer("task.now", ())
    assert [call.number for call in node.sent] == expected
