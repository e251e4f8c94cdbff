"""A supervisor with one native agent, for tests of tier 2."""

import shutil
import tempfile
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.supervisor import Supervisor
from sandbox.capabilities.http_fetch import OutboundRequest, answer_of
from sandbox.capabilities.inference.answer import AskedCall, ModelAnswer
from sandbox.capabilities.inference.answer import answer_of as model_answer_of
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import Route
from sandbox.formats import guest_json
from sandbox.ports import Outcome, StopCheck
from sandbox.runtimes.native.program import COMMAND, probe
from sandbox.runtimes.native.runtime import NativeRuntime
from tests.attacks.jail_helpers import AS_USER, IS_ROOT, SYSTEM_PYTHON
from tests.sandbox.fakes import FakeNode, spec, task

FOUND = probe()
needs_jail = pytest.mark.skipif(
    FOUND.level != "full" or not Path(SYSTEM_PYTHON).exists(),
    reason=f"no tier 2 here, or no {SYSTEM_PYTHON}: {FOUND.why}",
)
WAYS = ["as we are", *(["as a user"] if IS_ROOT else [])]


@pytest.fixture
def folder() -> Iterator[Path]:
    """A world-readable directory. pytest's own directories are private to one user."""
    path = Path(tempfile.mkdtemp(prefix="akshi-native-"))
    path.chmod(0o755)
    yield path
    shutil.rmtree(path)


def native(folder: Path, code: str, **changes: object) -> AgentSpec:
    (folder / "agent.py").write_text(textwrap.dedent(code))
    values: dict[str, object] = {"name": "clerk", "wasm_path": "", "source": str(folder)}
    values |= {"tier": 2, "command": ("python3", "agent.py"), "memory_mb": 256}
    return spec(**values | {"wall_clock_s": 240.0} | changes)


class Weather:
    """A fake HTTP client for the node that echoes each request."""

    async def fetch(self, order: OutboundRequest) -> str:
        await trio.lowlevel.checkpoint()
        said = f"{order.method} {order.url} {dict(order.headers)} {order.body.decode()}"
        return guest_json.write(
            answer_of(200, {"content-type": "text/plain"}, said.encode(), str(order.url))
        )


class Parrot:
    """A model that repeats the last message, and calls the first tool once."""

    def route(self, agent: str, prompt: Prompt) -> Route:
        del agent
        assert prompt.model in {None, "small"}, "programs name models that the node does not have"
        return Route("small", "parrot", "http://127.0.0.1", is_local=True, max_tokens=99)

    async def prompt(
        self, agent: str, route: Route, prompt: Prompt, *, stop_reason: StopCheck
    ) -> ModelAnswer:
        del agent, stop_reason
        await trio.lowlevel.checkpoint()
        last = prompt.messages[-1]
        calls = [AskedCall("c1", tool.name, "{}") for tool in prompt.tools[:1]]
        answer = guest_json.write(
            model_answer_of(
                text=f"{last.role}: {last.content}",
                route=route,
                tokens_in=3,
                tokens_out=4,
                finish="stop",
                cost=None,
                tool_calls=calls if prompt.tools and last.role == "user" else None,
            )
        )
        return ModelAnswer(answer, None)


class Clerk:
    """A supervisor with one native agent."""

    def __init__(self, nursery: trio.Nursery, command: tuple[str, ...]) -> None:
        self.node = FakeNode()
        self.command = command
        self.runtime = NativeRuntime(lines=self.node, command=command)
        self.nursery = nursery
        self.supervisor: Supervisor

    def hide(self, path: Path) -> None:
        """Call this before `start`: no program may see `path`."""
        self.runtime = NativeRuntime(lines=self.node, command=self.command, hidden=[str(path)])

    async def start(self, agent: AgentSpec, http: Any = None) -> None:
        await self.nursery.start(self.runtime.run)
        host_context = self.node.host_context()
        host_context.ports.http = http or Weather()
        host_context.ports.models = Parrot()
        self.supervisor = Supervisor([agent], host_context=host_context, runtime=self.runtime)
        await self.nursery.start(self.supervisor.run)

    async def run(self, text: str = "hi", number: int = 1, **facts: Any) -> Outcome:
        message = f'{{"messageId":"m","role":"ROLE_USER","parts":[{{"text":"{text}"}}]}}'
        with trio.fail_after(280):
            return await self.supervisor.run_task(
                task(number, **{"agent": "clerk", "message_json": message} | facts)
            )


@pytest.fixture(params=WAYS)
async def clerk(nursery: trio.Nursery, request: pytest.FixtureRequest) -> Clerk:
    return Clerk(nursery, COMMAND if request.param == "as we are" else AS_USER)
