"""Transfer large parts of tasks and results as content-addressed blobs.

An envelope refers to a large part by its CID. Start with `exchange.py`, which defers the envelope
until the blob has been fetched from the sender. `store.py` retains blobs for as long as their
tasks, and `service.py` lets agents and API clients read and write them. Spec: docs/spec/blobs.md.
"""
