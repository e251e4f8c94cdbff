"""Top-level commands, such as `status`, in `commands.py`.

`doctor.py` also works while the node is stopped.
"""
