"""One task in a scripted worker: any sequence of frames yields an outcome."""

from collections.abc import Sequence

import pytest

from sandbox.agents.attempt import Attempt
from sandbox.agents.worker_session import (
    KillReason,
    WorkerBroken,
    WorkerSession,
    limits_of,
    task_json,
)
from sandbox.errors import Fault, FaultCode, ProtocolBroken, WorkerLost
from sandbox.hostcall import Answer, Call, Faulted, FaultKind, Frame, GuestReturned, Ready, Run
from sandbox.ports import (
    AttemptCancelled,
    AttemptCompleted,
    AttemptFailed,
    AttemptInterrupted,
    Outcome,
)
from sandbox.runtimes.wasm.zygote import Exit
from tests.sandbox.fakes import FRIEND, MESSAGE, FakeNode, spec, task

LOST = WorkerLost(why="it closed its channel")
KILLED = Exit(signal=9)


class ScriptedWorker:
    """Returns its frames in order, ignoring its input. An exception in the script is raised."""

    def __init__(self, says: Sequence[Frame | Exception], how: Exit) -> None:
        self._says = list(says)
        self._how = how
        self.heard: list[Frame] = []
        self.is_killed = False

    async def send(self, frame: Frame) -> None:
        self.heard.append(frame)

    async def receive(self) -> Frame:
        said = self._says.pop(0)
        if isinstance(said, Exception):
            raise said
        return said

    def kill(self) -> None:
        self.is_killed = True

    async def wait(self) -> Exit:
        return self._how


class ScriptedSession:
    def __init__(
        self, *says: Frame | Exception, how: Exit = KILLED, node: FakeNode | None = None
    ) -> None:
        self.worker = ScriptedWorker(says, how)
        self.attempt = Attempt((node or FakeNode()).host_context().agent_context(spec()), task())
        self.session = WorkerSession(self.worker, self.attempt)  # type: ignore[arg-type]

    async def outcome(self) -> Outcome | WorkerBroken:
        return await self.session.outcome(limits_of(spec()))


async def test_session_runs_a_task_and_answers_its_calls() -> None:
    played = ScriptedSession(
        Call(0, "task.is-cancelled", ()),
        Call.of_guest(1, "inference.prompt", ("{}",)),
        GuestReturned(True, '[ {"text": "done"} ]', 5),
    )
    assert await played.outcome() == AttemptCompleted('[{"text":"done"}]')
    run, *answers = played.worker.heard
    assert run == Run(limits_of(spec()), task_json(task()))
    assert answers == [
        Answer(0, "false"),
        Answer(1, Fault(FaultCode.INVALID, "expected either prompt or messages")),
    ]
    assert not played.worker.is_killed
    assert played.session.is_reusable


def test_task_json_wraps_message_with_id_and_sender() -> None:
    head = f'"id":"{task().id.hex()}","from":"{FRIEND}","principal":"{FRIEND}"'
    assert task_json(task()) == f'{{{head},"message":{MESSAGE}}}'


@pytest.mark.parametrize(
    ("kind", "code"),
    [
        (FaultKind.TRAP, "trapped"),
        (FaultKind.STACK_OVERFLOW, "trapped"),
        (FaultKind.MALFORMED_TEXT, "trapped"),
        (FaultKind.OUT_OF_FUEL, "out-of-fuel"),
        (FaultKind.TOO_LONG, "invalid-result"),
    ],
)
async def test_failed_guest_does_not_end_its_worker(kind: FaultKind, code: str) -> None:
    played = ScriptedSession(Faulted(kind, "why" * 500))
    outcome = await played.outcome()
    assert outcome == AttemptFailed(code, ("why" * 500)[:2_000])
    assert not played.worker.is_killed


@pytest.mark.parametrize(
    "said",
    [
        Ready(jailed=True),
        Answer(0, "mine"),
        Call(7, "task.now", ()),
        Call(0, "task.now", ("more",)),
        ProtocolBroken("frame", why="length 0"),
        Faulted(FaultKind.WORKER, "a bug"),
        Faulted(FaultKind.REFUSED, "now?"),
    ],
)
async def test_worker_with_unexpected_messages_is_killed(said: Frame | Exception) -> None:
    played = ScriptedSession(said)
    outcome = await played.outcome()
    assert isinstance(outcome, WorkerBroken)
    assert not outcome.may_retry
    assert played.worker.is_killed


async def test_reason_of_a_lost_worker_is_reported() -> None:
    for how, is_violation, may_retry in (
        (Exit(signal=31), True, False),
        (Exit(signal=9), False, False),
        (Exit(code=70), False, False),
        (Exit(), False, True),
    ):
        outcome = await ScriptedSession(LOST, how=how).outcome()
        assert isinstance(outcome, WorkerBroken)
        assert (outcome.is_violation, outcome.may_retry) == (is_violation, may_retry)


@pytest.mark.parametrize(
    ("reason", "outcome"),
    [
        (
            KillReason.TIMEOUT,
            AttemptFailed(
                "timeout",
                "no result and no progress within 30 s; raise wall_clock_s in [agents.limits]",
            ),
        ),
        (KillReason.CANCELLED, AttemptCancelled()),
        (KillReason.NODE_STOPS, AttemptInterrupted("the node is stopping")),
        (KillReason.AGENT_STOPPED, AttemptFailed("agent-stopped", "the agent was stopped")),
    ],
)
async def test_first_reason_to_end_a_worker_is_reported(
    reason: KillReason, outcome: Outcome
) -> None:
    played = ScriptedSession(LOST)
    played.session.end(reason)
    played.session.end(KillReason.NODE_STOPS)
    assert await played.outcome() == outcome


@pytest.mark.parametrize("reason", [KillReason.NODE_STOPS, KillReason.RESTARTED])
async def test_error_that_crosses_a_shutdown_is_left_to_the_next_attempt(reason):
    played = ScriptedSession(GuestReturned(False, "not approved", 1))
    played.session.end(reason)
    assert isinstance(await played.outcome(), AttemptInterrupted)

    played = ScriptedSession(GuestReturned(True, '[{"text":"booked"}]', 1))
    played.session.end(reason)
    assert await played.outcome() == AttemptCompleted('[{"text":"booked"}]')


async def test_error_of_a_cancelled_guest_is_reported_as_cancelled() -> None:
    played = ScriptedSession(GuestReturned(False, "I was told to", 1))
    played.attempt.cancel(grace_s=1)
    assert await played.outcome() == AttemptCancelled()
    assert await ScriptedSession(GuestReturned(False, "no", 1)).outcome() == AttemptFailed(
        "guest-error", "no"
    )


async def test_nondeterministic_call_ends_the_worker() -> None:
    node = FakeNode()
    await ScriptedSession(Call(0, "journal.append", ("t", "one")), LOST, node=node).outcome()
    played = ScriptedSession(Call(0, "journal.append", ("t", "two")), node=node)
    outcome = await played.outcome()
    assert isinstance(outcome, AttemptFailed)
    assert outcome.code == "nondeterministic"
    assert played.worker.is_killed
    assert not played.session.is_reusable, "the next task would get a dead worker"
    assert node.state.staged == ["one"]
