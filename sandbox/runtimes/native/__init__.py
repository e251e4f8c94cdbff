"""Tiers 2 and 3: agents that are ordinary programs. Start with `NativeRuntime` in `runtime.py`.

The owner approves the contents of a directory (`folder.py`, `image.py`). `program.py` starts the
program in the jail from `sandbox/jail/`, and `microvm.py` can add a virtual machine. The program's
only network is `loopback/`, which turns its requests into host calls. `process.py` runs one program
and its tasks, and `worker.py` assigns tasks to processes.
"""
