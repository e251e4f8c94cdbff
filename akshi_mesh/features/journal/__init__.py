"""Write, read and share signed entries.

Each author has a log in a journal, and `sync/journal` keeps the logs equal on all nodes that share
it. Begin with `service.py`, which writes and shares journals.

`reader.py` reads and verifies them, and `notes.py` says why entries are missing. `search.py` finds
entries by words, and with `embeddings.py` by meaning. `keepers.py` links to the members of a fleet
that keep a journal, and `retention.py` removes old entries. Spec: docs/spec/journal.md.
"""
