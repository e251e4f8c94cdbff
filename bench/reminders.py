"""Measure what 10,000 pending reminders cost an idle node.

Two nodes idle at the same time, and only one has reminders. The measurement is longer than the
interval at which a node with schedules checks its clock.
"""

import time
from contextlib import closing
from functools import cache
from typing import Final

from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.schedule import operations as schedules
from bench.figure import Promise, Sample
from bench.idle import SETTLED_S, wake_ups
from bench.local_node import pss_mb, temporary_directory
from sync.storage.database import Database
from testnet.processes import NodeProcess, agent, running_nodes

REMINDERS: Final = 10_000
QUIET_S: Final = 65.0
TEXT: Final = "Call the dentist to move the appointment, and ask about the invoice from last month."
# Adding each one through the API would take an fsync. These statements copy the only row, whatever
# its other columns are.
_COPY: Final = (
    f"""
    CREATE TEMP TABLE copies AS
    WITH RECURSIVE extra (n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM extra WHERE n < {REMINDERS})
    SELECT stored_schedules.* FROM stored_schedules, extra
    """,
    "UPDATE copies SET number = NULL, name = 'copy' || rowid, due_ms = due_ms + rowid * 60000",
    "INSERT INTO stored_schedules SELECT * FROM copies",
)


@cache
def run_both() -> tuple[Sample, Sample]:
    """Return the wakeups per second and the memory, each with the other node's as its baseline."""
    with temporary_directory() as path:
        nodes = [NodeProcess.create(name, path / name, agent("echo")) for name in ("a", "b")]
        with running_nodes(nodes, listen="127.0.0.1:0"):
            nodes[0].client.call(schedules.add, "echo", TEXT, at="in 1d", remind=True)
        database = Database.open(str(nodes[0].home.database_path), schemas=())
        with closing(database), database.transaction():
            for statement in _COPY:
                database.execute(statement)
        with running_nodes(nodes, listen="127.0.0.1:0"):
            counts = [node.client.call(node_operations.status).get("schedules") for node in nodes]
            assert counts == [REMINDERS, 0], "the reminders must be pending"
            pids = [node.process.pid for node in nodes if node.process is not None]
            time.sleep(SETTLED_S)
            before = [wake_ups([pid]) for pid in pids]
            time.sleep(QUIET_S)
            more = [wake_ups([pid]) - old for pid, old in zip(pids, before, strict=True)]
            rates = [count.total() / QUIET_S for count in more]
            return Sample(*rates), Sample(*map(pss_mb, pids))


def _added_memory() -> Sample:
    memory = run_both()[1]
    return Sample(memory.value - memory.yardstick)


PROMISES: Final = (
    Promise("reminders_wakeups", "1/s", must=1.1, stretch=1.0, measure=lambda: run_both()[0]),
    Promise("reminders_added_mb", "MB", must=10, stretch=3, measure=_added_memory),
)
