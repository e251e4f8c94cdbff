"""The start of a PostgreSQL connection, so that the node can log in on behalf of a driver.

The node plays the server for the driver, which sends no password, and the client for the real
server. Once both are ready for a query, the caller relays their bytes. This package knows nothing
of agents, tasks or permissions. Start reading at `connection.py`, the only module with sockets.
The rules are in docs/spec/services.md.
"""
