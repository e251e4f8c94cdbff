"""Storage that is shared by all features.

Start with `audit_log.py`, the append-only log that every feature writes to. `tables.py` collects
the schema of node.db, and `archive.py` exports evidence as tarballs. `reason_texts.py` parses the
reasons that are stored only as text. The database wrapper and its migrations are in `sync.storage`.
"""
