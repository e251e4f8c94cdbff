"""Forward a local port to a server in a coding agent's jail.

`service.py` and `listener.py` run on the device with the browser, and `jail_ports.py` on the
agent's node. `routes.py` connects the two. The command is `task forward`.
Spec: docs/spec/streams.md §5.
"""
