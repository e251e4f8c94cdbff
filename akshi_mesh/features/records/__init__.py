"""Keep records whose fields merge across nodes.

This feature extends `journal`. The rules and the index are in `sync/records/`. Start with
`service.py`, which runs the index on the event loop, for `reading.py` and `writing.py`.
"""
