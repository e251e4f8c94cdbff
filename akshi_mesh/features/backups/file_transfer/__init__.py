"""Send the sealed files of a copy to its holders, and receive those of other devices.

Start with `sender.py` for the node that makes copies, and with `receiving.py` for a holder.
`sealed_files` has the formats and the storage.

Spec: docs/spec/copies.md §7.
"""
