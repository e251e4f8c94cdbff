"""The command-line framework shared by all features. Start with `session.py`.

A command receives a `Session`, which calls operations on the running node or on its files. Most
commands are derived from their operation (`derived.py`). All output goes through `output.py`, which
escapes untrusted text.
"""
