"""What a suspension and the owner's answer keep of a laptop's honest work."""

import re
import shlex

import pytest
import trio

from akshi_mesh.commands.journal.removal_command import _parse_limit
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.process.machine_clock import now
from sync.tasks.events import AgentReady, AgentStopped
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.journal.sites import join, shows
from tests.sandbox.agents.world import ECHO

pytestmark = pytest.mark.slow("processes")

CLERK = f'[[agents]]\nname = "clerk"\nwasm_path = "{ECHO}"\n'
QUEUED = ["TASK_STATE_SUBMITTED"]
RIGHTS = {"allow": ["journal:stock", "journal:patients", "a2a:clerk"]}


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


async def link(hq, north, n1):
    await join(north, hq)
    await join(n1, north, invite=RIGHTS)
    await n1.node.call(journals.append, "stock", "rope")
    await shows(hq, 1)
    await until(lambda: hq.node.mesh.journals.trees.view.inviter_of("stock", n1.key))


async def remove(hq, north, n1, **limit):
    await hq.node.call(journals.remove_writer, str(n1.node.did), **limit)
    await until(lambda: n1.key in north.node.trust.store.removals)


async def states(member):
    return [task["state"] for task in await member.node.call(tasks.list_, limit=10)]


async def until_states(member, wanted):
    with trio.fail_after(WAIT_S):
        while await states(member) != wanted:
            await trio.sleep(0.02)


@pytest.mark.parametrize("is_stolen", [False, True])
async def test_queued_task_waits_for_the_owners_decision(tmp_path, is_stolen):
    async with nodes(tmp_path, hq="", north=CLERK, n1="") as (hq, north, n1):
        started = []

        async def run_task(task, **_):
            started.append(task)
            await trio.sleep_forever()

        north.node.supervisor.run_task = run_task
        north.node.mesh.handle_task_event(AgentStopped("clerk"))
        await link(hq, north, n1)
        await n1.node.call(tasks.send, "north/clerk", "register Ann")
        await until_states(north, QUEUED)
        await remove(hq, north, n1, after_ms=now().wall_ms)
        north.node.mesh.handle_task_event(AgentReady("clerk"))
        assert await states(north) == QUEUED
        assert not started

        if is_stolen:
            north.node.trust.remove("n1")
            assert await states(north) != QUEUED
            assert not started
        else:
            await north.node.call(trust.add, "n1", reinstate=True)
            await until(lambda: started)


async def test_command_in_status_keeps_offline_work_before_the_last_honest_entry(tmp_path):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await link(hq, north, n1)
        await n1.node.call(journals.unshare, "patients", "north")  # as if it were offline
        await n1.node.call(journals.append, "patients", "Ann")
        await trio.sleep(0.002)
        honest = await n1.node.call(journals.append, "stock", "tent")
        await trio.sleep(0.002)
        await n1.node.call(journals.append, "patients", "forged")
        await n1.node.call(journals.share, "patients", "north")
        await shows(north, 2, "patients")
        await shows(hq, 2)
        await remove(hq, north, n1, entry=honest["place"])

        (command,) = re.findall(r"akshi-node trust remove [^;]*", north.warnings())
        *_, who, _, time = shlex.split(command)
        report = await north.node.call(journals.remove_writer, who, **_parse_limit(time))
        assert [(undone.journal, undone.entries) for undone in report.journals] == [("patients", 1)]
        await shows(north, 1, "patients")


async def test_device_without_the_full_role_is_not_suspended(tmp_path, monkeypatch):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await link(hq, north, n1)
        monkeypatch.setattr(north.node.devices, "name_in_group", {n1.key: "n1"}.get)
        await remove(hq, north, n1, after_ms=now().wall_ms)
        assert north.node.trust.is_trusted(n1.key)


async def test_suspended_key_erases_nothing_through_a_relay(tmp_path):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await link(hq, north, n1)
        north.node.trust.add("hq", allow=["writers:patients"])
        policy = north.node.mesh.journals.trees.policy
        assert policy.may_erase("patients", n1.key, is_member=False)
        await remove(hq, north, n1, after_ms=now().wall_ms)
        assert not policy.may_erase("patients", n1.key, is_member=False)
