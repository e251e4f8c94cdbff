"""HTTP for the node, in both directions. Begin with `client.py` or `server.py`.

`client.py` is the node's only way to web servers: `dial.py` checks each address, and no redirect is
followed unasked. `fetcher.py` sends the requests of agents through it, and `challenge.py`
reads demands for payment. `server.py` serves ASGI applications, with the framing of `messages.py`.
"""
