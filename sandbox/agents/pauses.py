"""Why an agent is not running tasks, and what would start it again.

Two independent things pause an agent, and both can apply at once:

    a hold   The owner paused it, or its code is not approved. Its tasks wait.
    a stop   It failed, it is barred, or the node is stopping. Its tasks end.

They are kept apart because different events lift them. A new configuration lifts a stop, since it
may have repaired the fault, but it must not undo the owner's hold.
"""

import math
from dataclasses import dataclass
from enum import Enum, IntEnum, auto

from sandbox.pacing.signal import Signal


class StopCause(IntEnum):
    """What stopped an agent. A higher value replaces a lower one."""

    FAILED = auto()  # `start`, a reload or a new configuration lifts it
    BARRED = auto()  # until the node restarts
    NODE_STOPS = auto()  # its tasks get another attempt after the next start


class PausedTasks(Enum):
    """The tasks that a pause applies to."""

    ALL = auto()
    NEW = auto()  # only the current files cannot run, and a started task has its own version


@dataclass(frozen=True, slots=True)
class Stop:
    why: str
    cause: StopCause


@dataclass(frozen=True, slots=True)
class Hold:
    why: str
    hint: str


class Pauses:
    """The hold and the stop of one agent. The agent writes them, and its tasks read them.

    Attributes:
        retry_at_s: When the agent retries automatically, after a start could not be audited.
            Any other reason to pause cancels that retry.
        changed: Tells the agent and its waiting tasks to check their conditions again.
    """

    def __init__(self) -> None:
        self.hold: Hold | None = None
        self.stop: Stop | None = None
        self.paused_tasks = PausedTasks.ALL
        self.retry_at_s = math.inf
        self.changed = Signal()

    @property
    def is_paused(self) -> bool:
        return self.stop is not None or self.hold is not None

    @property
    def is_final(self) -> bool:
        """Whether the agent cannot start again in this process."""
        return self.stop is not None and self.stop.cause is not StopCause.FAILED

    @property
    def is_node_stopping(self) -> bool:
        return self.stop is not None and self.stop.cause is StopCause.NODE_STOPS

    @property
    def spares_started(self) -> bool:
        return self.paused_tasks is PausedTasks.NEW

    @property
    def why(self) -> str:
        pause = self.stop or self.hold
        return pause.why if pause else ""

    @property
    def hint(self) -> str:
        return self.hold.hint if self.hold and not self.stop else ""

    def add_stop(self, why: str, cause: StopCause) -> None:
        """Stop the agent. The first reason stays, because later ones are often its effects."""
        earlier = self.stop or Stop(why, cause)
        self.stop = Stop(earlier.why, max(earlier.cause, cause))
        self._forget_exceptions()

    def set_hold(self, hold: Hold) -> None:
        self.hold = hold
        self._forget_exceptions()

    def lift_stop(self) -> None:
        self.stop = None
        self._forget_exceptions()

    def _forget_exceptions(self) -> None:
        self.paused_tasks = PausedTasks.ALL
        self.retry_at_s = math.inf
