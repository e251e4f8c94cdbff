"""The `task` commands. Start with `commands.py`.

`follow.py` prints a running task, and `branch.py` implements `task checkout` and `task push`.
"""
