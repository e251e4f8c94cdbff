"""Keep each agent's recent output and calls for `agents logs`.

Every host call adds a line, so new lines wait in memory, and are redacted and stored in batches.
A node that is killed loses the last batch. A line can quote any data that its task saw, so the
erasure of that data deletes the line too.
"""

import json
from collections import deque
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final, NoReturn
from urllib.parse import unquote

import structlog
import trio

from akshi_mesh.features.agents.log_store import CHARS_KEPT, KeptLine, LogStore
from akshi_mesh.process.containment import contained
from akshi_mesh.process.logs import VALUE_CHARS_MAX
from akshi_mesh.process.machine_clock import wall_ms
from sandbox.errors import Fault, MissingRight
from sandbox.pacing.signal import Signal
from sandbox.rules.remedies import allow_command, endpoint_rule
from sync.errors import StoreError

log = structlog.get_logger()

STORE_S: Final = 2.0  # how long a new line waits in memory
LINES_PER_STEP: Final = 32  # of the event loop, because redaction is slow
KEPT_MS: Final = 7 * 86_400_000  # so that a quiet agent's lines do not outlive their tasks for long


class _NewLines:
    """An agent's lines that are not stored yet. The oldest give way beyond `CHARS_KEPT`."""

    def __init__(self) -> None:
        self.lines: deque[KeptLine] = deque()
        self._chars = 0

    def append(self, line: KeptLine) -> None:
        self.lines.append(line)
        self._chars += line.chars
        while self._chars > CHARS_KEPT:
            self.drop_oldest()

    def drop_oldest(self) -> None:
        self._chars -= self.lines.popleft().chars

    def drop_tasks(self, task_ids: Collection[bytes]) -> None:
        self.lines = deque(line for line in self.lines if line.task_id not in task_ids)
        self._chars = sum(line.chars for line in self.lines)


@dataclass(eq=False, repr=False)
class AgentLog:
    """The logs of all agents. `cleaned` redacts secrets, and `run` stores new lines."""

    store: LogStore
    cleaned: Callable[[str], str]
    wall_ms: Callable[[], int] = wall_ms
    on_redacted: Callable[[], None] = lambda: None  # a secret was removed from a stored line

    def __post_init__(self) -> None:
        self._new: dict[str, _NewLines] = {}
        self._warned: dict[str, set[str]] = {}
        self._next = self.store.last_number() + 1
        self._grown: trio.Event | None = None  # exists while a reader waits
        self._has_new = Signal()
        self._secret_changes = 0  # those that the stored lines have not been checked for

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None:
        # Not at the default level, because an erasure cannot reach the node's log.
        log.debug("agent.said", agent=agent, task=task_id.hex(), said=level, text=text)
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
        line = KeptLine(self._next, self.wall_ms(), task_id, kind, text[:VALUE_CHARS_MAX])
        if missing:
            setting = remedy(missing)[:VALUE_CHARS_MAX]
            line = replace(line, remedy=setting, command=allow_command(missing))
        if agent not in self._new:
            self._new[agent] = _NewLines()
        self._new[agent].append(line)
        self._next += 1
        self._has_new.notify()
        if self._grown is not None:
            self._grown.set()
            self._grown = None

    async def read(
        self, agent: str, *, after: int, task_prefix: str, wait_s: float
    ) -> list[KeptLine]:
        """Return an agent's log lines whose sequence number is greater than `after`.

        Only tasks whose hex ID starts with `task_prefix` count. If no line matches yet, wait up to
        `wait_s` seconds. The caller must redact them.
        """
        found: list[KeptLine] = []
        with trio.move_on_after(max(0.0, wait_s)):
            while not (found := self._find(agent, after, task_prefix)):
                if self._grown is None:
                    self._grown = trio.Event()
                await self._grown.wait()
        return found

    def _find(self, agent: str, after: int, task_prefix: str) -> list[KeptLine]:
        lines = self.store.read(agent, after=after)
        if new := self._new.get(agent):
            lines += (line for line in new.lines if line.number > after)
        return [line for line in lines if line.task_id.hex().startswith(task_prefix)]

    # --- storing ----------------------------------------------------------------------------------

    async def run(self) -> NoReturn:
        try:
            while True:
                await self._has_new.wait()
                await trio.sleep(STORE_S)
                with contained("agent.log_unsaved"):
                    for _ in self._store_new():
                        await trio.lowlevel.checkpoint()
                    if self._secret_changes:
                        await self._redact_again()
        finally:
            with suppress(StoreError):  # the disk is full, or the node stops because it failed
                deque(self._store_new(), maxlen=0)

    def _store_new(self) -> Iterator[None]:
        """Store the lines that are in memory now. The caller may let others run at each yield."""
        end = self._next  # otherwise, one busy agent would hold up the rest
        for agent in list(self._new):
            while (new := self._new.get(agent)) and new.lines and new.lines[0].number < end:
                batch = list(islice(new.lines, LINES_PER_STEP))
                self.store.write(agent, map(self._redacted, batch))
                for _ in batch:
                    new.drop_oldest()
                yield
            self.store.trim(agent)
            if new and not new.lines:
                del self._new[agent]

    def _redacted(self, line: KeptLine) -> KeptLine:
        def storable(text: str) -> str:  # SQLite refuses a lone surrogate
            return text and self.cleaned(text.encode(errors="replace").decode())

        text = storable(line.text)
        return replace(
            line, text=text, remedy=storable(line.remedy), command=storable(line.command)
        )

    # --- erasing ----------------------------------------------------------------------------------

    def erase_agent(self, agent: str) -> None:
        self._new.pop(agent, None)
        self.store.delete_agent(agent)

    def erase_task(self, task_id: bytes, agent: str | None) -> None:
        """Delete a task's lines, and those of its agent that belong to no task but may quote it.

        `agent` is None if the task's record has expired. It may then have been any agent's.
        """
        agents = {*self._new, *self.store.agents_of(task_id), *self.store.agents_of(b"")}
        for name in agents if agent is None else agents & {agent}:
            self.store.delete_tasks(name, (task_id, b""))
            if new := self._new.get(name):
                new.drop_tasks((task_id, b""))

    async def delete_old(self, agents: Collection[str]) -> None:
        """Delete expired lines, and those of agents that are not among `agents`."""
        self.store.delete_before(self.wall_ms() - KEPT_MS)
        for agent in self.store.agents():
            if agent not in agents:
                self.erase_agent(agent)

    def note_new_secrets(self) -> None:
        """Redact the stored lines again soon, because they may have a value that is now secret."""
        self._secret_changes += 1
        self._has_new.notify()

    async def _redact_again(self) -> None:
        changes = self._secret_changes
        for agent in self.store.agents():
            after = 0
            while batch := self.store.read(agent, after=after, limit=LINES_PER_STEP):
                if changed := set(map(self._redacted, batch)).difference(batch):
                    self.store.write(agent, changed)
                    self.on_redacted()
                after = batch[-1].number
                await trio.lowlevel.checkpoint()
        self._secret_changes -= changes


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
