"""Journals: signed logs that merge into the same order on every node. Start with `engine.py`.

Each author appends to its own logs and signs checkpoints over them. Peers push new entries along a
tree, compare their state, and request missing entries (`wants.py`). Only entries covered by a
verified signature are visible (`view.py`). This package does no I/O. See docs/spec/journal.md.
"""
