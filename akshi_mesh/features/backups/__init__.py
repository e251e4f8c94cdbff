"""Back up a node, keep sealed copies of it on other devices, and restore it.

`packing.py` lists what a backup contains, `pieces.py` turns those files into a stream and back, and
`installing.py` makes a home from them. `backup_file.py` encrypts the stream with a passphrase, and
`sealed.py` seals it to the recovery code. Start with `commands.py`. Spec: docs/spec/copies.md.
"""
