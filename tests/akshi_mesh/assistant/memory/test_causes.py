"""A fact names every other node that caused its task, however indirectly."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.memory.owner import OwnerMemory
from tests.sandbox.fakes import task
from tests.sync.engine_node import ALICE as SERVER
from tests.sync.engine_node import BOB as LAPTOP

ME = str(SERVER.did)


def causes(*, depth, sender=SERVER.public_key, scheduled_by=None):
    """Return the causes of a task that is `depth` local delegations below one from `sender`."""
    ids = [bytes([number]) * 32 for number in range(depth + 1)]
    received = {task_id: SimpleNamespace(peer=SERVER.public_key) for task_id in ids}
    received[ids[0]] = SimpleNamespace(peer=sender)
    sent = {ids[at + 1]: SimpleNamespace(origin_task=ids[at]) for at in range(depth)}
    memory = OwnerMemory(
        me=ME,
        trust=SimpleNamespace(store=()),
        is_shared=lambda _agent: False,
        is_owner=lambda _task: True,
        role_of=lambda _key: "full",
        tasks=SimpleNamespace(received=received, sent=sent),
        schedule_creator={ids[0]: scheduled_by}.get,
    )
    return memory.scope(replace(task(sender=ME, originator=ME), id=ids[-1])).causes


@pytest.mark.parametrize("depth", [0, 1, 2])
@pytest.mark.parametrize("role", ["sender", "scheduled_by"])
def test_device_causes_its_task_and_all_local_subtasks(role, depth):
    assert causes(depth=depth, **{role: LAPTOP.public_key}) == (str(LAPTOP.did),)


def test_owners_task_on_this_node_has_no_other_cause():
    assert causes(depth=2) == ()
