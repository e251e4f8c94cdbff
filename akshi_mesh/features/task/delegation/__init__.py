"""Let an agent delegate a job to another agent, and deliver the result even if it arrives late.

Start with `subtasks.py`, which sends and records subtasks. `watcher.py` follows each subtask until
it ends. Spec: docs/spec/tasks.md, "Delegated conversations".
"""
