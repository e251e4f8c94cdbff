"""Let the node that deployed an agent read that agent's errors, if the host's owner allows it."""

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
from sandbox.rules.data_folders import error_class
from sync.tasks.states import TaskState

ANSWER_S: Final = 5.0
PAUSE_S: Final = 0.2  # delay between responses to one node; one more request can queue
LINES_READ: Final = 256  # log lines searched for errors
_KINDS: Final = frozenset({"warn", "warning", "error", "refused"})


@dataclass(eq=False, repr=False)
class ErrorExchange:
    """Exchanges the errors of deployed agents with peers.

    It asks peers for the errors of agents that this node deployed to them. While `run` is active,
    it also answers such requests from peers.

    Attributes:
        may_read: returns whether a peer deployed an agent here and may read its errors.
        collect: returns a local agent's errors, oldest first.
    """

    send: Send
    _: KW_ONLY
    may_read: Callable[[bytes, str], bool]
    collect: Callable[[str], Awaitable[list[AgentError]]]

    def __post_init__(self) -> None:
        self._open: dict[tuple[bytes, int], trio.MemorySendChannel[AgentErrors]] = {}
        # The next queued request of each peer that is being served.
        self._asking: dict[bytes, AgentErrors | None] = {}
        self._background = Background()
        self.run = self._background.run

    async def ask(self, peer: bytes, agent: str) -> AgentErrors:
        """Request an agent's errors from a connected peer. Raises PeerSilent on timeout."""
        number = 1 + secrets.randbelow(SERIAL_MAX)
        self._open[peer, number], answers = trio.open_memory_channel[AgentErrors](1)
        try:
            with trio.move_on_after(ANSWER_S):
                self.send(peer, AgentErrors(agent, number))
                return await answers.receive()
        finally:
            del self._open[peer, number]
        raise PeerSilent(f"the node did not respond within {ANSWER_S:g} s", hint="akshi-node peers")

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
                if self.may_read(peer, agent):  # the permission may have just been revoked
                    self.send(peer, AgentErrors(agent, number, tuple(found[-ERRORS_MAX:])))
                else:
                    self.send(peer, AgentErrors(agent, number, is_refused=True))
            await trio.sleep(PAUSE_S)
        del self._asking[peer]


async def errors_of(node: NodeContext, agent: str) -> list[AgentError]:
    """Return an agent's failed tasks, logged errors and missing dependencies."""
    spec = node.agents[agent]
    # Any text can quote mounted data or a database's rows. Old errors outlast those grants, and so
    # do the labels that they turn on.
    is_private = bool(spec.postgres) or (spec.uses_runner and spec.labels is not None)
    failed = await node.call(
        tasks.list_, state=TaskState.FAILED.value, agent=agent, is_brief=True, limit=ERRORS_MAX
    )
    found = [
        (task["updated_ms"], task["id"], "failed", task["why"])
        for task in failed
        if task["direction"] != "sent" and task["agent"] == agent
    ]
    lines = [] if is_private else await node.call(agents.logs, agent, limit=LINES_READ)
    found += [
        (line.at_ms, line.task, line.kind, line.text) for line in lines if line.kind in _KINDS
    ]
    info = await node.call(agents.show, agent)
    now_ms = node.trust.now_ms()
    found.sort()
    if info["why"]:
        found.append((now_ms, "", info["state"], info["why"]))
    if is_private:
        found = [(at_ms, task, kind, error_class(text)) for at_ms, task, kind, text in found]
    found += [(now_ms, "", missing["state"], missing["why"]) for missing in lacks_of(info)]
    errors = []
    for at_ms, task, kind, text in found[-ERRORS_MAX:]:
        # Redact before truncating, so that no partial secret remains. Keep the end, which is the
        # useful part of a traceback.
        clean = node.cleaned_for_others(text).encode(errors="replace").decode()
        errors.append(AgentError(at_ms, bytes.fromhex(task), kind, clean[-ERROR_CHARS_MAX:]))
        await trio.lowlevel.checkpoint()
    return errors
