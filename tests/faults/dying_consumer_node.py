"""An `akshi-node` that is killed once, at the step of a consumer's task that `die` names.

While the file `unreadable` exists, it cannot recover results from the agents' databases.

dying_consumer_node.py HOME ARGUMENTS…
"""

import sys
from pathlib import Path
from unittest.mock import AsyncMock

from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.program.main import main
from sandbox.agents.databases import Databases
from sandbox.errors import ActFailed, FaultCode
from sync.journal.consumers import JournalConsumers
from tests.faults.dying_node import dying

if __name__ == "__main__":
    order = Path(sys.argv[1], "die")
    for owner, name in (
        (JournalConsumers, "begin"),
        (ConsumerAdapter, "page"),
        (Databases, "commit"),
        (Attempts, "_end"),
        (Databases, "finish"),
    ):
        setattr(owner, name, dying(getattr(owner, name), order, name))
    if order.with_name("unreadable").exists():
        Databases.ended = AsyncMock(side_effect=ActFailed(FaultCode.UNAVAILABLE, "I/O error"))
    sys.exit(main(sys.argv[2:]))
