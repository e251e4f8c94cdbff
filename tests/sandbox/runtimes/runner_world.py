"""An agent in the runner, with the libraries of the test environment."""

import sys
from pathlib import Path

from sandbox.agent_spec import AgentSpec
from sandbox.runtimes.native.runner.code import RunnerCode
from tests.sandbox.runtimes.native_world import Clerk, native


class CodeInPlace:
    """A `RunnerCodePort` that neither copies nor installs."""

    async def cid(self, _agent: AgentSpec) -> str:
        return "in-place"

    async def copy(self, agent: AgentSpec) -> RunnerCode:
        main = Path(agent.source)
        return RunnerCode(await self.cid(agent), main.parent, main.stem, Path(sys.prefix))

    async def wait_installed(self, code: RunnerCode) -> None:
        pass


def sdk_agent(folder: Path, code: str, **changes: object) -> AgentSpec:
    return native(folder, code, **{"command": (), "source": str(folder / "agent.py")} | changes)


async def start_runner(clerk: Clerk, folder: Path, code: str, **changes: object) -> None:
    clerk.runtime.code = CodeInPlace()
    await clerk.start(sdk_agent(folder, code, **changes))
