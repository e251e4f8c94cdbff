"""Marks tell a task that was never submitted from one that the node has forgotten."""

from random import Random

import pytest

from sync.storage.database import MEMORY, Database
from sync.tasks.marks import current_mark, has_all_since, invalidate_marks
from sync.tasks.rows import SentTask
from sync.tasks.schema import SCHEMA
from sync.tasks.states import SenderPhase
from sync.tasks.store import TaskStore


@pytest.mark.parametrize("seed", range(10))
def test_mark_is_valid_until_a_later_task_is_deleted_or_the_node_is_restored(seed):
    dice = Random(seed)
    database = Database.open(MEMORY, schemas=SCHEMA)
    sent = TaskStore(database).sent
    later_tasks = {}
    for _ in range(50):
        later_tasks.setdefault(current_mark(database), [])
        task_id = dice.randbytes(32)
        action = dice.choices(["send", "purge", "restore"], [10, 5, 1])[0]
        with database.transaction():
            if action == "send":
                sent.add(SentTask(task_id, b"peer", "a", "m", None, b"", None, None, 1, 1, 1, 1))
                at_ms = dice.randrange(10)
                sent.end(task_id, SenderPhase.EXPIRED, ended_ms=at_ms, reason="", result="{}")
            elif action == "purge":
                sent.purge(dice.randrange(15), 1_000, 1_000)
            else:
                invalidate_marks(database)  # as if `task_id` had been sent after the backup
        for mark, task_ids in later_tasks.items():
            if action != "purge":
                task_ids.append(task_id)
            assert has_all_since(database, mark) == all(map(sent.get, task_ids))


def test_mark_of_another_database_or_from_the_future_is_invalid():
    ours, other = (Database.open(MEMORY, schemas=SCHEMA) for _ in range(2))
    for mark in (current_mark(other), current_mark(ours)[:-1] + "1", "", "nonsense"):
        assert not has_all_since(ours, mark)
