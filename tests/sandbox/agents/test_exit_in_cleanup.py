"""A process that exits while its task's cleanup is due has run no handler."""

from types import SimpleNamespace

import pytest

from sandbox.agents.attempt import Attempt
from sandbox.ports import AttemptFailed
from tests.sandbox.fakes import NOW_MS, FakeNode, spec, task


@pytest.mark.parametrize("has_exited", [False, True])
async def test_only_an_error_that_the_agent_has_reported_ends_its_cleanup(has_exited):
    cleaned = []
    port = SimpleNamespace(expiry_of=lambda _: NOW_MS + 10**9, note_cleaned_up=cleaned.append)
    agent = spec(source="agent.py", wasm_path="")
    context = Attempt(FakeNode().host_context(cleanups=port).agent_context(agent), task()).context
    if has_exited:
        context.steps.note_exit()
    failure = AttemptFailed("guest-error", "it broke")
    assert context.cleanup.judged(failure) == failure
    assert cleaned == ([] if has_exited else [context.task.id])
