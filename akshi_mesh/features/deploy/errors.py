"""Let the node that deployed an agent read its errors, if the owner allows it. Both ends."""

import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Final

import trio

from akshi_mesh.api.errors import PeerSilent
from akshi_mesh.api.readiness import lacks_of
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.deploy.messages import (
    ERROR_CHARS_MAX,
    ERRORS_MAX,
    SERIAL_MAX,
    AgentError,
    AgentErrors,
)
from akshi_mesh.features.deploy.transfer import Send
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.containment import contained
from sandbox.pacing.background import Background
from sync.tasks.states import TaskState

ANSWER_S: Final = 5.0
PAUSE_S: Final = 0.2  # between two answers to one node; one more question waits meanwhile
LINES_READ: Final = 256  # of the log, in which errors are looked for
_KINDS: Final = frozenset({"warn", "warning", "error", "refused"})


@dataclass(eq=False, repr=False)
class ErrorExchange:
    """Asks and answers. Construct, then start `run`.

    Attributes:
        may_read: returns True if a node has deployed an agent here, and may read its errors.
        collect: returns the errors of an agent of this node, oldest first.
    """

    send: Send
    _: KW_ONLY
    may_read: Callable[[bytes, str], bool]
    collect: Callable[[str], Awaitable[list[AgentError]]]

    def __post_init__(self) -> None:
        self._open: dict[tuple[bytes, int], trio.MemorySendChannel[AgentErrors]] = {}
        self._asking: dict[
            bytes, AgentErrors | None
        ] = {}  # the next question of each that is served
        self._background = Background()
        self.run = self._background.run

    async def ask(self, peer: bytes, agent: str) -> AgentErrors:
        """Return the answer of a linked node. Raises PeerSilent."""
        number = 1 + secrets.randbelow(SERIAL_MAX)
        self._open[peer, number], answers = trio.open_memory_channel[AgentErrors](1)
        try:
            with trio.move_on_after(ANSWER_S):
                self.send(peer, AgentErrors(agent, number))
                return await answers.receive()
        finally:
            del self._open[peer, number]
        raise PeerSilent(f"it does not answer within {ANSWER_S:g} s", hint="akshi-node peers")

    def take(self, peer: bytes, message: AgentErrors) -> None:
        if message.errors is not None or message.is_refused:
            if waiting := self._open.get((peer, message.number)):
                with suppress(trio.WouldBlock):
                    waiting.send_nowait(message)
        elif self._background.is_running:
            if peer not in self._asking:
                self._background.start_soon(self._answer, peer)
            self._asking[peer] = message

    async def _answer(self, peer: bytes) -> None:
        while question := self._asking[peer]:
            self._asking[peer] = None
            agent = question.agent
            number = question.number
            with contained("deploy.not_reported"):
                found = await self.collect(agent) if self.may_read(peer, agent) else []
                if self.may_read(peer, agent):  # the right may have ended meanwhile
                    self.send(peer, AgentErrors(agent, number, tuple(found[-ERRORS_MAX:])))
                else:
                    self.send(peer, AgentErrors(agent, number, is_refused=True))
            await trio.sleep(PAUSE_S)
        del self._asking[peer]


async def errors_of(node: NodeContext, agent: str) -> list[AgentError]:
    """Return an agent's failed tasks, the errors in its log, and what keeps it from working."""
    failed = await node.call(
        tasks.list_, state=TaskState.FAILED.value, agent=agent, is_brief=True, limit=ERRORS_MAX
    )
    found = [
        (one["updated_ms"], one["id"], "failed", one["why"])
        for one in failed
        if one["direction"] != "sent" and one["agent"] == agent
    ]
    lines = await node.call(agents.logs, agent, limit=LINES_READ)
    found += [(one.at_ms, one.task, one.kind, one.text) for one in lines if one.kind in _KINDS]
    info = await node.call(agents.show, agent)
    now_ms = node.trust.now_ms()
    found.sort()
    found += [(now_ms, "", info["state"], info["why"])] * bool(info["why"])
    found += [(now_ms, "", one["state"], one["why"]) for one in lacks_of(info)]
    errors = []
    for at_ms, task, kind, text in found[-ERRORS_MAX:]:
        # Cut last, so that no part of a secret remains. A traceback ends with what matters.
        clean = node.cleaned_for_others(text).encode(errors="replace").decode()
        errors.append(AgentError(at_ms, bytes.fromhex(task), kind, clean[-ERROR_CHARS_MAX:]))
        await trio.lowlevel.checkpoint()
    return errors
