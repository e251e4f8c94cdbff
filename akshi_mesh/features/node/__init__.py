"""The node as a whole: status, shutdown, reload and diagnostics.

Start with `operations.py` for the API and `service.py` for its implementation. `fsck.py` also
works while the node is stopped.
"""
