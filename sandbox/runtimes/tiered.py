"""Dispatch each agent to the runtime for its isolation tier."""

from sandbox.agent_spec import AgentSpec
from sandbox.hostcall import AttemptLimits
from sandbox.runtimes.base import Image, Runtime, Worker
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.runtime import NativeRuntime


class TieredRuntime:
    """The `Runtime` of a node: tier 1 is WebAssembly, tiers 2 and 3 native programs."""

    def __init__(self, wasm: Runtime, native: NativeRuntime) -> None:
        self._wasm = wasm
        self._native = native

    def _of(self, agent: AgentSpec) -> Runtime:
        return self._native if agent.command else self._wasm

    async def cid(self, agent: AgentSpec) -> str:
        return await self._of(agent).cid(agent)

    async def prepare(self, agent: AgentSpec) -> Image:
        return await self._of(agent).prepare(agent)

    async def start(self, image: Image, limits: AttemptLimits) -> Worker:
        runtime: Runtime = self._native if isinstance(image, NativeImage) else self._wasm
        return await runtime.start(image, limits)

    def kill_all(self) -> None:
        self._wasm.kill_all()
        self._native.kill_all()

    async def wait_killed(self) -> None:
        await self._wasm.wait_killed()
        await self._native.wait_killed()
