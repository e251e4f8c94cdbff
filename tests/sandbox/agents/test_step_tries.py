"""The node lets an ordinary step in tier 2 try again only if it cannot have acted."""

from unittest.mock import Mock

import pytest

from sandbox.agents.step_tries import StepTries
from sandbox.capabilities.base import TryEnding, TryTerms
from sandbox.runtimes.postgres_port import ConnectionFailures


@pytest.mark.parametrize("before", ["nothing", "sql", "refusal", "crash with retry", "open post"])
def test_failed_login_is_repeated_only_if_nothing_came_before(before):
    context = Mock(calls={})
    context.agent.postgres = [Mock(retry=True)]
    context.answers.earlier_calls.return_value = {4: b""} if before == "crash with retry" else {}
    context.steps.has_call.return_value = False
    failures = context.steps.postgres.failures = ConnectionFailures()
    tries = StepTries(context)
    this = tries.begin(4, TryTerms("book"), {"step": 4})
    this.has_sent_sql = before == "sql"
    failures.refusals += before == "refusal"
    if before == "open post":
        context.calls[5] = Mock(**{"request.call.is_irreversible": True})
    failures.failed_logins += 1
    assert tries.finish(this, TryEnding.AGAIN, [])["again"] == (before == "nothing")
