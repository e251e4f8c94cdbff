"""Ask a typed agent for its JSON schemas, in the jail. Spec: docs/spec/agent-abi.md.

The schemas are public, so the code that derives them gets no capability and no task.
"""

import re
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from sandbox.capabilities.task import RANDOM_BYTES_MAX
from sandbox.errors import AgentFault, MalformedInput
from sandbox.formats.agent_schemas import UNKNOWN_SCHEMAS, read_schemas
from sandbox.hostcall import Answer, AttemptLimits, Call, Faulted, GuestReturned, Run
from sandbox.runtimes.base import Image, StartFailed, Worker
from sandbox.runtimes.wasm.kept import Code

log = structlog.get_logger()

QUERY: Final = '{"schemas":true}'
COMPONENT_MARK: Final = b"akshi:typed-agent:1"
QUERY_S: Final = 60.0  # the imports may have to run again
CALLS_MAX: Final = 1_000  # an import only prints, reads the clock or draws random numbers
_SOURCE_MARKS: Final = (b"akshi.typed", b"akshi import typed", b"answer = typed(")
_DECORATOR: Final = re.compile(rb"@(?:\w{1,32}\.)?typed\b")
_NO_CALLS: Final = "move this call into answer(), because schemas are derived without capabilities"


def may_be_typed(code: Code) -> bool:
    """Return whether `code` mentions `akshi.typed`. Other agents start without a query."""
    if "wasm" in code.parts:
        return COMPONENT_MARK in code.parts["wasm"].read()
    source = code.parts["own"].read()
    return any(mark in source for mark in _SOURCE_MARKS) or _DECORATOR.search(source) is not None


@dataclass(eq=False, repr=False)
class SchemaQueries:
    """Derives schemas when code first starts, which is after its owner has approved it.

    `publish` is called with an agent's name and its `Profile.schemas`.
    """

    publish: Callable[[str, str], None]

    def __post_init__(self) -> None:
        self.problems: dict[str, str] = {}  # why an agent has no schemas, by content ID
        self._prepared: dict[str, tuple[Image, bool]] = {}
        self._derived: dict[str, tuple[str, str]] = {}  # each agent's content ID and schemas

    def expect(self, agent: str, image: Image, *, may_be_typed: bool) -> None:
        self._prepared[agent] = image, may_be_typed

    async def derive(self, image: Image, worker: Worker, limits: AttemptLimits) -> bool:
        """Publish the schemas of `image` if it is new, and return whether that used up `worker`."""
        agent = next((name for name, entry in self._prepared.items() if entry[0] is image), None)
        if agent is None:
            return False
        entry = self._prepared[agent]
        cid, schemas = self._derived.get(agent, ("", ""))
        self.problems.pop(image.cid, None)
        _, is_marked = entry
        must_ask = is_marked and cid != image.cid
        if must_ask:
            try:
                schemas = await query(worker, limits)
                self._derived[agent] = image.cid, schemas
            except MalformedInput as problem:
                schemas = UNKNOWN_SCHEMAS
                self.problems[image.cid] = problem.why
                log.warning("agent.no_schemas", agent=agent, hint=f"akshi-node agents show {agent}")
        if self._prepared.get(agent) is entry:  # otherwise, newer code has arrived meanwhile
            del self._prepared[agent]
        self.publish(agent, schemas if is_marked else "")
        return must_ask


async def query(worker: Worker, limits: AttemptLimits) -> str:
    """Return the schemas of the agent in `worker`, or "" if it is untyped, and end the worker.

    Raises:
        MalformedInput: The agent gave no usable schemas.
        StartFailed: The worker broke.
    """
    match await run_without_capabilities(worker, limits, QUERY):
        case GuestReturned(ok=True, text=text):
            return "" if text == "null" else read_schemas(text)
        case GuestReturned(text=why) | Faulted(why=why):
            raise MalformedInput(why.rpartition("\n")[2][:500])  # without a traceback


async def run_without_capabilities(
    worker: Worker, limits: AttemptLimits, request: str
) -> GuestReturned | Faulted:
    """Run `request` in place of a task, and end `worker`. Raises the same errors as `query`."""
    try:
        with trio.move_on_after(QUERY_S):
            await worker.send(Run(limits, request))
            for _ in range(CALLS_MAX):
                match await worker.receive():
                    case Call() as call:
                        await worker.send(Answer(call.number, _answer(call)))
                    case GuestReturned() | Faulted() as outcome:
                        return outcome
        raise MalformedInput(f"the imports took over {QUERY_S:g} s or {CALLS_MAX} host calls")
    except AgentFault as fault:
        worker.kill()
        raise StartFailed(why=str(fault), how=await worker.wait()) from fault
    finally:
        worker.kill()
        worker.close()


def _answer(call: Call) -> str:
    match call.function, call.arguments:
        case "task.log", _:
            return ""
        case "task.now", _:
            return str(time.time_ns() // 1_000_000)
        case "task.random", (int(count),) if count <= RANDOM_BYTES_MAX:
            return secrets.token_hex(count)
    # An import that caught a fault could continue with other types than a task would see.
    raise MalformedInput(f"an import calls {call.function}; {_NO_CALLS}")
