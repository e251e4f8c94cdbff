"""What the guard of mounts and databases does before and after a task runs."""

from unittest.mock import AsyncMock, Mock

import trio

from akshi_mesh.authoring.specs import spec_of, with_mounts
from akshi_mesh.config.limits import with_default_limits
from sandbox.agents.data_guard import DataGuard
from sandbox.agents.worker_session import KillReason
from sandbox.errors import AuditUnavailable
from sandbox.ports import AttemptCompleted


def test_task_does_not_run_while_the_audit_log_is_unavailable(tmp_path):
    data = tmp_path / "patients"
    data.mkdir()
    spec = with_default_limits(spec_of("stats", "stats.py", {}), 2)
    context = Mock(spec=["spec", "host_context", "audit_writer"])
    context.spec = with_mounts(spec, [str(data)], tmp_path / "home")
    context.host_context.ports.permissions = None
    context.host_context.wall_ms.return_value = 1
    context.host_context.risks.judge.return_value.tier = "low"
    context.audit_writer.record.side_effect = [AuditUnavailable(why="disk full"), True]
    task = Mock(agent="stats", originator="ann", id=bytes(32))
    guard = DataGuard(context, task, context.spec.filesystem_mounted)
    session = Mock(outcome=AsyncMock())
    session.attempt.context.worker_lease.postgres = None

    failure = trio.run(guard.outcome, session, Mock())
    session.outcome.assert_not_called()
    assert failure.code == "unavailable"  # which the node retries
    assert trio.run(guard.outcome, session, Mock()) is session.outcome.return_value


def test_answer_that_crosses_a_shutdown_still_fails_if_it_skipped_a_step():
    answer = AttemptCompleted('[{"text":"too late"}]')
    session = Mock(outcome=AsyncMock(return_value=answer), kill_reason=KillReason.NODE_STOPS)
    context = session.attempt.context
    context.is_cancelled = context.agent.uses_runner = False
    context.steps = Mock(has_skipped=True, has_crashed=False)
    session.attempt.pausing.is_trying = False
    guard = DataGuard(Mock(), Mock(), mounts=())
    assert trio.run(guard.outcome, session, Mock()).code == "nondeterministic"

    context.steps.has_skipped = False
    assert trio.run(guard.outcome, session, Mock()) == answer
