"""The tour that `make demo` runs: real nodes demonstrate trust, sandboxing and crash recovery.

Start with `steps.py`, which performs and checks each step. `storage.py` is the web service that the
tour's agent talks to, and `narrator.py` prints the results.
"""
