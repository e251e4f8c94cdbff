"""Query many nodes for their agents concurrently, and sort them with problems first.

A fleet can have thousands of members, most of them not connected. Concurrency is therefore limited,
and nodes are only queried while a client is polling. The list shows each node's latest response.
"""

import math
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

import trio

from akshi_mesh.context.providers.mesh import Member
from akshi_mesh.features.directory.operations import Machine, MachineList
from akshi_mesh.process.containment import contained
from identity.keys import Did
from sandbox.pacing.background import Background

AT_ONCE: Final = 32  # concurrent dials and queries
PAUSE_S: Final = 0.2  # after each query, so that handshakes do not starve the event loop
FRESH_S: Final = 3.0  # minimum cache lifetime of a response
AGAIN_PER_S: Final = 10  # rate limit for repeat queries
POLLING_S: Final = 15.0  # querying stops this long after the last poll
WAIT_S: Final = 1.0  # how long a poll waits for new responses
PAGE_MAX: Final = 200
TAGS_SHOWN: Final = 64
_UNASKED: Final = 2  # a sort rank; lower ranks indicate a problem

Ask = Callable[[Member], Awaitable[Machine]]


@dataclass(frozen=True, slots=True)
class _Answer:
    machine: Machine
    at_s: float
    rank: int


async def ask_all(members: Sequence[Member], ask: Ask, *, within_s: float) -> list[Machine]:
    """Call `ask` concurrently to get the status and agents of each node in `members`.

    Return one `Machine` per member, in order. A member whose query has not finished after
    `within_s` seconds gets a placeholder that marks it as not yet queried.
    """
    found: dict[bytes, Machine] = {}
    waiting = deque(members)

    async def work() -> None:
        while waiting:
            member = waiting.popleft()
            found[member.key] = await ask(member)

    with trio.move_on_after(within_s):
        async with trio.open_nursery() as nursery:
            for _ in range(min(AT_ONCE, len(members))):
                nursery.start_soon(work)
    machines = []
    for member in members:
        machines.append(found.get(member.key) or unasked(member))
        await trio.lowlevel.checkpoint()
    return machines


def unasked(member: Member) -> Machine:
    return Machine(str(Did(member.key)), member.name, tuple(sorted(member.tags)), "unasked")


class MachineSurvey:
    """Asks nodes for their status and agents in the background, and caches their responses.

    Queries are only made while the `run` method is running.
    """

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        self._answers: dict[bytes, _Answer] = {}  # only of nodes on the last member list
        self._due: deque[Member] = deque()
        self._asking: set[bytes] = set()
        self._workers = 0
        self._until_s = -math.inf
        self._done = trio.Event()
        self._background = Background()
        self.run = self._background.run

    async def poll(
        self, member_list: Sequence[Member], *, tag: str, text: str, offset: int, limit: int
    ) -> MachineList:
        """Return a page of the nodes that have `tag` and whose name contains `text`.

        Nodes without a recent response are queried again. This waits at most WAIT_S for them.
        """
        keys = {member.key for member in member_list}
        self._answers = {key: answer for key, answer in self._answers.items() if key in keys}
        text = text.casefold()
        wanted = [
            member
            for member in member_list
            if text in member.name.casefold() and (not tag or tag in member.tags)
        ]
        fresh_s = max(FRESH_S, len(wanted) / AGAIN_PER_S)
        await self._refresh(wanted, fresh_s)
        ranks = {key: answer.rank for key, answer in self._answers.items()}
        wanted.sort(key=lambda member: (ranks.get(member.key, _UNASKED), member.name))
        counts = Counter(ranks.get(member.key, _UNASKED) for member in wanted)
        start = max(0, offset)
        tag_counts = Counter(tag for member in member_list for tag in member.tags)
        return MachineList(
            tuple(map(self._machine, wanted[start : start + min(max(0, limit), PAGE_MAX)])),
            total=len(wanted),
            wrong=sum(count for rank, count in counts.items() if rank < _UNASKED),
            unasked=counts[_UNASKED],
            tags=dict(tag_counts.most_common(TAGS_SHOWN)),
            fresh_s=fresh_s,
        )

    def _machine(self, member: Member) -> Machine:
        if (answer := self._answers.get(member.key)) is None:
            return unasked(member)
        return replace(answer.machine, name=member.name, tags=tuple(sorted(member.tags)))

    async def _refresh(self, wanted: Sequence[Member], fresh_s: float) -> None:
        now_s = trio.current_time()
        asked_s: Mapping[bytes, float] = {key: answer.at_s for key, answer in self._answers.items()}
        due = [member for member in wanted if now_s - asked_s.get(member.key, -math.inf) >= fresh_s]
        due.sort(key=lambda member: asked_s.get(member.key, -math.inf))
        self._due = deque(member for member in due if member.key not in self._asking)
        self._until_s = now_s + POLLING_S
        if not self._due or not self._background.is_running:
            return
        self._done = done = trio.Event()
        for _ in range(min(AT_ONCE - self._workers, len(self._due))):
            self._workers += 1
            self._background.start_soon(self._work)
        with trio.move_on_after(WAIT_S):
            await done.wait()

    async def _work(self) -> None:
        while self._due and trio.current_time() < self._until_s:
            member = self._due.popleft()
            self._asking.add(member.key)
            with contained("directory.not_asked"):
                machine = await self._ask(member)
                self._answers[member.key] = _Answer(machine, trio.current_time(), _rank(machine))
            self._asking.discard(member.key)
            if self._due:
                await trio.sleep(PAUSE_S)
        self._workers -= 1
        if not self._workers:
            self._done.set()


def _rank(machine: Machine) -> int:
    """Return a machine's sort key, so that machines with problems are listed first.

    The order is: with unhealthy agents, offline, not yet queried, this node, and the rest.
    """
    if any(agent.health and agent.health.is_wrong for agent in machine.agents):
        return 0
    return {"absent": 1, "unasked": _UNASKED, "here": 3, "linked": 4}[machine.state]
