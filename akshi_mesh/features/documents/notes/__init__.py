"""Writes to the owner's notes, and their undo.

`service.py` runs a write, and records it. `planning.py` decides what it changes, `names.py` and
`attachments.py` find what the agent means, and `folder.py` replaces a file without losing data.
"""
