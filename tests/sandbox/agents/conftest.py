"""Fixtures that start supervisors. Compiled code is cached for each test module."""

import os
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest
import trio

from akshi_mesh.process.home import shared_cache
from sandbox.agent_spec import AgentSpec
from sandbox.agents.supervisor import Supervisor
from sandbox.runtimes.wasm.compiler import Compiler
from sandbox.runtimes.wasm.runtime import WasmRuntime
from sandbox.runtimes.wasm.zygote import Zygote
from tests.forks import ForkedZygote
from tests.sandbox.agents.world import World, echo, hostile
from tests.sandbox.fakes import FakeNode


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("home") / "aot"


@pytest.fixture
def supervised_zygote() -> Zygote:
    return ForkedZygote()


@pytest.fixture
async def start(
    nursery: trio.Nursery, cache: Path, supervised_zygote: Zygote
) -> AsyncIterator[Callable[..., object]]:
    node = FakeNode()
    node.now_ms = time.time_ns() // 1_000_000
    zygote = supervised_zygote

    async def start(
        *specs: AgentSpec, approved: dict[str, str] | None = None, **options: object
    ) -> World:
        node.approved.update(approved or {})
        await nursery.start(zygote.run)
        host_context = node.host_context(random_bytes=os.urandom)
        compiler = Compiler(zygote, directory=cache, key=bytes(32), shared=shared_cache(os.environ))
        supervisor = Supervisor(
            specs or (hostile(wall_clock_s=0.5), echo()),
            host_context=host_context,
            runtime=WasmRuntime(zygote, compiler),
            **options,  # type: ignore[arg-type]
        )
        await nursery.start(supervisor.run)
        return World(node, host_context, zygote, supervisor)

    yield start
    nursery.cancel_scope.cancel()
