"""Dispatch each agent to the runtime for its isolation tier."""

from dataclasses import dataclass

from sandbox.agent_spec import AgentSpec
from sandbox.hostcall import AttemptLimits
from sandbox.runtimes.base import Image, Runtime, Worker
from sandbox.runtimes.native.image import NativeImage
from sandbox.runtimes.native.runtime import NativeRuntime


@dataclass(frozen=True, slots=True)
class TieredRuntime:
    """The `Runtime` of a node: tier 1 is WebAssembly, tiers 2 and 3 native programs."""

    wasm: Runtime
    native: NativeRuntime

    def _of(self, agent: AgentSpec) -> Runtime:
        return self.native if agent.is_native else self.wasm

    async def cid(self, agent: AgentSpec) -> str:
        return await self._of(agent).cid(agent)

    async def prepare(self, agent: AgentSpec) -> Image:
        return await self._of(agent).prepare(agent)

    async def start(self, image: Image, limits: AttemptLimits) -> Worker:
        runtime: Runtime = self.native if isinstance(image, NativeImage) else self.wasm
        return await runtime.start(image, limits)

    def kill_all(self) -> None:
        self.wasm.kill_all()
        self.native.kill_all()

    async def wait_killed(self) -> None:
        await self.wasm.wait_killed()
        await self.native.wait_killed()
