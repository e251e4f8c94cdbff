"""The program `akshi-node`. Begin with `main.py`, which turns each error into an exit code.

`commands.py` finds a command and imports only its feature. `run.py` starts a node, and
`config_check.py` reads the configuration; they stand here because they need all features.
"""
