"""The framework behind the node's HTTP API. Start with `operation.py`.

A feature declares each operation once, as a typed function. `server.py` derives a route and an
OpenAPI entry from it, `encoding.py` converts its arguments and result to JSON, and `connection.py`
is the client's transport. This package does not import any feature.
"""
