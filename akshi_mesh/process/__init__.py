"""The node as an operating system process.

Start with `home.py`: one process holds a home's lock, and only that process writes to the home. The
other modules provide clocks, logging, disk flushes and a disk reserve, event loop monitoring,
restarts and crash handling, and wrappers around package installers.
"""
