"""`backup` and `restore`. Start with `commands.py`.

`backup_file.py` is the format of a backup file, and `installing.py` makes a home from its content.
`features/backups/` explains the terms, and chooses and packs that content.
"""
