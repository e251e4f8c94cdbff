"""What the commands of all features use. Begin with `session.py`.

A command gets a `Session`, which calls operations on the running node or on its files. Most
commands are derived from their operation (`derived.py`). All text passes `output.py`, which escapes
what others have written.
"""
