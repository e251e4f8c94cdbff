"""The tour that `make demo` runs: real nodes show trust, sandboxing, crash recovery and records.

Start with `steps.py`, which performs and checks each step. `storage.py` is the web service that the
tour's agent talks to, and `narrator.py` prints the results.
"""
