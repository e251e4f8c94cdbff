"""An `akshi-node` that is killed once, when it would delete the recordings of an erased fact.

dying_memory_node.py HOME ARGUMENTS…
"""

import sys
from pathlib import Path

from akshi_mesh.program.main import main
from sync.tasks.running import RunningTasks
from tests.faults.dying_node import dying

if __name__ == "__main__":
    order = Path(sys.argv[1], "die")
    RunningTasks.recorded_tasks = dying(RunningTasks.recorded_tasks, order, "erasing")
    sys.exit(main(sys.argv[2:]))
