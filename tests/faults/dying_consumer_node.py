"""An `akshi-node` that is killed once, at the step of a consumer's task that `die` names.

A step such as "agent after call 3" kills the process of a native agent instead.
While the file `unreadable` exists, it cannot recover results from the agents' databases.

dying_consumer_node.py HOME ARGUMENTS…
"""

import os
import signal
import sys
from pathlib import Path
from unittest.mock import AsyncMock

from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.agents.running.call_log import CallLog
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.program.main import main
from sandbox.agents.attempt import Attempt
from sandbox.agents.databases import Databases
from sandbox.errors import ActFailed, FaultCode
from sync.journal.consumers import JournalConsumers
from tests.faults.dying_node import dying


def dying_at_calls(answer, order: Path):
    def die_at(step, attempt):
        wanted = order.read_text() if order.exists() else ""
        if wanted.removeprefix("agent ") != step or not attempt.context.agent.is_native:
            return
        order.unlink()
        pid = os.getpid()
        if wanted != step:
            pid = attempt.context.worker_lease.session.worker.pid
            while children := Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                pid = int(children[0])
        os.kill(pid, signal.SIGKILL)

    async def answer_or_die(attempt, call):
        die_at(f"before call {call.number}", attempt)
        result = await answer(attempt, call)
        die_at(f"after call {call.number}", attempt)
        return result

    return answer_or_die


if __name__ == "__main__":
    order = Path(sys.argv[1], "die")
    Attempt.answer = dying_at_calls(Attempt.answer, order)
    for owner, name in (
        (JournalConsumers, "begin"),
        (ConsumerAdapter, "page"),
        (CallLog, "conclude"),
        (Databases, "commit"),
        (Attempts, "_end"),
        (Databases, "finish"),
    ):
        setattr(owner, name, dying(getattr(owner, name), order, name))
    if order.with_name("unreadable").exists():
        Databases.ended = AsyncMock(side_effect=ActFailed(FaultCode.UNAVAILABLE, "I/O error"))
    sys.exit(main(sys.argv[2:]))
