"""The owner's agent operations, on a running node and on a stopped one."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from akshi_mesh.api.errors import Unavailable
from akshi_mesh.context.stopped_node import call_offline
from akshi_mesh.features.agents import service
from akshi_mesh.features.agents.operations import (
    HELD,
    HELD_AT_START,
    ApprovedAgent,
    approve,
    build,
    start,
    stop,
)
from akshi_mesh.features.agents.service import (
    file_cid,
    problems_offline,
)
from akshi_mesh.process.home import Home
from akshi_mesh.program.hook_providers import home_hooks
from sandbox.agent_spec import AgentSpec
from sandbox.errors import ModuleRefused, UnknownAgent
from sandbox.runtimes.python import source
from sync.errors import StorageUnavailable
from tests.akshi_mesh.features.agents.world import World


async def test_stop_halts_agent_and_its_servers_and_start_resumes_it() -> None:
    world = World()
    stopped = await stop.function(world.service, "reader")
    assert (stopped["state"], stopped["hint"]) == ("stopped", "akshi-node agents start reader")
    assert world.stopped == ["reader"]
    assert (await start.function(world.service, "reader"))["state"] == "ready"
    assert world.codes() == ["stopped", "started"]


def test_offline_approve_accepts_only_cid_of_current_file(tmp_path: Path) -> None:
    file = tmp_path / "reader.wasm"
    file.write_bytes(b"one")
    home, spec = Home(tmp_path, tmp_path), AgentSpec("reader", str(file))
    config: Any = SimpleNamespace(agents=[spec])

    def call(**arguments: str) -> ApprovedAgent:
        return call_offline(home_hooks(), home, lambda: config, approve, arguments)

    before = file_cid(spec)
    assert call(agent="reader", cid=before) == ApprovedAgent("reader", before)
    file.write_bytes(b"two")
    assert "has changed" in problems_offline(home.database_path, [spec])["reader"].why
    with pytest.raises(ModuleRefused, match=", not "):
        call(agent="reader", cid=before)
    with pytest.raises(UnknownAgent):
        call(agent="nobody", cid=before)
    call(agent="reader", cid=file_cid(spec))
    assert not problems_offline(home.database_path, [spec])


async def test_build_info_reports_changed_or_missing_file(tmp_path: Path) -> None:
    world, file = World(), tmp_path / "reader.wasm"
    file.write_bytes(b"one")
    world.service.specs["reader"] = spec = AgentSpec("reader", str(file))
    first = file_cid(spec)
    assert world.service.components.problem(spec, file_cid(spec)) is None
    assert (await build.function(world.service, "reader")).why == ""
    file.write_bytes(b"two")
    changed = await build.function(world.service, "reader")
    assert "its file has changed" in changed.why
    assert (changed.found, changed.can_approve) == (file_cid(spec), True)
    pinned = AgentSpec("reader", str(file), wasm_cid=first)
    world.service.specs["reader"] = pinned
    assert not (await build.function(world.service, "reader")).can_approve
    file.unlink()
    gone = await build.function(world.service, "reader")
    assert (gone.found, gone.can_approve) == ("", False)
    assert "No such file" in gone.why


async def test_new_runtime_is_accepted_only_for_unchanged_sources(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    specs = {}
    for name in ("same", "other"):
        file = tmp_path / f"{name}.py"
        file.write_text("def answer(task): return ''\n")
        specs[name] = AgentSpec(name, "", source=str(file))
    components = World().service.components
    noted = []
    monkeypatch.setattr(components.audit, "note", lambda _, **facts: noted.append(facts))
    for spec in specs.values():
        assert components.problem(spec, file_cid(spec)) is None
    monkeypatch.setattr(source, "runtime_digest", lambda: bytes(32))
    monkeypatch.setattr(source, "shared_digest", source.shared_digest.__wrapped__)
    monkeypatch.setattr(service, "shared_digest", source.shared_digest)
    (tmp_path / "other.py").write_text("def answer(task): return 'else'\n")
    for _ in range(2):
        assert components.problem(specs["same"], file_cid(specs["same"])) is None
    problem = components.problem(specs["other"], file_cid(specs["other"]))
    assert problem.hint.startswith("akshi-node agents reload other --cid ")
    assert [record["detail"][-64:] for record in noted if record["code"] == "runtime"] == [
        source.shared_digest().hex()
    ]
    (tmp_path / "other.py").unlink()
    gone = components.problem(specs["other"], "bafkother")
    assert gone is not None
    assert "has changed" in gone.why, "a file may go between two polls"


async def test_agent_stops_even_if_that_cannot_be_saved() -> None:
    def fail(_name: str, _is_stopped: bool) -> None:
        raise StorageUnavailable("node.db", "the disk is full", hint="free some space")

    world = World()
    world.service.save_stopped = fail
    with pytest.raises(Unavailable, match="has stopped, but will run again"):
        await stop.function(world.service, "reader")
    assert (world.service.info("reader")["state"], world.stopped) == ("stopped", ["reader"])


def test_only_the_owners_stop_is_saved() -> None:
    world = World()
    saved: dict[str, bool] = {}
    world.service.save_stopped = saved.__setitem__
    world.service.stop("reader", why="its lock is unsafe")
    assert saved == {}
    world.service.stop("reader")
    assert saved == {"reader": True}


@pytest.mark.parametrize(("is_stopped_by_owner", "why"), [(True, HELD), (False, "")])
async def test_reload_lifts_the_nodes_hold_but_not_an_earlier_stop_by_the_owner(
    is_stopped_by_owner: bool, why: str
) -> None:
    agents = World().service
    saved: dict[str, bool] = {}
    agents.save_stopped = saved.__setitem__
    agents.saved_stops = saved.keys
    if is_stopped_by_owner:
        agents.stop("reader")
    agents.stop("reader", why="its lock has a namesake")
    assert (await agents.reload("reader", cid=None, trial=False))["why"] == why


async def test_reload_keeps_the_hold_of_a_node_that_was_started_with_hold() -> None:
    world = World()
    world.runner.hold(HELD_AT_START, hint="")
    assert (await world.service.reload("reader", cid=None, trial=False))["why"] == HELD_AT_START


@pytest.mark.parametrize("is_stopped_meanwhile", [True, False])
async def test_restart_forgets_the_owners_stop_unless_it_is_repeated_meanwhile(
    is_stopped_meanwhile: bool,
) -> None:
    world = World()
    saved: dict[str, bool] = {}
    world.service.save_stopped = saved.__setitem__
    world.service.stop("reader")

    async def restart_in_order(_on_restart: object) -> None:
        if is_stopped_meanwhile:
            world.service.stop("reader")
        else:
            world.runner.start()

    world.runner.restart_in_order = restart_in_order
    await world.service.restart("reader")
    assert saved == {"reader": is_stopped_meanwhile}
