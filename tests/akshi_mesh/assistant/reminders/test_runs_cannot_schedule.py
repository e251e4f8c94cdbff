"""The gate refuses every schedule function to a scheduled run, however the run was started."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.trust.permissions import WorkPermissions
from sandbox.agents.task_context import TaskContext
from sandbox.assistant.calls import schedules as calls
from sandbox.capabilities.base import Deny
from sandbox.errors import FaultCode
from sandbox.gate import Request, decide
from tests.akshi_mesh.features.schedule.owner import HOURLY, add, agents_port, request
from tests.akshi_mesh.features.schedule.world import NODE
from tests.sandbox.fakes import FakeNode, spec, task

ME = str(NODE.did)
AGENT = spec(name="assistant", wasm_path="", builtin="assistant", timezone="UTC")
CALLS = (
    calls.AddReminder(request("in 1h")),
    calls.AddRun(request("every 1h", "run")),
    calls.AddWatcher(request("every 1h", "watch")),
    calls.ListSchedules(""),
    calls.CancelSchedule("r1"),
)


def refusals(node, **fields):
    """Return the gate's fault code for each of `CALLS`, or None if it is not denied."""
    port = agents_port(node)
    trust = SimpleNamespace(is_own_device=node.devices.__contains__, former_devices=dict)
    port.permissions = WorkPermissions(NODE.did, trust, client_of=lambda _task_id: "")
    run = replace(task(agent="assistant", sender=ME, originator=ME), **fields)
    context = TaskContext(FakeNode().host_context(schedules=port).agent_context(AGENT), run)
    requests = [Request(0, type(call), call, b"") for call in CALLS]
    verdicts = [decide(AGENT, asked, context.state(asked)) for asked in requests]
    return {verdict.code if isinstance(verdict, Deny) else None for verdict in verdicts}


async def test_owners_own_task_may_use_schedules(node):
    assert refusals(node) == {None}


@pytest.mark.parametrize("by_hand", [False, True])
@pytest.mark.parametrize(
    "create",
    [
        lambda node: add(node, "run", name="job"),
        lambda node: add(node, "run", name="job", creator=NODE.public_key),
        lambda node: add(node, "watch", HOURLY, name="job", is_by_agent=True),
        lambda node: node.schedules.update({"assistant/job": ScheduleConfig(every=HOURLY)}),
        lambda node: node.schedules.update({"assistant/job": ScheduleConfig(on_journal="notes")}),
    ],
    ids=["of a device", "once", "watcher", "in runtime.toml", "on a journal"],
)
async def test_scheduled_run_may_not_use_schedules(node, create, by_hand):
    create(node)
    node.poll()
    if by_hand:
        node.service.start_now("assistant/job")
    else:
        node.write("notes")
        node.passes(3_600)
    node.poll()
    (task_id,) = node.open_tasks()
    node.restart()
    node.poll()
    assert refusals(node, id=task_id) == {FaultCode.NOT_ALLOWED}


async def test_subtask_of_a_run_may_not_use_schedules(node):
    chain = (ME, f"{ME}/planner")
    assert refusals(node, sender=chain[-1], chain=chain) == {FaultCode.NOT_ALLOWED}
