"""A worker's notes about its steps are bounded, and cannot hold a sentence."""

import pytest

from sandbox.agents import step_audit
from sandbox.agents.attempt import Attempt
from sandbox.errors import ProtocolBroken
from sandbox.hostcall import StepNote
from tests.sandbox.fakes import FakeNode, spec, task


async def test_worker_cannot_report_steps_without_end(monkeypatch):
    monkeypatch.setattr(step_audit, "STEPS_NOTED_MAX", 2)
    attempt = Attempt(FakeNode().host_context().agent_context(spec()), task())
    for number in range(2):
        await attempt.note_step(StepNote(number, "began", "pay"))
        await attempt.note_step(StepNote(number, "returned", "pay"))
    with pytest.raises(ProtocolBroken):
        await attempt.note_step(StepNote(0, "began", "pay"))


@pytest.mark.parametrize(
    "text", ["0 began call us", "0 approved pay", "0 began pay\n", "-1 began pay", "0 began "]
)
def test_note_has_only_a_number_an_event_and_a_name(text):
    assert StepNote.parse(text) is None
