"""Information-flow labels on tasks and agent stores. See docs/spec/labels.md.

Start with `store.py`, which owns the tables and works without a running node. `port.py` connects
them to the sandbox, and `known_names.py` detects misspelled entries.
"""
