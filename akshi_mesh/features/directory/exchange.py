"""Ask peers for their agents, and answer their questions. Spec: docs/spec/directory.md.

A node of an earlier release ignores the question. So the first question on a link waits for its
answer a short time, and after such a silence the others do not wait at all.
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

ANSWER_S: Final = 2.5  # for a peer to answer; a card must leave the node within 3 s
PAUSE_S: Final = 0.2  # between two answers to one peer
HEALTH_S: Final = 10.0  # for which the health in an answer is believed
NO_LINK: Final = "there is no link to it"
SILENT: Final = "it does not say which agents it has; its release may be older"
CUT: Final = "it has more agents than one list holds"


@dataclass(slots=True)
class _Asked:
    """The questions to one peer on its current link."""

    answered: trio.Event = field(default_factory=trio.Event)
    asked_s: float = -math.inf
    answered_s: float = -math.inf
    is_open: bool = False
    is_silent: bool = False


class DirectoryExchange:
    """Both ends of the exchange; a `LinkObserver`.

    Args:
        send: queues the body of a message to a peer, and returns False if it cannot.
        offered: returns the agents that a peer may use.
        health: returns the health of all agents of this node.
    """

    def __init__(
        self,
        send: Callable[[bytes, bytes], bool],
        offered: Callable[[bytes], Awaitable[dict[str, Profile]]],
        health: Callable[[], Mapping[str, AgentHealth]] = dict,
    ) -> None:
        self._health = health
        self._send = send
        self._offered = offered
        self._asked: dict[bytes, _Asked] = {}  # for each peer with a link
        self._answers: dict[bytes, DirectoryAnswer] = {}  # the last one of each peer that was asked
        self._asking: set[bytes] = set()  # peers that wait for an answer
        self._answering: set[bytes] = set()  # peers for which `_answer` runs
        self._new_link = Signal()
        self._background = Background()
        self.run = self._background.run

    async def ask(self, peer: bytes, *, age_s_max: float) -> tuple[dict[str, Profile], str]:
        """Return the agents that `peer` has named last, and why that list is not whole and current.

        A question that is younger than `age_s_max` is not asked again.
        """
        end_s = trio.current_time() + ANSWER_S
        asked = await self._ask_on_link(peer, age_s_max)
        if asked is not None and self._asked.get(peer) is not asked:
            # Two nodes that have dialled each other close one link, perhaps with the question.
            with trio.move_on_at(end_s):
                while peer not in self._asked:
                    await self._new_link.wait()
                asked = await self._ask_on_link(peer, age_s_max)
        answer = self._answers.get(peer, DirectoryAnswer({}))
        if asked is None or self._asked.get(peer) is not asked:
            return answer.agents, NO_LINK
        return answer.agents, SILENT if asked.is_silent else CUT if answer.has_more else ""

    def health_of(self, peer: bytes) -> Mapping[str, AgentHealth]:
        """Return the health that `peer` has told lately on its current link, by agent."""
        asked = self._asked.get(peer)
        answer = self._answers.get(peer)
        if asked is None or answer is None or trio.current_time() - asked.answered_s > HEALTH_S:
            return {}
        return answer.health

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a message of `peer`. Raises Malformed for a wrong answer."""
        asked = self._asked.get(peer)
        if body.startswith(QUESTION) and self._background.is_running:
            self._asking.add(peer)
            if peer not in self._answering:
                self._answering.add(peer)
                self._background.start_soon(self._answer, peer)
        elif body.startswith(ANSWER) and asked is not None and asked.is_open:
            asked.is_open = False  # first: one question buys one reading
            asked.is_silent = True
            self._answers[peer] = unpack_answer(body)
            asked.is_silent, asked.answered_s = False, trio.current_time()
            asked.answered.set()
            asked.answered = trio.Event()

    def forget(self, is_trusted: Callable[[bytes], bool]) -> None:
        """Drop the answers of nodes that are not trusted any more."""
        self._answers = {peer: one for peer, one in self._answers.items() if is_trusted(peer)}

    def link_up(self, peer: bytes) -> None:
        self._asked[peer] = _Asked()
        self._new_link.notify()

    def link_room(self, peer: bytes) -> None:
        """Do nothing: the asker repeats a question whose answer was lost."""

    def link_down(self, peer: bytes) -> None:
        if asked := self._asked.pop(peer, None):
            asked.answered.set()

    async def _ask_on_link(self, peer: bytes, age_s_max: float) -> _Asked | None:
        """Ask on the current link, and wait for the answer or the end of that link."""
        asked = self._asked.get(peer)
        if asked is None:
            return None
        is_due = trio.current_time() - asked.asked_s >= age_s_max
        if is_due and (asked.is_silent or not asked.is_open):
            asked.asked_s = trio.current_time()
            asked.is_open = True
            self._send(peer, QUESTION)  # on a full link it is lost, and counts as unanswered
        if asked.is_open and not asked.is_silent:
            with trio.move_on_at(asked.asked_s + ANSWER_S) as waited:
                await asked.answered.wait()
            asked.is_silent = waited.cancelled_caught
        return asked

    async def _answer(self, peer: bytes) -> None:
        """Answer `peer` while it asks; the questions that come during a pause share one answer."""
        while peer in self._asking:
            self._asking.discard(peer)
            with contained("directory.not_answered"):
                self._send(peer, pack_answer(await self._offered(peer), self._health()))
            await trio.sleep(PAUSE_S)
        self._answering.discard(peer)
