"""Write agent output to the node's log, and keep each agent's recent lines in memory.

`agents logs` and `agents dev` read the buffered lines, which are lost when the node stops.
"""

import json
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote

import structlog
import trio

from akshi_mesh.process.logs import VALUE_CHARS_MAX
from akshi_mesh.process.machine_clock import wall_ms
from sandbox.errors import Fault, MissingRight
from sandbox.rules.remedies import endpoint_rule

log = structlog.get_logger()

CHARS_KEPT: Final = 256 << 10  # for each agent; with 64 agents, at most 64 MiB of memory
LINE_CHARS: Final = 64  # overhead counted per line, in addition to its text


@dataclass(frozen=True, slots=True)
class KeptLine:
    """One buffered line of an agent's log.

    Attributes:
        number: a sequence number shared by all agents.
        kind: the log level, or `called` or `refused` for a host call.
        missing: the permission that would allow a refused call.
    """

    number: int
    at_ms: int
    task_id: bytes
    kind: str
    text: str
    missing: MissingRight | None = None

    @property
    def remedy(self) -> str:
        return remedy(self.missing)


@dataclass(eq=False, repr=False)
class AgentLog:
    wall_ms: Callable[[], int] = wall_ms
    _lines: dict[str, deque[KeptLine]] = field(default_factory=dict, init=False)
    _chars: dict[str, int] = field(default_factory=dict, init=False)
    _warned: dict[str, set[str]] = field(default_factory=dict, init=False)
    _next: int = field(default=1, init=False)
    _grown: trio.Event | None = field(default=None, init=False)  # exists while a reader waits

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None:
        log.info("agent.said", agent=agent, task=task_id.hex(), said=level, text=text)
        self._keep(agent, task_id, level, text)

    def warn_once(self, agent: str, task_id: bytes, text: str) -> None:
        """Log the node's warning about an agent's code, unless it was logged since `warn_again`."""
        warned = self._warned.setdefault(agent, set())
        if text not in warned:
            warned.add(text)
            self.log_guest_line(agent=agent, task_id=task_id, level="warning", text=text)

    def warn_again(self, agent: str) -> None:
        self._warned.pop(agent, None)

    def guest_called(
        self, *, agent: str, task_id: bytes, function: str, target: str, fault: Fault | None
    ) -> None:
        if fault is None:
            self._keep(agent, task_id, "called", f"{function} {target}".rstrip())
        else:
            self._keep(agent, task_id, "refused", f"{function}: {fault.why}", fault.missing)

    def note(self, event: str, **facts: object) -> None:
        log.warning(event, **facts)

    def _keep(
        self, agent: str, task_id: bytes, kind: str, text: str, missing: MissingRight | None = None
    ) -> None:
        lines = self._lines.setdefault(agent, deque())
        text = text[:VALUE_CHARS_MAX]
        lines.append(KeptLine(self._next, self.wall_ms(), task_id, kind, text, missing))
        self._next += 1
        chars = self._chars.get(agent, 0) + len(text) + LINE_CHARS
        while chars > CHARS_KEPT:
            chars -= len(lines.popleft().text) + LINE_CHARS
        self._chars[agent] = chars
        if self._grown is not None:
            self._grown.set()
            self._grown = None

    async def read(
        self, agent: str, *, after: int, task_prefix: str, wait_s: float
    ) -> list[KeptLine]:
        """Return an agent's buffered log lines whose sequence number is greater than `after`.

        Only tasks whose hex ID starts with `task_prefix` count. If no line matches yet, wait up to
        `wait_s` seconds.
        """
        found: list[KeptLine] = []
        with trio.move_on_after(max(0.0, wait_s)):
            while not (found := self._find(agent, after, task_prefix)):
                if self._grown is None:
                    self._grown = trio.Event()
                await self._grown.wait()
        return found

    def _find(self, agent: str, after: int, task_prefix: str) -> list[KeptLine]:
        return [
            line
            for line in self._lines.get(agent, ())
            if line.number > after and line.task_id.hex().startswith(task_prefix)
        ]


def remedy(missing: MissingRight | None) -> str:
    """Return the runtime.toml setting that would allow a refused call, or "" if there is none.

    >>> remedy(MissingRight("clerk", "journal"))
    '[agents.capabilities] journal = true'
    """
    if missing is None:
        return ""
    if not missing.section:
        return f"[agents.capabilities] {missing.capability} = true"
    target = missing.target
    if missing.section == "endpoints":
        target = endpoint_rule(target)
    elif missing.section == "filesystem":
        target = unquote(target.removeprefix("/"))
    return f"[agents.{missing.section}] {missing.key} = [{json.dumps(target)}]"
