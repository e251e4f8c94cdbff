"""Carry large parts of tasks and answers as blobs.

An envelope names a large part by its CID. `exchange.py` holds the envelope back until it has
fetched that blob from the sender, `store.py` keeps blobs as long as their tasks, and `service.py`
lets agents and programs write and read them. Spec: docs/spec/blobs.md.
"""
