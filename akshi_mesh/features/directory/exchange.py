"""Query peers for their agents, and serve their queries. Spec: docs/spec/directory.md.

A query waits only briefly, and after a timeout later queries on that link do not wait at all.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

import trio

from akshi_mesh.features.directory.messages import (
    ANSWER,
    QUESTION,
    DirectoryAnswer,
    pack_answer,
    unpack_answer,
)
from akshi_mesh.features.directory.operations import AgentHealth
from akshi_mesh.process.containment import contained
from sandbox.formats.a2a.profile import Profile
from sandbox.pacing.background import Background
from sandbox.pacing.signal import Signal

ANSWER_S: Final = 2.5  # response timeout; an agent card must be served within 3 s
PAUSE_S: Final = 0.2  # delay between responses to the same peer
HEALTH_S: Final = 10.0  # how long reported health stays valid
NO_LINK: Final = "there is no link to the node"
SILENT: Final = "the node did not list its agents"
CUT: Final = "the node has too many agents to list them all"


@dataclass(slots=True)
class _Asked:
    """The state of this node's query for a peer's agent list, on the current connection."""

    answered: trio.Event = field(default_factory=trio.Event)
    asked_s: float = -math.inf
    answered_s: float = -math.inf
    is_open: bool = False
    is_silent: bool = False


@dataclass(eq=False, repr=False)
class DirectoryExchange:
    """Asks peers which agents they offer, and answers the same query from peers.

    Implements `LinkObserver`.
    """

    send: Callable[[bytes, bytes], bool]  # queues a message for a peer, or returns False
    offered: Callable[[bytes], Awaitable[dict[str, Profile]]]  # the agents that a peer may use
    health: Callable[[], Mapping[str, AgentHealth]] = dict  # of all local agents

    def __post_init__(self) -> None:
        self._asked: dict[bytes, _Asked] = {}  # for each peer with a link
        self._answers: dict[bytes, DirectoryAnswer] = {}  # each peer's latest response
        self._asking: set[bytes] = set()  # peers that wait for an answer
        self._answering: set[bytes] = set()  # peers for which `_answer` runs
        self._new_link = Signal()
        self._background = Background()
        self.run = self._background.run

    async def ask(self, peer: bytes, *, age_s_max: float) -> tuple[dict[str, Profile], str]:
        """Return `peer`'s latest agent list, and why it is stale or incomplete ("" if neither).

        The peer is not queried again if the last query is less than `age_s_max` old.
        """
        end_s = trio.current_time() + ANSWER_S
        asked = await self._ask_on_link(peer, age_s_max)
        if asked is not None and self._asked.get(peer) is not asked:
            # After a simultaneous dial, one link is closed, and the query may be lost with it.
            with trio.move_on_at(end_s):
                while peer not in self._asked:
                    await self._new_link.wait()
                asked = await self._ask_on_link(peer, age_s_max)
        answer = self._answers.get(peer, DirectoryAnswer({}))
        if asked is None or self._asked.get(peer) is not asked:
            return answer.agents, NO_LINK
        return answer.agents, SILENT if asked.is_silent else CUT if answer.has_more else ""

    def health_of(self, peer: bytes) -> Mapping[str, AgentHealth]:
        """Return {agent name: health} as last reported by `peer`.

        Return {} if the report is more than HEALTH_S seconds old, or came over an earlier
        connection.
        """
        asked = self._asked.get(peer)
        answer = self._answers.get(peer)
        if asked is None or answer is None or trio.current_time() - asked.answered_s > HEALTH_S:
            return {}
        return answer.health

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a query or response from `peer`. Raises Malformed for an invalid response."""
        asked = self._asked.get(peer)
        if body.startswith(QUESTION) and self._background.is_running:
            self._asking.add(peer)
            if peer not in self._answering:
                self._answering.add(peer)
                self._background.start_soon(self._answer, peer)
        elif body.startswith(ANSWER) and asked is not None and asked.is_open:
            asked.is_open = False  # set before parsing, so each query costs at most one parse
            asked.is_silent = True
            self._answers[peer] = unpack_answer(body)
            asked.is_silent = False
            asked.answered_s = trio.current_time()
            asked.answered.set()
            asked.answered = trio.Event()

    def forget(self, is_trusted: Callable[[bytes], bool]) -> None:
        """Drop the cached responses of nodes that are no longer trusted."""
        self._answers = {peer: answer for peer, answer in self._answers.items() if is_trusted(peer)}

    def link_up(self, peer: bytes) -> None:
        self._asked[peer] = _Asked()
        self._new_link.notify()

    def link_room(self, peer: bytes) -> None:
        """Do nothing when a send queue has space again, as peers retry unanswered queries."""

    def link_down(self, peer: bytes) -> None:
        if asked := self._asked.pop(peer, None):
            asked.answered.set()

    async def _ask_on_link(self, peer: bytes, age_s_max: float) -> _Asked | None:
        """Query `peer` on its current link, and wait for a response, timeout or disconnect."""
        asked = self._asked.get(peer)
        if asked is None:
            return None
        is_due = trio.current_time() - asked.asked_s >= age_s_max
        if is_due and (asked.is_silent or not asked.is_open):
            asked.asked_s = trio.current_time()
            asked.is_open = True
            self.send(peer, QUESTION)  # on a full link it is lost, and counts as unanswered
        if asked.is_open and not asked.is_silent:
            with trio.move_on_at(asked.asked_s + ANSWER_S) as waited:
                await asked.answered.wait()
            asked.is_silent = waited.cancelled_caught
        return asked

    async def _answer(self, peer: bytes) -> None:
        """Send `peer` the list of agents that it may use, at most once every PAUSE_S seconds.

        Queries that arrive in between share one response.
        """
        while peer in self._asking:
            self._asking.discard(peer)
            with contained("directory.not_answered"):
                self.send(peer, pack_answer(await self.offered(peer), self.health()))
            await trio.sleep(PAUSE_S)
        self._answering.discard(peer)
