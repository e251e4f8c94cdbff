"""Index the owner's documents in the background, and write to the owner's notes.

The `documents` agent is in `sandbox/builtin/documents`. Whenever its directories change,
`service.py` sends it indexing tasks until everything has been read. `notes/` makes and undoes the
changes that agents request in writable folders.
"""
