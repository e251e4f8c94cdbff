"""Back up a node, keep sealed copies of it on other devices, and restore it.

A *backup file* is written on request, and encrypted with a passphrase. A *copy*
is a backup that the node makes automatically, and *seals*: only the owner's recovery code decrypts
it (`sealed.py`). A copy consists of one or two *parts*: a full backup, and perhaps a *difference*,
which is a differential backup. A *holder* is a device or a folder that stores copies.

Both kinds have the same content. `packing.py` lists the files, and `pieces.py` turns them into a
stream and back. Start with `service.py`. Backup files and restoring are in `commands/backups/`.
Spec: docs/spec/copies.md.
"""
