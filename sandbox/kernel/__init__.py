"""Python wrappers for the kernel's sandboxing primitives.

Start with `seccomp.py`, which filters system calls. `landlock.py` restricts files, ports and
signals, and `libc.py` provides system calls that Python does not expose. The worker jail and the
native jail both build on them. `processes.py` and `beneath.py` also have macOS fallbacks. Workers
import this package, so this file must not import anything.
"""
