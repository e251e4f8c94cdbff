"""Packages: one signed file with an agent's code, and the rights that it wants.

`format.py` writes and reads the file, `contents.py` chooses what goes into it, and `store.py` keeps
the unpacked versions in the home; `records.py` remembers versions, deployers and denials.
`files.py` is the node's part, and `trial.py` starts a package once.
None of them asks a person or gives a right.
"""
