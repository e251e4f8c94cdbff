"""An `akshi-node` that is killed once, at the step of a consumer's task that `die` names.

dying_consumer_node.py HOME ARGUMENTS…
"""

import sys
from pathlib import Path

from akshi_mesh.features.agents.running.attempts import Attempts
from akshi_mesh.features.schedule.consumer_port import ConsumerAdapter
from akshi_mesh.program.main import main
from sandbox.agents.databases import Databases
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
    sys.exit(main(sys.argv[2:]))
