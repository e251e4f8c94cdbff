"""Sweeping, deleting, measuring and listing workspaces. Runs without git or a node."""

import shutil
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.workspace import service as module
from akshi_mesh.features.workspace.store import Workspace
from sandbox.agent_spec import AgentSpec
from sandbox.errors import PortRefused
from sandbox.runtimes.native import workspace_jail
from tests.akshi_mesh.features.workspace import workspace_host

host = workspace_host.host


async def test_the_service_sweeps_at_its_start_and_at_each_tick(host, autojump_clock, nursery):
    sweeps = []

    async def sweep():
        sweeps.append(trio.current_time())
        assert len(sweeps) <= 2, "it does not pause"

    host.service.sweep = sweep
    with trio.fail_after(1):
        await nursery.start(host.service.run)
    await trio.sleep(1.5 * module.SWEEP_S)
    assert sweeps == [0, module.SWEEP_S]


async def test_sweep_yields_to_event_loop(host):
    await host.use("fix")
    with trio.testing.assert_checkpoints():
        await host.service.sweep()


async def test_sweep_skips_clone_in_progress(host, monkeypatch):
    async def clone(_repository, path):
        await host.service.sweep()
        path.mkdir()

    monkeypatch.setattr(module, "clone", clone)
    assert (await host.use("fix") / "home").is_dir()


async def test_trash_is_erased_once_and_retried_after_cancellation(host, monkeypatch):
    await host.use("fix")
    go_on, remove = threading.Event(), workspace_jail.remove
    monkeypatch.setattr(workspace_jail, "remove", lambda _: go_on.wait())
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(host.service.remove, "fix", None)
            await trio.testing.wait_all_tasks_blocked()
            monkeypatch.setattr(workspace_jail, "remove", remove)
            await host.service.sweep()
            assert len(host.service.store.trash()) == 1, "another task erases it"
            nursery.cancel_scope.cancel()  # does not wait for the thread
    finally:
        go_on.set()
    await host.service.sweep()
    assert host.service.store.trash() == []


async def test_forget_removes_workspace_unless_it_is_in_use(host):
    with capture_logs() as logs:
        async with host.open("fix") as workspace:
            key = bytes.fromhex(workspace.directory.name)
            assert await host.service.forget(key) is False
        assert await host.service.forget(key) is True
    assert (workspace.directory.exists(), host.service.store.trash()) == (False, [])
    assert [event["event"] for event in logs] == ["workspace.made", "workspace.removed"]


async def test_agent_process_is_ended_when_workspace_was_deleted_manually(host):
    shutil.rmtree(path := await host.use("fix"))
    host.ended.clear()
    assert [await host.use("fix")] == host.ended == [path]


async def test_busy_single_task_workspace_is_not_evicted(host, monkeypatch):
    monkeypatch.setattr(module, "WORKSPACES_MAX", 1)
    async with host.open():
        with pytest.raises(PortRefused):
            await host.use()


async def test_second_task_turns_single_task_workspace_into_conversation(host):
    first = Workspace(await host.use()).facts
    assert (first.is_named, [bytes.fromhex(first.conversation)]) == (False, list(host.rows))
    assert Workspace(await host.use(first.conversation)).facts.is_named


async def test_workspaces_of_removed_agent_can_be_removed(host):
    assert await host.service.listed(None, 0) == await host.service.listed("coder", 0) == []
    async with host.open("fix") as workspace:
        host.agents.clear()
        await host.service.remove(None, "coder")
        assert not workspace.directory.exists()
    with pytest.raises(NotFound):
        await host.service.listed("coder", 0)


async def test_list_shows_sender_disk_limit_and_busy_state(host):
    async def described():
        (one,) = await host.service.listed(None, 0)
        return one.sender, one.limit_bytes, one.is_busy

    async with host.open("fix") as workspace:
        assert await described() == ("laptop", host.spec.disk_mb * 2**20, True)
    workspace.write(replace(workspace.facts, caller="lead"))
    host.agents["coder"] = AgentSpec("coder", "", tier=2, command=("coder",))
    assert await described() == ("laptop/lead", None, False)


async def test_size_is_measured_within_time_limit_and_refreshed_after_use(host, mock_clock):
    async def size(measure_s=0.5):
        return (await host.service.listed(None, measure_s))[0].size_bytes

    def grow():
        with (path / "project/data").open("ab") as file:
            file.write(b"x" * 65_536)
        mock_clock.jump(60)

    path = await host.use("fix")
    assert [await size(0), await size(-1)] == [None, None]
    first = await size()
    grow()
    assert await size() == first is not None, "no task has used it"
    async with host.open("fix"):
        second = await size()
        grow()
        assert first < second < await size()
    await host.service.remove("fix", None)
    await host.use("fix")
    assert await size(0) is None


@pytest.mark.parametrize(("wall_ms", "passed_ms"), [(5, 9), (9, 5)])
def test_build_registers_service_with_clock_that_ignores_jumps(
    wall_ms, passed_ms, tmp_path, monkeypatch
):
    monkeypatch.setattr(module, "wall_ms", lambda: wall_ms)
    node = SimpleNamespace(
        home=SimpleNamespace(workspaces_path=tmp_path),
        name_of=str,
        passed_ms=lambda: passed_ms,
        last_run_ms=0,
        tasks=SimpleNamespace(received=None),
        programs=SimpleNamespace(end_in=None),
        ports=SimpleNamespace(),
        runs=[],
    )
    service = module.build(node)
    assert (service.now_ms(), node.workspace, node.runs) == (5, service, [service.run])
