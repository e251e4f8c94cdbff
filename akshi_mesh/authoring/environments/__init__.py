"""The code and libraries of Python agents in tier 2.

The owner approves a source (`source.py`) and a lock (`lock.py`, written by `resolve.py`). Start
reading at `store.py`, which copies that source for the jail, and has `install.py` build the lock's
virtual environment.
"""
