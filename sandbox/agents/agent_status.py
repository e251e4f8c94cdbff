"""What an agent reports about itself to its owner."""

from contextlib import closing
from dataclasses import dataclass
from enum import StrEnum

from sandbox.agents.agent_context import Usage
from sandbox.jail.memory import TreeMemory


def resident_bytes(pids: list[int]) -> int:
    """Return the resident memory of `pids` and their descendants, or 0 without /proc."""
    try:
        memory = TreeMemory()
    except OSError:
        return 0
    with closing(memory):
        return sum(map(memory.resident, pids))


class Condition(StrEnum):
    """An agent's lifecycle state."""

    STARTING = "starting"
    READY = "ready"
    BACKING_OFF = "backing-off"
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True)
class AgentStatus:
    """A snapshot of an agent's state. `why` describes any problem, and `hint` suggests a fix."""

    name: str
    condition: Condition
    why: str
    workers: int
    running: int
    waiting: int
    restarts: int
    cid: str  # empty until the agent's code is prepared
    memory_bytes: int  # of all workers, counting shared pages once per worker
    usage: Usage  # since the node started
    hint: str = ""
    # These are only set for an agent that uses the runner; see `WarmProcesses`.
    queue_reason: str = ""
    import_failure: str = ""
    schema_problem: str = ""
