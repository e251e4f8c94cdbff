"""The node's SQLite database.

Start with `database.py`, which provides a single writer, crash-safe transactions and page
checksums. `migrations.py` upgrades databases from earlier releases, after backing them up.
"""
