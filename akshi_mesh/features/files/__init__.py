"""Store the files of journal entries and records, and exchange them with peers.

Start with `service.py`. `uploads.py` accepts local writers' files, `store.py` peers' files,
and `reading.py` opens them. `sweeper.py` keeps the folder (`folder.py`) in step with node.db, whose
tables are in `sync/journal/tables/files.py`. `damage.py` quarantines files whose hash is wrong, and
`copies.py` finds the files that peers hold, for backups and `fsck`.
"""
