"""Let a native agent's ordinary driver reach PostgreSQL, while the node holds the password.

`urls.py` names each database inside the jail. Start reading at `relay.py`, which decides when a
process's connections may open, carry bytes and stay open. `pipe.py` moves the bytes of one
connection, and `sandbox.postgres` speaks the protocol. Spec: docs/spec/services.md.
"""
