"""The node as a whole: status, shutdown, reload and diagnostics.

Start with `operations.py` for the API and `service.py` for its implementation. `commands.py`
defines top-level commands such as `akshi-node status`. `doctor.py` and `fsck.py` also work
while the node is stopped.
"""
