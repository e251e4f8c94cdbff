"""Batches: one task for each of many inputs, behind `task map` and both clients' `map`.

A batch runs in the caller's process, and the node sees only ordinary tasks. Start with `runner.py`,
which decides what to send and records it in `state.py`. `sources.py` encodes the inputs, and
`results.py` turns an ended task into a line of the output.
"""
