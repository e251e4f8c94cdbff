"""Send tasks to agents of this node and of others.

The states of a task belong to `sync/tasks`. This feature lets people and programs use them:

    commands.py, follow.py ─▶ operations.py ─▶ service.py ─▶ the engine of tasks

`watch.py` turns the steps of a task into events that a reader can take up again, `why.py` says why
a task waits, and `listing.py` finds tasks. `talk.py` is the other end: what an agent asks and
writes in its conversation. Spec: docs/spec/tasks.md.
"""
