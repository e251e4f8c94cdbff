"""Agent packages: signed files that contain an agent's code and requested permissions.

Start with `format.py`, which reads and writes the file. `contents.py` selects what to pack, and
`files.py` signs it. `store.py` keeps unpacked versions in the home, and `records.py` tracks
versions, deployers and revoked permissions. Nothing here prompts the user or grants a permission.
"""
