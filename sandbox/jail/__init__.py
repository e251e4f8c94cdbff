"""The jail for native programs: namespaces, Landlock, seccomp and resource limits.

Start with `policy.py`, which describes a program's permissions, then read `launcher.py`, the
process that builds the jail and supervises the program. The node starts it from
`runtimes.native.program`. A launcher starts for every program, so this package avoids slow imports
such as trio.
"""
