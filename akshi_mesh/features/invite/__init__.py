"""Pair two nodes with a single-use invitation.

Both nodes then trust each other, without exchanging DIDs by hand. Start with `service.py`, which
has both sides of the exchange. `invitation.py` defines the text format, and `indirect_paths.py`
handles brokers and relays.
`journal_rights.py` has the permissions that the text cannot express, such as a reader's.
"""
