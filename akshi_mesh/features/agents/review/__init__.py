"""Show a package's code to its approver, as the difference from the version that runs.

Start with `compare.py`. `snapshots.py` reads both versions, and `text.py` decodes and escapes them.
The sender controls the input, and everything here blocks, so a node calls it in a thread.
"""
