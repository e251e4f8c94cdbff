"""Commands report that they are waiting while the Python runtime is being compiled."""

import pytest
import trio

from akshi_mesh.api.operation import OWNER
from akshi_mesh.authoring import compiling
from akshi_mesh.features.task import why
from akshi_mesh.features.task.operations import send
from bench.task_counts import linked_nodes
from sandbox.runtimes.wasm.code_cache import KEY_BYTES, CodeCache
from sandbox.runtimes.wasm.runtime import WasmRuntime

pytestmark = pytest.mark.slow("processes")


async def test_compilation_notice_appears_only_while_compiling(tmp_path, monkeypatch):
    notes = []
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(compiling, "POLL_S", 0.001)
    monkeypatch.setattr(compiling.diagnostics, "note", notes.append)
    async with CodeCache(tmp_path / "akshi", bytes(KEY_BYTES)).lock_if_missing(bytes(32)):
        with compiling.noting_compilation(), trio.fail_after(30):
            while not notes:
                await trio.sleep(0.01)
    assert notes[0].startswith("compiling the Python runtime")
    notes.clear()
    with compiling.noting_compilation():
        await trio.sleep(0.05)
    assert not notes


async def test_task_reports_slow_agent_start_on_peer(monkeypatch):
    monkeypatch.setattr(WasmRuntime, "prepare", lambda *_: trio.sleep_forever())
    async with linked_nodes() as (a, b):
        monkeypatch.setattr(why, "SLOW_START_MS", 1 << 40)
        sent = await send.run(a.task, OWNER, send.bind(f"{b.did}/echo", "hi"))
        with trio.fail_after(30):
            while not a.directory.state_there(b.me, "echo"):
                await a.directory.ask_briefly(b.me)
                await trio.sleep(0.01)
        assert a.task.get(OWNER, sent["id"])["why"] == ""
        monkeypatch.setattr(why, "SLOW_START_MS", 0)
        assert "echo is starting on" in a.task.get(OWNER, sent["id"])["why"]
        # The node does not know yet whether the machine code is cached.
        local = await send.run(b.task, OWNER, send.bind("self/echo", "hi"))
        assert b.task.get(OWNER, local["id"])["why"] == (
            "agent echo is starting (about half a minute if it has to be compiled)"
        )
