"""Set up a running task between two engines."""

from tests.sync.task_nodes import deliver, linked, pair


def working():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    return ann, bob, task_id
