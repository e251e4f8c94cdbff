"""The node's HTTP client and server. Start with `client.py` or `server.py`.

All outbound HTTP goes through `client.py`, which never follows redirects and uses `dial.py` to
check every address. `fetcher.py` sends agents' requests through that client, and `challenge.py`
parses payment challenges. `server.py` serves ASGI applications, using the framing in `messages.py`.
"""
