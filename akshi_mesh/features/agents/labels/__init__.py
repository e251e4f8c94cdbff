"""The labels of tasks and of the stores of agents: docs/spec/labels.md.

`store.py` has their tables, and works without a running node. `port.py` serves the sandbox.
`known_names.py` finds misspelt entries.
"""
