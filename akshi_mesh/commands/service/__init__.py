"""The `service` commands.

`commands.py` writes and installs the unit. `lingering.py` keeps a user's service running while that
user is logged out. `handover.py` decides whether the service can replace a running node, and
`offer.py` asks for the service during setup.
"""
