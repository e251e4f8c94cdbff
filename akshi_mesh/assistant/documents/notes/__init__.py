"""Write to the owner's notes, and undo such writes. Start with `service.py`.

`planning.py` decides what a write changes, and `names.py` and `attachments.py` find the file that
the agent means. `folder.py` replaces a file without losing data, `changes.py` records each change,
and `writer.py` keeps the two in step. `descriptions.py` words a change for the owner, and
`undoing.py` reverses it.
"""
