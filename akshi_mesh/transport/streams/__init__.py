"""Flow-controlled byte streams inside a link (docs/spec/streams.md).

Features use `node.links.streams`, the `Multiplexer`; start reading there. `stream.py` is one end of
a stream, `frames.py` the wire format, and `quota.py` the limits. `splice.py` connects a stream to a
socket.
"""
