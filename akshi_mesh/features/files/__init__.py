"""Store the files of journal entries and records, and exchange them with peers.

Start with `service.py`. `uploads.py` accepts the files of local writers, `store.py` those of peers,
and `reading.py` opens them. `sweeper.py` keeps the folder (`folder.py`) in step with node.db, whose
tables are in `sync/journal/tables/files.py`.
"""
